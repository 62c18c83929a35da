package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/middleware"
)

// proxyOptions is what the flags of proxy say.
type proxyOptions struct {
	remote
	limiter          middleware.Config
	listen, upstream string
	attrs, used      []string

	headerTimeout, sendTimeout time.Duration
}

func newProxy() *cobra.Command {
	o := &proxyOptions{}
	cmd := &cobra.Command{
		Use:   "proxy NAME[=PERMITS]... --upstream URL",
		Short: "Limit the requests to an HTTP service",
		Long: `Passes HTTP requests on to one upstream. Each waits for a permit and holds it until the last byte of its response.
Any number of proxies share the limit. SIGTERM lets accepted requests finish; a second one cancels them.`,
		Example: `  permitd proxy reports --limit 4 --upstream http://127.0.0.1:8000
  permitd proxy llm --upstream http://127.0.0.1:8000 --header Authorization --cost tokens=2000 --used tokens=json:usage.total_tokens`,
		Args: cobra.MinimumNArgs(1),
		RunE: o.run,
	}
	flags, ofRequests := cmd.Flags(), pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.StringVar(&o.upstream, "upstream", "", "URL of the service")
	flags.StringVar(&o.listen, "listen", "127.0.0.1:8080", "address for callers")
	requests(ofRequests, &o.limiter.Request, &o.attrs, time.Minute)
	ofRequests.VisitAll(func(f *pflag.Flag) {
		if f.Name != "key" && !strings.HasPrefix(f.Name, "supersede") { // with those, requests would replace each other
			flags.AddFlag(f)
		}
	})
	flags.StringArrayVar(&o.used, "used", nil, "BUDGET=header:NAME or BUDGET=json:FIELD: where a response has its real cost; may be repeated")
	flags.StringSliceVar(&o.limiter.Headers, "header", nil, "request header that becomes an attribute; the usual credentials are hashed")
	flags.StringSliceVar(&o.limiter.SecretHeaders, "secret-header", nil, "like --header, but always hashed")
	flags.IntVar(&o.limiter.MaxWaiting, "max-waiting", 1000, "requests that may wait in this proxy")
	flags.IntVar(&o.limiter.LocalLimit, "local-limit", 0, "requests at once while permitd is unavailable (default: answer 503)")
	flags.DurationVar(&o.limiter.UnavailableAfter, "unavailable-after", 5*time.Second, "how long permitd may be away before it counts as unavailable")
	flags.DurationVar(&o.limiter.AbortGrace, "abort-grace", 250*time.Millisecond, "how long an aborted request keeps its permit, for the upstream to notice")
	flags.DurationVar(&o.headerTimeout, "upstream-timeout", 0, "how long the upstream may take to begin its response (default: no limit)")
	flags.DurationVar(&o.sendTimeout, "send-timeout", time.Minute, "how long a caller may stop reading its response")
	o.connects(cmd)
	return cmd
}

// parse checks the command line, completes the limiter's configuration, and returns the upstream.
func (o *proxyOptions) parse(names []string) (*url.URL, error) {
	cfg := &o.limiter
	upstream, err := url.Parse(o.upstream)
	switch {
	case err != nil || upstream.Scheme != "http" && upstream.Scheme != "https" || upstream.Hostname() == "":
		return nil, errors.New("--upstream must be an http or https URL, like http://127.0.0.1:8000")
	case upstream.User != nil:
		return nil, errors.New("--upstream must not contain credentials: callers send their own")
	case upstream.Host == o.listen:
		return nil, errors.New("--upstream is the proxy's own address: choose another --listen")
	case cfg.MaxWaiting <= 0 || cfg.UnavailableAfter <= 0 || o.sendTimeout <= 0:
		return nil, errors.New("--max-waiting, --unavailable-after and --send-timeout must be above 0")
	case cfg.LocalLimit < 0 || cfg.AbortGrace < 0 || o.headerTimeout < 0:
		return nil, errors.New("--local-limit, --abort-grace and --upstream-timeout must not be negative")
	}
	cfg.Used = map[string]string{}
	for _, pair := range o.used {
		budget, source, _ := strings.Cut(pair, "=")
		if _, twice := cfg.Used[budget]; twice {
			return nil, fmt.Errorf("--used names %s twice", budget)
		}
		cfg.Used[budget] = source
	}
	r := &cfg.Request
	if cfg.Semaphore, err = readWants(names, r); err != nil {
		return nil, err
	}
	if r.Attributes, err = readAttributes(o.attrs); err != nil {
		return nil, err
	}
	host, _ := os.Hostname()
	r.Holder = cmp.Or(r.Holder, host+" proxy")
	sample := semaphore.Acquire{ // what the server would refuse for every request is refused now
		ID: "sample", Wants: []semaphore.Want{{Semaphore: cfg.Semaphore, Permits: max(1, r.Permits)}},
		Limit: r.Limit, Wait: r.Wait, TTL: r.TTL, Priority: r.Priority, Holder: semaphore.Holder{Name: r.Holder},
	}
	r.Wait = cmp.Or(r.Wait, client.NoWait)
	return upstream, sample.Validate()
}

