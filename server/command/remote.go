package command

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"log"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/mattn/go-isatty"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/parse"
	"github.com/permitd/permitd/server/internal/textfile"
)

// answerTimeMax is how long a command waits for an answer that should be there at once.
const answerTimeMax = 30 * time.Second

// remote is what all commands have that ask a server.
type remote struct {
	url, token, tokenFile, headers, ca string

	// log is the client's logger.
	log *slog.Logger
	// json is the flag --json of the commands that print something.
	json bool
}

// connects adds the flags that say which server to ask, and as whom. Call it after the command's own.
func (r *remote) connects(cmd *cobra.Command) {
	r.log = slog.New(warningHandler{slog.DiscardHandler, func(text string) { warn(cmd, "%s", text) }})
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.StringVar(&r.url, "url", "http://"+listenDefault, "URL of the server, or of several servers with commas between them")
	flags.StringVar(&r.token, "token", "", "the token itself. Other users of the machine can see it in the process list, so prefer --token-file")
	flags.StringVar(&r.tokenFile, "token-file", "", "file that contains your token; it is read again for each connection")
	flags.StringVar(&r.headers, "headers", "", "headers for a sign-in proxy, one \"Name: value\" on each line. The process list shows flags, so prefer the variable")
	flags.StringVar(&r.ca, "ca", "", "PEM file with the CA certificates that verify the server, in place of the system's")
	twins(flags)
	cmd.Flags().SortFlags = false
	cmd.Flags().AddFlagSet(flags)
	r.completes(cmd)
}

// prints adds --json and what connects adds.
func (r *remote) prints(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&r.json, "json", false, "print the API's JSON")
	r.connects(cmd)
}

// client makes a client as the flags say.
func (r *remote) client() (*client.Client, error) {
	cfg := client.Config{URL: r.url, TokenFile: r.tokenFile, Headers: r.headers, CAFile: r.ca, Log: r.log}
	if r.tokenFile == "" {
		token, err := textfile.Token([]byte(r.token))
		if err != nil {
			return nil, misconfigured("--token: %w", err)
		}
		cfg.Token = token
	} else if advice := exposed(r.tokenFile); advice != "" {
		fmt.Fprintln(log.Writer(), "permitd:", advice)
	}
	c, err := client.New(cfg)
	if unread, ok := errors.AsType[*fs.PathError](err); ok {
		if unread.Path == r.ca {
			return nil, misconfigured("--ca: %w", unread)
		}
		return nil, misconfigured("--token-file: %w", unread)
	}
	if err != nil && r.headers != "" {
		return nil, misconfigured("--url, --token or --headers: %w", err)
	}
	if err != nil {
		return nil, misconfigured("--url or --token: %w", err)
	}
	return c, nil
}

// callServer runs do with a client of the server, for at most limit. The error carries the exit code.
func (r *remote) callServer(cmd *cobra.Command, limit time.Duration, do func(context.Context, *client.Client) error) error {
	c, err := r.client()
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), limit)
	defer cancel()
	err = do(ctx, c)
	if p, ok := errors.AsType[*client.Problem](err); ok && p.Kind == "unknown_semaphore" && cmd.Flags().Lookup("cost") == nil { // only requests for permits can create one
		p.Detail = fmt.Sprintf("there is no semaphore %s; permitd ls lists them", p.Semaphore)
		if strings.Contains(p.Semaphore, "*") {
			p.Detail += ", and permitd template manages patterns"
		}
	}
	return failure(err)
}

// failure gives an error of a request its exit code.
func failure(err error) error {
	if err == nil {
		return nil
	}
	if _, ok := errors.AsType[*exitError](err); ok {
		return err
	}
	if _, ok := errors.AsType[*client.LostError](err); ok {
		return &exitError{exitLost, err}
	}
	p, ok := errors.AsType[*client.Problem](err)
	if !ok {
		return &exitError{exitUnavailable, err}
	}
	code := exitUsage
	switch {
	case p.Status == http.StatusLocked, p.Status == http.StatusTooManyRequests, p.Kind == "superseded":
		code = exitNoPermit
	case p.Status == http.StatusUnauthorized, p.Status == http.StatusForbidden:
		code = exitForbidden
	case p.Status == http.StatusGone:
		code = exitLost
	case p.Kind == "limit_mismatch":
		code = exitConfiguration
	case p.Kind == "invalid_module":
		code = exitData
	case p.Status == http.StatusInternalServerError:
		code = exitInternal
	case p.Status >= http.StatusBadGateway:
		code = exitUnavailable
	}
	return &exitError{code, err}
}

// orProxy names the other reason for which a server may not know the path of a name, besides being an older release.
func orProxy(name string) string {
	if !strings.Contains(name, "/") {
		return ""
	}
	return "; or a proxy rewrites or refuses the %2F that stands for the / in this name"
}

// printJSON prints what the server said.
func printJSON(w io.Writer, value any) error {
	e := json.NewEncoder(jsonPrinter{w})
	e.SetEscapeHTML(false)
	e.SetIndent("", "  ")
	return e.Encode(value)
}

// jsonPrinter makes JSON safe for a terminal. Each Write must have whole characters.
type jsonPrinter struct{ to io.Writer }

func (p jsonPrinter) Write(text []byte) (int, error) {
	_, err := p.to.Write(parse.PrintableJSON(text))
	return len(text), err
}

// say prints a line for people, in which the texts of users and of servers stay text.
func say(w io.Writer, format string, args ...any) {
	fmt.Fprintln(w, "permitd:", parse.Printable(fmt.Sprintf(format, args...)))
}

// isTerminal reports whether a person reads or types there.
func isTerminal(file any) bool {
	f, ok := unqueued(file).(*os.File)
	return ok && isatty.IsTerminal(f.Fd())
}

// sure asks before something that cannot be undone; yes is the flag that answers.
func sure(cmd *cobra.Command, yes bool, question string) error {
	if yes {
		return nil
	}
	if !isTerminal(cmd.InOrStdin()) {
		return &exitError{exitUsage, errors.New("nothing was done: pass --yes to confirm")}
	}
	fmt.Fprint(cmd.ErrOrStderr(), parse.Printable(question)+" [y/N] ")
	answer, _ := bufio.NewReader(cmd.InOrStdin()).ReadString('\n')
	if a := strings.ToLower(strings.TrimSpace(answer)); a != "y" && a != "yes" {
		return &exitError{exitUsage, errors.New("nothing was done")}
	}
	return nil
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
