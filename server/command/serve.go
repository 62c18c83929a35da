package command

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/localnode"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/declare"
	"github.com/permitd/permitd/server/internal/cmdline"
	"github.com/permitd/permitd/server/internal/memlimit"
	"github.com/permitd/permitd/server/internal/monitor"
	"github.com/permitd/permitd/web"
)

const (
	listenDefault = "127.0.0.1:7707"
	inMemory      = ":memory:" // of --data

	// for a quorum, before the start is announced without one; a first start on Redis takes one
	startTimeMax = 3 * time.Second
	// for requests and channels to end
	stopTimeMax = 2 * time.Second
	// while there is no quorum, if the reason has changed
	warnEvery = time.Minute
	// before it is seen again whether there is one
	readyPause = time.Second
)

// serving is what the flags of serve say.
type serving struct {
	listen, advertise string
	tokens            string
	insecure          bool
	tlsCert, tlsKey   string
	origins, hosts    []string
	proxies           []string

	data                string
	redis               []string
	prefix              string
	redisCert, redisKey string
	redisCA             string
	durable             bool
	failoverRisk        bool
	pauseMax            time.Duration
	// dataGiven says that data is not the default.
	dataGiven bool
	// boundsPause says that pauseMax was given.
	boundsPause       bool
	maxSemaphores     int
	declare           string
	declareLower      bool
	logRequests       bool
	logLeases         bool
	logFormat         string
	oldServersStopped bool
	deprecated        deprecatedServing

	// declared holds the newest file of --declare that was read, and is not declared yet.
	declared chan *declare.File
	// own is a token that this process gives itself to declare that file.
	own string
	// stderr takes the log.
	stderr *logQueue
	// certificates has those that flags name.
	certificates monitor.Certificates
}

func newServe() *cobra.Command {
	s := &serving{}
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Start the server: REST, WebSocket and the console",
		Long: "Serves REST and the lease channel. It reloads its tokens and certificates on SIGHUP and when they\n" +
			"change. SIGTERM starts a graceful shutdown: waiters retry, leases stay valid. A second one exits at once.",
		Example: "  permitd serve --data /var/lib/permitd/permitd-data\n" +
			"  permitd serve --redis r1:6379,r2:6379,r3:6379 --listen :7707 --tokens tokens.yaml",
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cmp.Or(unknownVariable(cmd.Root()), s.validate(cmd.Flags().Changed)); err != nil {
				return err
			}
			s.stderr = queueLog(cmd, s.logger(cmd.ErrOrStderr()))
			stdout := &logQueue{to: cmd.OutOrStdout()}
			defer stdout.flush()
			return s.serve(cmd.Context(), stdout)
		},
	}
	flags := cmd.Flags()
	flags.SortFlags = false
	flags.StringVar(&s.listen, "listen", listenDefault, "address to listen on; :7707 means all addresses of the machine")
	flags.StringVar(&s.tokens, "tokens", "", "YAML file that lists the tokens and their rights; callers then need a token")
	flags.BoolVar(&s.insecure, "insecure", false, "serve everyone who can reach the address, without tokens")
	flags.StringVar(&s.tlsCert, "tls-cert", "", "PEM file with the TLS certificate chain; the port then serves only HTTPS")
	flags.StringVar(&s.tlsKey, "tls-key", "", "PEM file with the private key of --tls-cert")
	flags.StringSliceVar(&s.origins, "allow-origin", nil, "websites whose pages may call the server (CORS), such as https://app.example; the server's own pages always may")
	flags.StringSliceVar(&s.hosts, "allow-host", nil, "host names under which the server may be called, besides localhost and loopback addresses (default: none, but a server with --tokens or --insecure accepts every name)")
	flags.StringSliceVar(&s.proxies, "trusted-proxies", nil, "addresses or CIDR ranges of your reverse proxies; the server believes their X-Forwarded-For header")
	flags.StringVar(&s.data, "data", dataDefault, "directory for the data; with "+inMemory+" the data is lost when the server stops")
	flags.StringArrayVar(&s.redis, "redis", nil, "an odd number of Redis `nodes` to use instead of --data, with commas between them. Each is host:port or a URL with redis://, rediss://, unix://, redis+sentinel:// or redis+cluster://")
	flags.StringVar(&s.prefix, "redis-prefix", "permitd", "prefix of the Redis keys")
	flags.StringVar(&s.redisCA, "redis-ca", "", "PEM file with the CA certificates that verify rediss:// nodes, in place of the system's")
	flags.StringVar(&s.redisCert, "redis-cert", "", "PEM file with the client certificate for rediss:// nodes")
	flags.StringVar(&s.redisKey, "redis-key", "", "PEM file with the private key of --redis-cert")
	flags.BoolVar(&s.durable, "durable-nodes", false, "tell the server that the Redis nodes run with appendfsync always; needed only if they block CONFIG GET")
	flags.BoolVar(&s.failoverRisk, "accept-failover-risk", false, "allow a single node behind Sentinel or in cluster mode, although a partition can then double a limit")
	flags.DurationVar(&s.pauseMax, "recovery-pause-max", 0, "longest pause of grants after Redis lost data; 0s means no pause. A shorter pause makes it more likely that a permit is granted twice. If you set this flag, budgets also keep their balances after the loss, instead of starting at zero (default: the longest TTL that a running server reports or a node still has)")
	flags.StringVar(&s.advertise, "advertise", "", "the host:port or IP address at which other servers reach this one (default: the IP from which it connects to Redis, with the port of --listen)")
	flags.StringVar(&s.declare, "declare", "", "YAML file of semaphores, templates and policies; the server imports it at the start and whenever it changes")
	flags.BoolVar(&s.declareLower, "declare-lower", false, "let --declare lower limits, too")
	flags.IntVar(&s.maxSemaphores, "max-semaphores", 100_000, "how many semaphores callers may create by asking for them")
	flags.BoolVar(&s.logRequests, "log-requests", false, "log each request, except health checks")
	flags.BoolVar(&s.logLeases, "log-leases", false, "log each lease when it ends")
	flags.StringVar(&s.logFormat, "log-format", "text", "format of the log: text or json")
	flags.BoolVar(&s.oldServersStopped, "old-servers-stopped", false, "confirm that no server of release 0.1 runs, so that its data on Redis can be migrated")
	s.deprecated.addFlags(cmd)
	twins(flags)
	return cmd
}

