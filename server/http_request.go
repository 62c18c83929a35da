package server

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/go-json-experiment/json"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/admission"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/params"
	"github.com/permitd/permitd/server/internal/parse"
)

// Limits of what a client may send.
const (
	bodyMax       = 64 << 10         // bytes of a body; definitions and modules of policies may have more
	definitionMax = 12 << 20         // bytes: room for the largest valid definition, which a series of PATCHes can build
	bodySilentMax = 20 * time.Second // between two pieces of a body
)

// decode reads the parameters of a request into the struct that documents them. They come in the query and in the body, which may be
// a JSON object or a form, whatever its content type says. A parameter that is unknown, given twice or of the wrong type is a
// bad_request that names it. Only a GET ignores unknown parameters in the query, and its answer warns of them.
func decode(w http.ResponseWriter, r *http.Request, into any) error {
	text, err := parameters(w, r, into)
	if err != nil {
		return err
	}
	return params.Unmarshal(text, into)
}

// parameters returns the parameters of a request as one JSON object.
func parameters(w http.ResponseWriter, r *http.Request, into any) ([]byte, error) {
	most := int64(bodyMax)
	if _, ok := into.(*definition); ok {
		most = definitionMax
	}
	body, err := readBody(w, r, most)
	if err != nil {
		return nil, err
	}
	if a, ok := w.(*answer); ok {
		a.warnings = params.Ignored(r, into)
	}
	return params.ObjectOf(r, body, into)
}

// readBody reads the whole body: before its end, net/http does not notice that a client leaves.
func readBody(w http.ResponseWriter, r *http.Request, most int64) ([]byte, error) {
	if r.ContentLength == 0 || r.Body == nil {
		return nil, nil
	}
	tooLarge := newProblem(kindTooLarge, "the body may have up to %d bytes", most)
	if r.ContentLength > most {
		return nil, tooLarge
	}
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" {
		return nil, badRequest("Content-Encoding", "send the body uncompressed")
	}
	rc := http.NewResponseController(w)
	var body bytes.Buffer
	body.Grow(int(min(max(r.ContentLength, 0), 4<<10)) + bytes.MinRead) // not as much as is announced, which may never come
	rest := io.LimitReader(patientReader{r.Body, rc}, most+1)
	n, err := body.ReadFrom(io.LimitReader(rest, admission.BufferUncounted))
	if err == nil && n == admission.BufferUncounted {
		if a, ok := w.(*answer); ok && a.buffers != nil {
			release, err := a.buffers.Reserve(a.who.Name, int(most)) // a chunked body does not tell its length
			if err != nil {
				return nil, err
			}
			defer release()
		}
		_, err = body.ReadFrom(rest)
	}
	switch {
	case err != nil:
		return nil, badRequest("", "incomplete request body; send the request again")
	case int64(body.Len()) > most:
		return nil, tooLarge
	}
	_ = rc.SetReadDeadline(time.Time{}) // as in patientReader
	if body.Len() > largeAnswer {
		_ = rc.SetWriteDeadline(time.Now().Add(writeTimeMax)) // the upload may have used up the first one
	}
	return body.Bytes(), nil
}

// patientReader waits for a slow client as long as it keeps sending.
type patientReader struct {
	io.Reader
	rc *http.ResponseController
}

func (r patientReader) Read(b []byte) (int, error) {
	_ = r.rc.SetReadDeadline(time.Now().Add(bodySilentMax)) // fails only without a connection, in tests
	return r.Reader.Read(b)
}

// duration is written with its unit: "25s", "1h30m". Only 0 needs none.
type duration time.Duration

func (d *duration) UnmarshalJSON(text []byte) error {
	v, err := parse.Duration(params.Unquote(text))
	switch invalid, _ := errors.AsType[*parse.Error](err); {
	case string(text) == "null":
	case invalid != nil:
		return params.ValueError(invalid.Expected())
	case v < 0:
		return params.ValueError("a duration that is not negative")
	}
	*d = duration(v)
	return nil
}

