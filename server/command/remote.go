package command

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/textfile"
)

// requestTimeout is how long a command waits for an answer that should be there at once.
const requestTimeout = 30 * time.Second

// remote holds the flags of a command that calls a server.
type remote struct {
	url, token, tokenFile, headers, ca string

	// log is the client's logger.
	log *slog.Logger
	// json is the flag --json of the commands that print something.
	json bool
}

// addConnectionFlags adds the flags that say which server to call, and as whom. Add the command's own flags first.
func (r *remote) addConnectionFlags(cmd *cobra.Command) {
	r.log = slog.New(warningHandler{slog.DiscardHandler, warnerOf(cmd)})
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.StringVar(&r.url, "url", "http://"+listenDefault,
		"URL of the server, or of several servers with commas between them")
	flags.StringVar(&r.token, "token", "",
		"the token itself. Other users of the machine can see it in the process list, so prefer --token-file")
	flags.StringVar(&r.tokenFile, "token-file", "",
		"file that contains your token; it is read again for each connection")
	flags.StringVar(&r.headers, "headers", "",
		"headers for a sign-in proxy, one \"Name: value\" on each line. "+
			"The process list shows flags, so prefer the variable")
	flags.StringVar(&r.ca, "ca", "",
		"PEM file with the CA certificates that verify the server, in place of the system's")
	bindEnvironment(flags)
	cmd.Flags().SortFlags = false
	cmd.Flags().AddFlagSet(flags)
	r.addCompletion(cmd)
}

// addOutputFlags adds --json, and then calls addConnectionFlags.
func (r *remote) addOutputFlags(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&r.json, "json", false, "print the API's JSON")
	r.addConnectionFlags(cmd)
}

// newClient makes a client as the flags say.
func (r *remote) newClient() (*client.Client, error) {
	cfg := client.Config{URL: r.url, TokenFile: r.tokenFile, Headers: r.headers, CAFile: r.ca, Log: r.log}
	if r.tokenFile == "" {
		token, err := textfile.Token([]byte(r.token))
		if err != nil {
			return nil, misconfigured("--token: %w", err)
		}
		cfg.Token = token
	} else if advice := permissionWarning(r.tokenFile); advice != "" {
		fmt.Fprintln(log.Writer(), "permitd:", advice)
	}
	c, err := client.New(cfg)
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		if pathErr.Path == r.ca {
			return nil, misconfigured("--ca: %w", pathErr)
		}
		return nil, misconfigured("--token-file: %w", pathErr)
	}
	if err != nil && r.headers != "" {
		return nil, misconfigured("--url, --token or --headers: %w", err)
	}
	if err != nil {
		return nil, misconfigured("--url or --token: %w", err)
	}
	return c, nil
}

// callServer runs do with a client of the server, for at most timeout. The error carries the exit code.
func (r *remote) callServer(
	cmd *cobra.Command, timeout time.Duration, do func(context.Context, *client.Client) error,
) error {
	c, err := r.newClient()
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
	defer cancel()
	err = do(ctx, c)
	// The server advises naming a limit, but only a request for permits can create a semaphore.
	takesPermits := cmd.Flags().Lookup("cost") != nil
	if p, ok := errors.AsType[*client.Problem](err); ok && p.Kind == "unknown_semaphore" && !takesPermits {
		p.Detail = fmt.Sprintf("there is no semaphore %s; permitd ls lists them", p.Semaphore)
		if strings.Contains(p.Semaphore, "*") {
			p.Detail += ", and permitd template manages patterns"
		}
	}
	return withExitCode(err)
}

// kindOf returns the kind of a server's refusal; "" for other errors.
func kindOf(err error) string {
	if p, ok := errors.AsType[*client.Problem](err); ok {
		return p.Kind
	}
	return ""
}

func isNotFound(err error) bool {
	p, ok := errors.AsType[*client.Problem](err)
	return ok && p.Status == http.StatusNotFound
}

// proxyHint names the other reason for which a server may not know the path of a name, besides being an older release.
func proxyHint(name string) string {
	if !strings.Contains(name, "/") {
		return ""
	}
	return "; or a proxy rewrites or refuses the %2F that stands for the / in this name"
}

func millis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

// collect reads a list to its end.
func collect[T any](all iter.Seq2[T, error]) ([]T, error) {
	list := []T{}
	for item, err := range all {
		if err != nil {
			return nil, err
		}
		list = append(list, item)
	}
	return list, nil
}