// validate reports everything that is wrong, at once.
func (s *serving) validate(given func(flag string) bool) error {
	var wrong []error
	check := func(ok bool, format string, args ...any) {
		if !ok {
			wrong = append(wrong, fmt.Errorf(format, args...))
		}
	}
	var err error
	if s.redis, err = splitAddresses(s.redis); err != nil {
		return misconfigured("--redis: %w", err)
	}
	redis := len(s.redis) > 0
	s.dataGiven = given("data")
	check(!redis || !s.dataGiven, "use --data or --redis, not both")
	check(redis || !given("redis-prefix"), "--redis-prefix needs --redis")
	check(redis || s.redisCA == "", "--redis-ca needs --redis")
	check(redis || s.redisCert == "", "--redis-cert needs --redis")
	check((s.redisCert == "") == (s.redisKey == ""), "--redis-cert and --redis-key need each other")
	check(redis || !s.durable, "--durable-nodes needs --redis")
	s.boundsPause = given("recovery-pause-max")
	check(redis || !s.boundsPause, "--recovery-pause-max needs --redis")
	check(s.pauseMax >= 0, "--recovery-pause-max must be 0s or more")
	check(redis || !s.failoverRisk, "--accept-failover-risk needs --redis")
	check(redis || s.advertise == "", "--advertise needs --redis: servers find each other there")
	check(!s.insecure || s.tokens == "", "use --tokens or --insecure, not both")
	check((s.tlsCert == "") == (s.tlsKey == ""), "--tls-cert and --tls-key need each other")
	check(s.logFormat == "text" || s.logFormat == "json", "--log-format must be text or json, not %q", s.logFormat)
	check(s.declare != "" || !s.declareLower, "--declare-lower needs --declare")
	check(s.maxSemaphores > 0, "--max-semaphores must be at least 1")
	for _, host := range s.hosts {
		check(host != "" && !strings.ContainsAny(host, "/*: "), "--allow-host %q: give a plain name, without a port", host)
	}
	if len(wrong) > 0 {
		return &exitError{exitConfiguration, errors.Join(wrong...)}
	}
	return nil
}

