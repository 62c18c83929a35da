package server

import (
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/admission"
)

const (
	aliveAfter  = 15 * time.Second // a client that holds a connection hears something at least this often
	streamWrite = 10 * time.Second // for a client to read a message
	graceMax    = 10 * time.Minute
)

// hold answers with a stream of lines, and the lease lives as long as the stream. It is a POST: proxies and browsers repeat a GET, and
// would take a second lease.
//
//	@Summary		Hold permits while the connection is open
//	@Description	The server renews the lease for as long as the connection is open, and releases it when you close the connection. `/v1/hold` does that for several semaphores.
//	@Description	The answer is a stream of the lease channel's messages, one on each line. In plain text, a line is a word and a value, such as `granted LEASE`. An empty line comes at least every 15 s.
//	@Description	Put the fields into the URL, and send no body. Caddy and Traefik sometimes cut the answer to a request with a body, which releases the lease.
//	@Description	The header `Permitd-Call` is ignored. If you retry through several servers, send no key, and close the streams that you do not use.
//	@Tags			leases
//	@Param			name				path	string		true	"The semaphore's name."
//	@Param			request				body	holdRequest	false	"The fields of `acquire`, and `grace`."
//	@Param			Permitd-Features	header	string		false	"Send `revoke` if you understand the line `revoked`, upon which you stop your work and then close the stream."
//	@Produce		application/x-ndjson,plain
//	@Success		200	{string}	string	"The stream has begun. If the request waits and is refused later, a line says so."
//	@Security		Bearer
//	@Router			/v1/semaphores/{name}/hold [post]
//	@Router			/v1/hold [post]
func (s *Server) hold(w http.ResponseWriter, r *http.Request, who *principal) error {
	var q holdRequest
	if err := decode(w, r, &q); err != nil {
		return err
	}
	acquire, err := q.buildHeldAcquire(nameOf(r), who, s.holder(r, who, "hold"))
	if err != nil {
		return err
	}
	acquire.Revocable = understandsRevoke(r)
	st := &stream{server: s, w: w, r: r, rc: http.NewResponseController(w), text: wantsText(r), ready: make(chan struct{}, 1)}
	request := s.requestPermits(r.Context(), acquire, q.Place, true, q.deprecatedErrors(st.tell))
	err = st.run(who, acquire.Wants)
	switch {
	case st.id == "":
		request.Untold()
	case errors.Is(err, errClientLeft) && !errors.Is(err, errSilent):
		request.Leave(time.Duration(q.Grace))
	default:
		request.Abandon() // the client may still trust its lease
	}
	if st.begun && !errors.Is(err, errClientLeft) {
		return nil
	}
	return err
}

// errSilent is errClientLeft for a client that may still be there, and keeps its lease until the TTL ends.
var errSilent = fmt.Errorf("%w, or does not answer", errClientLeft)

// stream is a hold stream. The engine only queues events; the handler's goroutine writes.
type stream struct {
	server *Server
	w      http.ResponseWriter
	r      *http.Request
	rc     *http.ResponseController
	text   bool
	begun  bool
	// id is the lease's id, or "" until the client is told.
	id    string
	ready chan struct{}

	mu    sync.Mutex
	queue []engine.Event
}

func (st *stream) tell(e engine.Event) {
	st.mu.Lock()
	st.queue = append(st.queue, e)
	st.mu.Unlock()
	select {
	case st.ready <- struct{}{}:
	default:
	}
}

// run writes until the stream ends. The error says why, unless the lease has ended.
func (st *stream) run(who *principal, wants []engine.Want) error {
	s := st.server
	alive := time.NewTicker(aliveAfter)
	defer alive.Stop()
	look := time.NewTicker(lookEvery)
	defer look.Stop()
	left := st.r.Context().Done()
	tokens := s.auth.Changes()
	for {
		select {
		case <-st.ready:
			if over, err := st.writeEvents(); over || err != nil {
				return err
			}
			continue
		case <-alive.C:
			if st.begun {
				if err := st.write("\n"); err != nil {
					return err
				}
			}
		case <-look.C:
		case <-left:
			left = nil
		case <-tokens:
			tokens = s.auth.Changes()
		case <-s.draining:
			if over, err := st.writeEvents(); over || err != nil { // perhaps there is a grant
				return err
			}
			return st.drain()
		}
		now, err := s.auth.Current(who)
		if err == nil && st.id == "" {
			err = now.MayAcquire(wants)
		}
		if err != nil {
			return st.expel(err)
		}
		if admission.Gone(st.r, st.probe) {
			return st.left()
		}
	}
}

