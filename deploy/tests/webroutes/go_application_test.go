package webroutes

// This file has the applications for net/http and Echo. The test binary runs them, which saves linking another program.

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/labstack/echo/v4"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/limiter"
	"github.com/permitd/permitd/server/limiter/echolimiter"
)

const goApplication = "SELF application "

func (f framework) isGo() bool { return strings.HasPrefix(f.command, goApplication) }

// actAsGoApplication serves until the process is stopped, if its command is that of a Go framework.
func actAsGoApplication() {
	if len(os.Args) != 4 || os.Args[1] != "application" {
		return
	}
	limited := limitWithHandlers
	if os.Args[2] == "echo" {
		limited = limitWithEcho
	}
	mux := http.NewServeMux()
	mux.Handle("POST /limited", withOrder(limited))
	mux.Handle("POST /balances", withOrder(serveBalances))
	mux.Handle("POST /reset", withOrder(serveReset))
	mux.HandleFunc("POST /close", func(_ http.ResponseWriter, r *http.Request) {
		if c, known := goClients.LoadAndDelete(readOrder(r).Permitd); known {
			c.(*client.Client).Close()
		}
	})
	log.Fatal(http.ListenAndServe(os.Args[3], mux))
}

// goClients has a *client.Client for each URL.
var goClients sync.Map

// goAdmissions has the *limiter.Admission of the latest request for each name of a limiter.
var goAdmissions sync.Map

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// readOrder reads the whole body, since net/http notices a disconnect only after that.
func readOrder(r *http.Request) (o order) {
	if err := json.Unmarshal(must(io.ReadAll(r.Body)), &o); err != nil {
		panic(err)
	}
	return o
}

// own returns the order's own meeting.
func (o order) own() meeting { return meeting{User: o.User, Call: o.Call, also: o.Also} }

// callOf returns the options for one of the order's meetings.
func (o order) callOf(m meeting) limiter.Call {
	call := m.Call.goCall()
	call.Also = map[*limiter.Limiter]string{}
	for _, other := range m.also {
		call.Also[o.limiterOf(other)] = idOf(other.User)
	}
	return call
}

// limiterOf makes the limiter of one of the order's meetings.
func (o order) limiterOf(m meeting) *limiter.Limiter {
	if m.Limiter == "" {
		m.Limiter, m.Options = o.Limiter, o.Options
	}
	c, _ := goClients.LoadOrStore(o.Permitd, must(client.New(client.Config{URL: o.Permitd})))
	call := m.Options.goCall()
	return must(limiter.New(c.(*client.Client), m.Limiter, limiter.Options{
		Rate: call.Rate, Wait: call.Wait, Cost: *cmp.Or(call.Cost, new(int64)), Costs: call.Costs,
		Attributes: call.Attributes, Concurrency: m.Options.Concurrency, FailOpen: m.Options.FailOpen,
		UnavailableAfter: must(time.ParseDuration(m.Options.UnavailableAfter)),
	}))
}

type goRoute func(http.ResponseWriter, *http.Request, order)

// withOrder turns a panic into 500 as most applications do, since net/http would close the connection.
func withOrder(route goRoute) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if reason := recover(); reason == http.ErrAbortHandler {
				panic(reason)
			} else if reason != nil {
				http.Error(w, fmt.Sprint(reason), http.StatusInternalServerError)
			}
		}()
		o := readOrder(r)
		if o.BusyMS > 0 {
			time.AfterFunc(50*time.Millisecond, func() { pauseProcess(o) })
		}
		route(w, r, o)
	}
}

// pauseProcess stops this process for a while, as a hypervisor or a container's quota of processor time can.
func pauseProcess(o order) {
	const script = `kill -STOP "$PPID"; echo busy "$0"; sleep "$1"; kill -CONT "$PPID"`
	pause := exec.Command("sh", "-c", script, o.Limiter, fmt.Sprint(float64(o.BusyMS)/1000))
	pause.Stdout = os.Stdout
	must(pause, pause.Run())
}

// goCall converts options that were decoded from JSON.
func (o options) goCall() limiter.Call {
	call := limiter.Call{Rate: o.Rate, Attributes: o.Attributes, Wait: must(time.ParseDuration(cmp.Or(o.Wait, "0")))}
	switch cost := o.Cost.(type) {
	case float64:
		call.Cost = new(int64(cost))
	case map[string]any:
		call.Costs = map[string]int64{}
		for name, amount := range cost {
			call.Costs[name] = int64(amount.(float64))
		}
	}
	return call
}

// idOf returns "" for a JSON value that is no ID.
func idOf(user any) string {
	if number, ok := user.(float64); ok {
		return strconv.FormatFloat(number, 'f', -1, 64)
	}
	id, _ := user.(string)
	return id
}