// serve serves until ctx ends or a signal comes.
func (s *serving) serve(ctx context.Context, stdout *logQueue) (err error) {
	log := s.logger(s.stderr)
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(60) // for less memory than with the usual 100: see the row idle of make bench
	}
	memory := memlimit.New()
	cfg := server.Config{
		Version: Version, Log: log, LocalOnly: !s.insecure && s.tokens == "", AllowHosts: s.hosts, AllowOrigins: s.origins, Web: web.Handler(),
		LogRequests: s.logRequests, MemoryLimit: memory.Apply(),
	}
	if s.logLeases {
		// Lease lines have a queue of their own, so they cannot crowd the others out.
		cfg.LeaseLog = s.stderr.direct
	}
	if cfg.TrustedProxies, err = prefixes(s.proxies); err != nil {
		return err
	}
	if err := s.deprecated.apply(&cfg, log); err != nil {
		return err
	}
	if err := s.checkDataDirectory(func(text string) { log.Warn(text) }); err != nil {
		return err
	}
	files, err := s.readFiles(&cfg, memory)
	if err != nil {
		return err
	}
	cfg.Collectors = append(cfg.Collectors, s.certificates, monitor.DroppedLines(s.stderr.dropped.Load))
	traces, err := startTraces(ctx)
	if err != nil {
		return err
	}
	if traces != nil {
		cfg.Traces = traces
		defer stopTraces(traces, log) // after the store is closed: the next server may be waiting for it
	}
	l, err := s.bind()
	if err != nil {
		return err
	}
	defer func() { _ = l.Close() }() // the server has closed it, unless the start failed
	cfg.Engine = engine.Config{Durable: s.durable, MaxSemaphores: s.maxSemaphores}
	if s.boundsPause {
		cfg.Engine.RecoveryPauseMax = &s.pauseMax
	}
	if cfg.Engine.Nodes, err = s.nodes(); err != nil {
		return err
	}
	warnOfUnverified(cfg.Engine.Nodes, log)
	if err := s.checkFailover(cfg.Engine.Nodes, log); err != nil {
		return err
	}
	defer func() {
		for _, n := range cfg.Engine.Nodes {
			if file, ok := n.(io.Closer); ok {
				err = errors.Join(err, file.Close())
			}
		}
	}()
	cfg.AdvertiseFunc = func() string { return s.reachableAt(l.Addr(), cfg.Engine.Nodes) }
	cfg.Advertise = cfg.AdvertiseFunc()
	cfg.Engine.Seed = s.migrateFormat1(cfg.Engine.Nodes, log)
	if cfg.Policies, err = policies.New(policies.Config{Engine: s.deprecated.wasmEngine.Engine, Log: log}); err != nil {
		return &exitError{exitInternal, fmt.Errorf("policies: %w", err)}
	}
	defer func() { _ = cfg.Policies.Close() }() // the server has closed it, unless the start failed
	srv, err := server.New(cfg)
	if err != nil {
		return misconfigured("%w", err)
	}

	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	var work sync.WaitGroup
	work.Go(func() { files.follow(ctx, log) })
	work.Go(func() { s.certificates.Watch(ctx, log) })
	work.Go(func() { memory.Watch(ctx, log, srv.SetLowMemory, srv.CloseIdleConnections) })
	if s.declare != "" {
		work.Go(func() { s.declareIt(ctx, srv, l.Addr(), memory, log) })
	}
	err = s.attend(ctx, srv, l, stdout, log)
	stop() // a second signal ends the process at once
	work.Wait()
	log.Info("stopping")
	tellSystemd(daemon.SdNotifyStopping)
	stopping, cancel := context.WithTimeout(context.Background(), stopTimeMax)
	defer cancel()
	if cut := srv.Shutdown(stopping); cut != nil {
		log.Warn("shutdown timed out", "error", cut)
	}
	return err
}