func (o *proxyOptions) run(cmd *cobra.Command, names []string) error {
	upstream, err := o.parse(names)
	if err != nil {
		return err
	}
	if o.limiter.Client, err = o.client(); err != nil {
		return err
	}
	defer o.limiter.Client.Close()
	o.limiter.Log = slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), nil))
	limiter, err := middleware.New(o.limiter)
	if err != nil {
		return err
	}
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	listener, err := net.Listen("tcp", o.listen)
	if err != nil {
		return misconfigured("--listen: %w", err)
	}
	fmt.Fprintf(cmd.OutOrStdout(), "permitd proxy on http://%s, passing requests to %s with permits of %s\n", listener.Addr(), upstream.Host, o.limiter.Semaphore)

	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.DisableCompression, transport.ResponseHeaderTimeout = true, o.headerTimeout
	transport.MaxIdleConns, transport.MaxIdleConnsPerHost = 0, o.limiter.MaxWaiting
	defer transport.CloseIdleConnections()
	return o.serve(cmd.Context(), listener, limiter, reverseProxy(upstream, transport, o.limiter.Log), signals)
}

// serve serves until a signal or the end of ctx, and then lets requests finish until another signal.
func (o *proxyOptions) serve(ctx context.Context, listener net.Listener, limiter *middleware.Limiter, proxy http.Handler, signals <-chan os.Signal) (err error) {
	base, cancelRequests := context.WithCancel(context.Background())
	defer cancelRequests()
	server := &http.Server{
		Handler: limiter.Handler(proxy), ReadHeaderTimeout: time.Minute, IdleTimeout: 2 * time.Minute,
		BaseContext: func(net.Listener) context.Context { return base }, ErrorLog: slog.NewLogLogger(o.limiter.Log.Handler(), slog.LevelWarn),
	}
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(sendTimeoutListener{listener, o.sendTimeout}) }()
	select {
	case err = <-failed:
		err = &exitError{exitInternal, err}
	case <-signals:
	case <-ctx.Done():
	}
	o.limiter.Log.Info("stopping: accepted requests may finish; a second signal cancels them")
	go func() {
		select {
		case <-signals:
			cancelRequests()
			_ = server.Close()
		case <-base.Done():
		}
	}()
	_ = server.Shutdown(base)
	limiter.Wait()
	return err
}

// reverseProxy passes requests on as they are, apart from Host and the X-Forwarded headers.
func reverseProxy(upstream *url.URL, transport http.RoundTripper, log *slog.Logger) *httputil.ReverseProxy {
	return &httputil.ReverseProxy{
		Transport: transport, BufferPool: &copyBuffers{}, ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelWarn),
		FlushInterval: 10 * time.Millisecond, // for bodies of known length, so that a short one takes one write; streams are flushed at once
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.RawQuery = r.In.URL.RawQuery // with the parameters that Go cannot parse: nothing here reads them
			r.SetURL(upstream)
			r.Out.Header["X-Forwarded-For"] = r.In.Header["X-Forwarded-For"]
			r.SetXForwarded()
			for _, name := range []string{"Forwarded", "X-Forwarded-Host", "X-Forwarded-Proto"} { // of a TLS terminator in front
				if values := r.In.Header[name]; values != nil {
					r.Out.Header[name] = values
				}
			}
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if r.Context().Err() != nil { // if the caller has left, nobody reads this
				w.Header().Set("Retry-After", "1")
				http.Error(w, "the request lost its permit", http.StatusServiceUnavailable)
				return
			}
			if errors.Is(err, middleware.ErrIncompleteBody) {
				http.Error(w, middleware.ErrIncompleteBody.Error(), http.StatusBadRequest)
				return
			}
			log.Warn("the upstream request failed", "method", r.Method, "path", r.URL.Path, "error", err)
			if os.IsTimeout(err) {
				http.Error(w, "the upstream did not respond in time", http.StatusGatewayTimeout)
			} else {
				http.Error(w, "the upstream request failed", http.StatusBadGateway)
			}
		},
	}
}

const copyBufferSize = 32 << 10

// copyBuffers saves ReverseProxy an allocation for each response.
type copyBuffers struct{ pool sync.Pool }

func (b *copyBuffers) Get() []byte {
	if buffer, ok := b.pool.Get().(*[copyBufferSize]byte); ok {
		return buffer[:]
	}
	return make([]byte, copyBufferSize)
}

func (b *copyBuffers) Put(buffer []byte) { b.pool.Put((*[copyBufferSize]byte)(buffer)) }

// sendTimeoutListener gives each write a deadline. A caller that stopped reading would keep its permit for ever, and
// http.Server.WriteTimeout would end healthy streams.
type sendTimeoutListener struct {
	net.Listener
	timeout time.Duration
}

func (l sendTimeoutListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return sendTimeoutConn{conn, l.timeout}, nil
}

type sendTimeoutConn struct {
	net.Conn
	timeout time.Duration
}

func (c sendTimeoutConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}