func (st *stream) probe() {
	if st.begun {
		_ = st.write("\n") // gone sees the result
		return
	}
	interim(st.w)()
}

// left returns errClientLeft if the connection was closed or reset, and errSilent if the client only does not answer any more.
func (st *stream) left() error {
	if admission.ConnOf(st.r).Silent() {
		return errSilent
	}
	return errClientLeft
}

// writeEvents writes the events of the engine. over: there will be no more.
func (st *stream) writeEvents() (over bool, err error) {
	st.mu.Lock()
	queue := st.queue
	st.queue = nil
	st.mu.Unlock()
	for _, e := range queue {
		if e.Revoked != nil && !understandsRevoke(st.r) {
			e = asBroken(e.Revoked)
		}
		if e.Granted != nil {
			st.id = e.Granted.ID
		}
		switch {
		case e.Refused != nil && !st.begun:
			return true, noPermit(e.Refused)
		case e.Failed != nil && !st.begun:
			return true, e.Failed
		case e.Failed != nil && st.id != "": // no leader: the lease lives for its TTL, and another replica may find a leader
			return true, st.drain()
		}
		line := string(encode(st.server.message(&e, "", st.id)))
		if st.text {
			line = st.server.line(&e)
		}
		if err := st.write(line); err != nil {
			return true, err
		}
		if e.Refused != nil || e.Failed != nil || e.Lost != "" {
			return true, nil
		}
	}
	return false, nil
}

// drain says that the server stops. The lease lives for its TTL, and can be renewed or attached at another replica.
func (st *stream) drain() error {
	if !st.begun {
		return newProblem(kindDraining, "the server is restarting; retry")
	}
	m := newDraining(int(st.server.busy.Load()))
	line := string(encode(m))
	if st.text {
		line = fmt.Sprintf("draining %d\n", m.ReconnectAfterMS)
	}
	return st.write(line)
}

// expel ends the stream of a client whose token is not valid any more.
func (st *stream) expel(err error) error {
	if !st.begun {
		return err
	}
	p := st.server.problemOf(err)
	if st.text {
		return st.write(fmt.Sprintf("error %v\n", p))
	}
	return st.write(string(encode(errorMessage{Type: "error", Kind: p.Kind, Detail: p.Detail})))
}

func (st *stream) write(line string) error {
	_ = st.rc.SetWriteDeadline(time.Now().Add(streamWrite)) // fails only without a connection
	if !st.begun {
		st.begun = true
		h := st.w.Header()
		h.Set("X-Accel-Buffering", "no") // or nginx would buffer the whole answer
		h.Set("Content-Type", "application/x-ndjson")
		if st.text {
			h["Content-Type"] = textType
		}
	}
	_, err := st.w.Write([]byte(line))
	if err == nil {
		err = st.rc.Flush()
	}
	switch {
	case err == nil:
		return nil
	case isTimeout(err):
		return errSilent
	}
	return errClientLeft
}

// line is like message, but for scripts: one word and its value.
func (s *Server) line(e *engine.Event) string {
	switch {
	case e.Waiting != nil:
		return fmt.Sprintf("waiting %d\n", e.Waiting.Ahead)
	case e.Granted != nil:
		return fmt.Sprintf("granted %s\n", e.Granted.Secret)
	case e.Revoked != nil:
		return fmt.Sprintf("revoked %d\n", e.Revoked.Validity.Milliseconds())
	case e.Renewed != nil && e.Renewed.Final:
		return fmt.Sprintf("expiring %d\n", e.Renewed.Validity.Milliseconds())
	case e.Renewed != nil:
		return fmt.Sprintf("renewed %d\n", e.Renewed.Validity.Milliseconds())
	case e.Refused != nil:
		return fmt.Sprintf("refused %v\n", noPermit(e.Refused))
	case e.Failed != nil:
		return fmt.Sprintf("refused %v\n", s.problemOf(e.Failed))
	}
	return fmt.Sprintf("lost %s\n", e.Lost)
}