func (d duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// String writes 1h where time.Duration writes 1h0m0s.
func (d duration) String() string { return parse.FormatDuration(time.Duration(d)) }

// lifetime is a duration that cannot be written as 0, which stands for the default and would be misunderstood as no time, or for ever.
type lifetime duration

func (l *lifetime) UnmarshalJSON(text []byte) error {
	if err := (*duration)(l).UnmarshalJSON(text); err != nil || *l > 0 || string(text) == "null" {
		return err
	}
	return params.ValueError("more than 0; leave it out for the default")
}

func (l lifetime) MarshalText() ([]byte, error) { return duration(l).MarshalText() }

// within refuses a duration above a limit.
func (d duration) within(field string, most time.Duration) error {
	if time.Duration(d) > most {
		return badRequest(field, "%s may be up to %s", field, duration(most))
	}
	return nil
}

// permits is how many permits a request asks for: a number, "all_free", or of several semaphores {"gpu":2,"licence":1}.
// The zero value is one permit.
type permits struct {
	count   int
	allFree bool
	of      map[string]int
}

func (p *permits) UnmarshalJSON(text []byte) error {
	switch {
	case string(text) == `"all_free"`:
		p.allFree = true
	case text[0] == '{':
		if json.Unmarshal(text, &p.of) != nil || len(p.of) == 0 {
			return params.ValueError(`an object of numbers, such as {"gpu":2,"licence":1}`)
		}
	case json.Unmarshal(text, &p.count) != nil || p.count < 1:
		return params.ValueError(fmt.Sprintf(`an integer of at least 1, or "all_free", not %.64s`, text))
	}
	return nil
}

// amount is a number of at least 1. In a PATCH, a string with a sign changes what is there: "+5".
type amount uint

func (a *amount) UnmarshalJSON(text []byte) error {
	if string(text) == "null" {
		*a = 0 // the default
		return nil
	}
	written := params.Unquote(text)
	relative := text[0] == '"'
	n, err := parse.Int(written)
	if err != nil || (relative && strings.IndexAny(written, "+- ") != 0) { // In a form, a plus means a space.
		return params.ValueError(fmt.Sprintf(`an integer of at least 1, or a change such as "+5", not %.64s`, text))
	}
	if relative {
		n += int(*a)
	}
	if n < 1 {
		return params.ValueError(fmt.Sprintf("at least 1, not %d", n))
	}
	*a = amount(n)
	return nil
}

// nameOf returns the name of the semaphore or policy in the path, or that in ?name= if the path has "-". "" if the path has no name.
func nameOf(r *http.Request) string {
	name := r.PathValue("name")
	if name == "-" {
		if query := r.URL.Query(); query.Has("name") {
			return query.Get("name")
		}
	}
	return name
}

// buildAcquire makes the request for the engine, which checks whether the semaphores allow it.
func (q *acquireRequest) buildAcquire(name string, who *principal, holder engine.Holder, most time.Duration) (engine.Acquire, error) {
	a := engine.Acquire{
		Key: q.Key, AllFree: q.Permits.allFree, Wait: waitUsual, Priority: min(q.Priority, who.PriorityMax), Limit: q.Limit,
		Holder: holder, Cost: q.Cost, Attributes: q.Attributes, Supersede: q.Supersede, SupersedeHolders: q.SupersedeHolders,
	}
	a.Holder.Name = q.Holder
	if q.Holder == "" {
		a.Holder.Name = holder.Principal + "@" + holder.Address
	}
	switch {
	case q.Priority < -auth.PriorityMax || q.Priority > auth.PriorityMax: // the token's limit lowers it, but refuses nothing
		return a, badRequest("priority", "priority must be from %d to %d", -auth.PriorityMax, auth.PriorityMax)
	case name != "" && q.Permits.of != nil:
		return a, badRequest("permits", "permits of several semaphores are for /v1/acquire, without a name")
	case name != "":
		a.Wants = []engine.Want{{Semaphore: name, Permits: max(q.Permits.count, 1)}}
		if a.AllFree {
			a.Wants[0].Permits = 0
			a.Wait = 0
		}
	case q.Permits.of == nil:
		return a, badRequest("permits", `permits must name the semaphores: {"gpu":2,"licence":1}`)
	default:
		for _, semaphore := range slices.Sorted(maps.Keys(q.Permits.of)) {
			a.Wants = append(a.Wants, engine.Want{Semaphore: semaphore, Permits: q.Permits.of[semaphore]})
		}
	}
	for _, want := range a.Wants {
		if err := who.MayUse(want.Semaphore); err != nil {
			return a, err
		}
	}
	if q.Wait != nil && !a.AllFree {
		a.Wait = time.Duration(*q.Wait)
		if err := q.Wait.within("wait", most); err != nil {
			return a, err
		}
	}
	var err error
	if a.TTL, err = ttlOf(q.TTL, who); err != nil {
		return a, err
	}
	if err := q.applyDeprecated(&a); err != nil {
		return a, err
	}
	return a, policies.CheckAttributes(q.Attributes)
}

// buildHeldAcquire is buildAcquire for a lease that lives as long as a connection.
func (q *holdRequest) buildHeldAcquire(name string, who *principal, holder engine.Holder) (engine.Acquire, error) {
	acquire, err := q.buildAcquire(name, who, holder, waitMaxHeld)
	switch {
	case err != nil:
		return acquire, err
	case acquire.TTL == engine.Never:
		return acquire, badRequest("ttl", "ttl must not be 0 here: the lease lives as long as the connection; leave ttl out")
	}
	return acquire, q.Grace.within("grace", graceMax)
}

// ttlOf returns a TTL for the engine: 0 if none was given, and Never if it was 0. That is for operators, since a lease without an end
// that is forgotten stays for ever.
func ttlOf(ttl *duration, who *principal) (time.Duration, error) {
	switch {
	case ttl == nil:
		return 0, nil
	case *ttl > 0:
		return time.Duration(*ttl), nil
	case who.May(auth.ScopeOperate) != nil:
		return 0, newProblem(kindForbidden, "a lease that never expires (ttl=0) needs a token with the scope operate")
	}
	return engine.Never, nil
}

// unmarshalHead reads only the fields that all messages of the lease channel have.
func unmarshalHead(text []byte, h *head) error {
	err := params.Explain(json.Unmarshal(text, h))
	if err == nil && (h.Ref == "" || len(h.Ref) > refMax) {
		err = badRequest("ref", "ref must be a string of 1 to %d bytes", refMax)
	}
	return err
}
