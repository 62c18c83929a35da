package command

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/mattn/go-isatty"
	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/internal/parse"
	"github.com/permitd/permitd/server/internal/textfile"
)

// readInput reads a file of up to limit bytes; "-" is the standard input.
func readInput(cmd *cobra.Command, file string, limit int64) (text []byte, err error) {
	if file == "-" {
		text, err = textfile.Read(cmd.InOrStdin(), "standard input", limit)
	} else {
		text, err = textfile.ReadFile(file, limit)
	}
	if errors.Is(err, textfile.ErrNotText) {
		return nil, &exitError{exitData, err}
	}
	if err != nil {
		return nil, &exitError{exitUsage, err}
	}
	return text, nil
}

// printJSON prints a value as indented JSON.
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

// printNotice prints a line for people. It escapes control characters, which may come from users or servers.
func printNotice(w io.Writer, format string, args ...any) {
	fmt.Fprintln(w, "permitd:", parse.Printable(fmt.Sprintf(format, args...)))
}

// isTerminal reports whether a person reads or types there.
func isTerminal(file any) bool {
	f, ok := unqueued(file).(*os.File)
	return ok && isatty.IsTerminal(f.Fd())
}

// confirm asks before something that cannot be undone, unless yes is set. It returns an error unless the user agrees.
func confirm(cmd *cobra.Command, yes bool, question string) error {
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
