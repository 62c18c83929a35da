package servecmd

import (
	"context"
	"io"
	"log/slog"

	"github.com/permitd/permitd/server/command/internal/cli"
)

// logger returns a log in the format of --log-format.
func (s *serveOptions) logger(w io.Writer) *slog.Logger {
	if s.logFormat == "json" {
		return slog.New(slog.NewJSONHandler(cli.PrintableJSON(w), &slog.HandlerOptions{ReplaceAttr: durationAsText}))
	}
	if s.isInteractive(w) {
		return slog.New(quietStartHandler{slog.NewTextHandler(w, nil)})
	}
	return slog.New(slog.NewTextHandler(w, nil))
}

// quietStartHandler is a log that leaves out the lines about elections, since a lone server elects itself at every
// start. It keeps all warnings.
type quietStartHandler struct{ slog.Handler }

func (h quietStartHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level == slog.LevelInfo && isAboutElection(r) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

// isAboutElection reports whether a record has the attribute term, with which package quorum logs a change of leader.
func isAboutElection(r slog.Record) bool {
	for attr := range r.Attrs {
		if attr.Key == "term" {
			return true
		}
	}
	return false
}

// durationAsText writes 1.5s, where JSON would have nanoseconds without a unit.
func durationAsText(_ []string, a slog.Attr) slog.Attr {
	if a.Value.Kind() == slog.KindDuration {
		return slog.String(a.Key, a.Value.String())
	}
	return a
}