func serveBalances(w http.ResponseWriter, r *http.Request, o order) {
	l := o.limiterOf(o.own())
	budgets, err := l.Balances(r.Context(), idOf(o.User), o.Call.goCall())
	if err != nil {
		l.Refuse(w, r, err)
		return
	}
	remaining := map[string]int64{}
	for name, b := range budgets {
		remaining[name] = b.Remaining
	}
	_ = json.NewEncoder(w).Encode(remaining)
}

func serveReset(w http.ResponseWriter, r *http.Request, o order) {
	l := o.limiterOf(o.own())
	if err := l.Reset(r.Context(), idOf(o.User), o.Call.goCall()); err != nil {
		l.Refuse(w, r, err)
		return
	}
	fmt.Fprint(w, "null")
}

// byMiddleware returns the meetings of an order that go through a middleware.
func (o order) byMiddleware() []meeting {
	if o.Explicit {
		return o.Earlier
	}
	return slices.Concat(o.Earlier, []meeting{o.own()}, o.Later)
}

func limitWithHandlers(w http.ResponseWriter, r *http.Request, o order) {
	var handler http.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		must(o, runHandler(w, r, o))
	})
	for _, m := range slices.Backward(o.byMiddleware()) {
		handler = o.limiterOf(m).Handler(func(*http.Request) string { return idOf(m.User) }, handler, o.callOf(m))
	}
	if o.Handler == "overdue" {
		// TimeoutHandler would answer 503, and at a time that the test cannot choose.
		begun := make(chan struct{})
		go handler.ServeHTTP(httptest.NewRecorder(), r.WithContext(context.WithValue(r.Context(), begunKey{}, begun)))
		<-begun
		w.WriteHeader(http.StatusGatewayTimeout)
		return
	}
	handler.ServeHTTP(w, r)
}

// begunKey is the key of a channel in the context, which the handler overdue closes once it has begun.
type begunKey struct{}

func limitWithEcho(w http.ResponseWriter, r *http.Request, o order) {
	e := echo.New()
	for _, m := range o.byMiddleware() {
		e.Use(echolimiter.Middleware(o.limiterOf(m), func(echo.Context) string { return idOf(m.User) }, o.callOf(m)))
	}
	e.POST("/limited", func(c echo.Context) error { return runHandler(c.Response(), c.Request(), o) })
	e.ServeHTTP(w, r)
}

func runHandler(w http.ResponseWriter, r *http.Request, o order) error {
	admission := limiter.FromContext(r.Context())
	if o.Explicit {
		for i, m := range append([]meeting{o.own()}, o.Later...) {
			a, ok := o.limiterOf(m).Admit(w, r, idOf(m.User), o.callOf(m))
			if !ok {
				return nil
			}
			defer a.Release()
			must(m, settle(a, m.Settle))
			if i == 0 {
				admission = a
			}
		}
	}
	previous, _ := goAdmissions.Swap(o.Limiter, admission)
	switch o.Handler {
	case "fail":
		return fmt.Errorf("the handler of %s fails", o.Limiter)
	case "stream":
		streamFrom(must(net.Dial("tcp", o.Gate)), w, r)
		return nil
	case "hold", "linger", "overdue":
		gate := must(net.Dial("tcp", o.Gate))
		if begun, ok := r.Context().Value(begunKey{}).(chan struct{}); ok {
			close(begun)
		}
		for o.Handler == "linger" && r.Context().Err() == nil { // In Go, the work must end before its handler.
			fmt.Fprintln(w, "more")
			_ = http.NewResponseController(w).Flush()
			time.Sleep(20 * time.Millisecond)
		}
		_, _ = io.Copy(io.Discard, gate)
		_ = gate.Close()
	}
	if o.ByLease {
		must(o, admission.Lease().Settle(options{Cost: o.Settle}.goCall().Costs))
	} else if o.Late {
		if settle(previous.(*limiter.Admission), o.Settle) == nil {
			return errors.New("a settle after the release has returned no error")
		}
	} else if err := settle(admission, o.Settle); err != nil {
		return err
	}
	fmt.Fprint(w, "ok")
	return nil
}

// settle takes what was decoded from JSON, and does nothing for nil.
func settle(a *limiter.Admission, used any) error {
	switch call := (options{Cost: used}).goCall(); {
	case call.Cost != nil:
		return a.Settle(*call.Cost)
	case call.Costs != nil:
		return a.SettleCosts(call.Costs)
	}
	return nil
}

// streamFrom returns when the gate closes or the request's context ends.
func streamFrom(gate net.Conn, w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	context.AfterFunc(ctx, func() { _ = gate.Close() })
	for lines := bufio.NewScanner(gate); lines.Scan(); {
		if lines.Text() == "fail" {
			panic(http.ErrAbortHandler)
		}
		fmt.Fprintln(w, lines.Text())
		_ = http.NewResponseController(w).Flush()
	}
}