// attend has the server serve and tells people and systemd how it does, until ctx ends. The error is that of a server
// that ended by itself.
func (s *serving) attend(ctx context.Context, srv *server.Server, l net.Listener, stdout *logQueue, log *slog.Logger) error {
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	defer work.Wait()
	defer cancel()
	served := make(chan error, 1)
	go func() { served <- srv.Serve(l) }()
	ready := make(chan struct{})
	readyUnlessFailed := func(try context.Context) error {
		err := srv.Ready(try)
		select {
		case <-srv.Failed():
			<-ctx.Done() // the reason is printed once, on exit
		default:
		}
		return err
	}
	work.Go(func() {
		if untilReady(ctx, readyUnlessFailed, log) {
			close(ready)
		}
	})
	select { // as a rule it is ready at once, and then what is announced works
	case <-ready:
	case <-srv.Failed():
		return &exitError{exitConfiguration, srv.Ready(ctx)}
	case <-time.After(startTimeMax):
	case <-ctx.Done():
	}
	// On a terminal, the warnings of the start come before the announcement.
	s.stderr.flush()
	tryIt := s.announce(stdout, l.Addr())
	stdout.flush()
	tellSystemd(daemon.SdNotifyReady)
	var alive <-chan time.Time
	if limit, err := daemon.SdWatchdogEnabled(false); err == nil && limit > 0 {
		ticker := time.NewTicker(limit / 2)
		defer ticker.Stop()
		alive = ticker.C
	}
	for {
		select {
		case <-ready:
			ready = nil
			log.Info("ready")
			s.stderr.flush()
			fmt.Fprintln(stdout, tryIt)
		case <-ctx.Done():
			return nil
		case <-srv.Failed():
			return &exitError{exitConfiguration, srv.Ready(ctx)}
		case err := <-served:
			return &exitError{exitInternal, fmt.Errorf("serving ended: %w", err)}
		case <-alive:
			tellSystemd(daemon.SdNotifyWatchdog)
		}
	}
}

// untilReady waits until ready returns no error, and logs why it does, once for each reason. It returns false when ctx
// ends before.
func untilReady(ctx context.Context, ready func(context.Context) error, log *slog.Logger) bool {
	told := ""
	for limit := startTimeMax; ; limit = warnEvery {
		try, cancel := context.WithTimeout(ctx, limit)
		err := ready(try) // fails at once where only a person can help
		cancel()
		if err == nil {
			return true
		}
		if reason := err.Error(); reason != told && ctx.Err() == nil {
			log.Warn("not ready", "error", reason)
			told = reason
		}
		select {
		case <-ctx.Done():
			return false
		case <-time.After(readyPause):
		}
	}
}

// tellSystemd is for a unit of type notify; elsewhere it does nothing.
func tellSystemd(state string) { _, _ = daemon.SdNotify(false, state) }

// declareIt declares what the file of --declare says, whenever it was read and the server is ready. A server with other
// definitions is better than none, so problems are only logged.
func (s *serving) declareIt(
	ctx context.Context, srv *server.Server, at net.Addr, memory *memlimit.Limit, log *slog.Logger,
) {
	scheme := "http://"
	if s.tlsCert != "" {
		scheme = "https://"
	}
	im := &declare.Importer{
		Lower: s.declareLower, LowerFlag: "--declare-lower",
		Tell: func(did string) { log.Info("--declare: " + did) }, Warn: func(text string) { log.Warn("--declare: " + text) },
	}
	own := &tls.Config{InsecureSkipVerify: true} // it is this process
	c, err := client.New(client.Config{URL: scheme + local(at), Token: s.own, TLS: own, Log: slog.New(warningHandler{slog.DiscardHandler, im.ServerWarns})})
	if err != nil {
		log.Error("--declare: " + err.Error())
		return
	}
	defer c.Close()
	for ctx.Err() == nil {
		if srv.Ready(ctx) != nil { // at once, where only a person can help
			time.Sleep(time.Second)
			continue
		}
		var d *declare.File
		select {
		case d = <-s.declared:
		case <-ctx.Done():
			return
		}
		if err := checkStateFits(d, memory); err != nil && srv.Leads() {
			log.Error("--declare: " + err.Error())
			continue
		}
		err := importFailure(im.Import(ctx, c, d))
		if e, ok := errors.AsType[*exitError](err); ok && e.code == exitUnavailable { // the leader has changed
			select {
			case s.declared <- d:
			default: // there is a newer one
			}
			time.Sleep(time.Second)
			continue
		}
		if err != nil && ctx.Err() == nil {
			for line := range strings.SplitSeq(err.Error(), "\n") {
				log.Error("--declare: " + line)
			}
		}
	}
}

// greets reports whether a person watches a server with the embedded store there, as a newcomer does.
func (s *serving) greets(out io.Writer) bool {
	return isTerminal(out) && len(s.redis) == 0 && s.logFormat == "text"
}

// announce says where the server is, what it stands on, and who may use it. It returns how to try it, once it is ready.
func (s *serving) announce(stdout io.Writer, at net.Addr) (tryIt string) {
	scheme := "http"
	store := "in " + s.data
	open := "open to this machine"
	flags := ""
	if s.tlsCert != "" {
		scheme = "https"
	}
	switch {
	case len(s.redis) == 1:
		store = "on one Redis node"
	case len(s.redis) > 1:
		store = fmt.Sprintf("on %d Redis nodes", len(s.redis))
	case s.data == inMemory:
		store = "in memory"
	}
	switch {
	case s.tokens != "":
		open = "open to those with a token"
		flags = " --token-file FILE"
	case s.insecure:
		open = "open to everyone who can reach it"
	}
	url := fmt.Sprintf("%s://%s", scheme, local(at))
	if url != "http://"+listenDefault {
		flags += " --url " + url
	}
	if s.greets(stdout) {
		fmt.Fprintf(stdout, "permitd %s on %s://%s, %s\n", Version, scheme, at, open)
		fmt.Fprintf(stdout, "  Console  %s/\n  Manual   %[1]s/docs/\n  Data     %s\n", url, store)
	} else {
		fmt.Fprintf(stdout, "permitd %s on %s://%s, permits %s, %s\n", Version, scheme, at, store, open)
	}
	if runtime.GOOS == "windows" { // which has no permitd run
		return "Try it: permitd acquire backup --limit 1" + flags
	}
	return "Try it: " + programName() + " run backup --limit 1" + flags + " -- sleep 10"
}

// programName returns what to type in any directory to run permitd: its name if it is installed, or else its path.
// A program of another name may have embedded this package, and need not have the other commands.
func programName() string {
	path, _ := os.Executable() // It is "" after an error.
	if _, err := exec.LookPath("permitd"); err == nil || filepath.Base(path) != "permitd" {
		return "permitd"
	}
	return cmdline.Quote(path)
}

// local is an address at which programs on this machine reach a listener.
func local(at net.Addr) string {
	tcp, ok := at.(*net.TCPAddr)
	if !ok || !tcp.IP.IsUnspecified() {
		return at.String()
	}
	return fmt.Sprintf("127.0.0.1:%d", tcp.Port)
}

// bind takes the port. An address beyond this machine needs tokens or --insecure.
func (s *serving) bind() (net.Listener, error) {
	addr, err := net.ResolveTCPAddr("tcp", s.listen)
	if err != nil {
		return nil, misconfigured("--listen: %w", err)
	}
	if !s.insecure && s.tokens == "" && !addr.IP.IsLoopback() {
		return nil, misconfigured("--listen %s: other machines could take and free permits. Use --tokens FILE, or --insecure if "+
			"everyone there may", s.listen)
	}
	l, err := net.ListenTCP("tcp", addr)
	if err != nil {
		return nil, misconfigured("--listen: %w", err)
	}
	return l, nil
}

// nodes opens what permits live on. Redis servers are connected to later.
func (s *serving) nodes() (nodes []engine.Node, err error) {
	if len(s.redis) == 0 {
		if s.data == inMemory {
			return []engine.Node{quorum.NewMemory("memory")}, nil
		}
		node, err := localnode.Open(localnode.Config{Dir: s.data})
		if err != nil {
			return nil, misconfigured("--data: %w", err)
		}
		return []engine.Node{node}, nil
	}
	return s.redisNodes("--redis", s.redis, s.prefix)
}

// prefixes reads addresses and CIDRs.
func prefixes(texts []string) (list []netip.Prefix, err error) {
	for _, text := range texts {
		prefix, wrong := netip.ParsePrefix(text)
		if address, alone := netip.ParseAddr(text); alone == nil {
			prefix = netip.PrefixFrom(address, address.BitLen())
			wrong = nil
		}
		if wrong != nil {
			return nil, misconfigured("--trusted-proxies: %q is neither an address nor a CIDR", text)
		}
		list = append(list, prefix.Masked())
	}
	return list, nil
}
