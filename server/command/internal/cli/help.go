package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/term"
)

// textWidthMax is how many columns a text takes on a wide terminal, since longer lines are hard to read.
const textWidthMax = 100

var (
	// proseBreak matches a line break within a paragraph that is not indented.
	proseBreak = regexp.MustCompile(`([^\s:])\n(\S)`)
	// tableRow matches an indented line with two columns, such as a flag and its meaning.
	tableRow = regexp.MustCompile(`^( +\S.*?  +)(\S.*)`)
	// unbreakable matches a word, or a quotation with the punctuation that follows it.
	unbreakable = regexp.MustCompile("(`[^`]*`|'[^']*'|\"[^\"]*\"|\\S)\\S*")
)

// PrintHelp prints the help of a command, wrapped if the output is a terminal. A pipe gets each flag on one line, for
// grep. The wrapping of pflag is not used: it wraps only flags, and one long flag name wastes half of 80 columns.
func PrintHelp(cmd *cobra.Command, _ []string) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if f.Value.Type() == "bool" {
			// The wrapper hides the value's method IsBoolFlag, for which pflag would write --help[=true|false].
			f.Value = struct{ pflag.Value }{f.Value}
		}
	})
	about := strings.TrimSpace(cmp.Or(cmd.Long, cmd.Short))
	width := TextWidth(cmd.OutOrStdout())
	if width > 0 {
		about = proseBreak.ReplaceAllString(strings.ReplaceAll(about, "\t", "  "), "$1 $2")
	}
	for line := range strings.Lines(about + "\n\n" + cmd.UsageString()) {
		fmt.Fprintln(cmd.OutOrStdout(), wrapHelpLine(strings.TrimSuffix(line, "\n"), width))
	}
}

// wrapHelpLine wraps a paragraph, a row of a table, or an example. An example is indented, and can still be pasted into
// a shell afterwards.
func wrapHelpLine(line string, width int) string {
	const belowFlag = "          "
	var left, right string // These are the columns of a table's row. left includes its padding.
	row := tableRow.FindStringSubmatch(line)
	if row != nil {
		left, right = row[1], row[2]
	}
	switch {
	case width == 0:
		return line
	case row != nil && len(left) > width*2/5: // The right column would be too narrow, so it goes below the left one.
		return strings.TrimRight(left, " ") + "\n" + belowFlag + Wrap(right, width-len(belowFlag), "\n"+belowFlag)
	case row != nil:
		return left + Wrap(right, width-len(left), "\n"+strings.Repeat(" ", len(left)))
	case len(line) <= width:
		return line
	case line[0] == ' ': // The line is an example.
		const continuation = " \\\n    "
		return "  " + Wrap(line, width-len(continuation), continuation)
	}
	return Wrap(line, width, "\n")
}

// PrintWrapped prints an error or a warning. On a terminal, it breaks a long line between words.
func PrintWrapped(out io.Writer, line string) {
	const indent = "  "
	if width := TextWidth(out); len(line) > width {
		line = Wrap(line, width-len(indent), "\n"+indent)
	}
	fmt.Fprintln(out, line)
}

// TextWidth returns how many columns a text may take, or 0 if out is no terminal or does not tell its size.
func TextWidth(out io.Writer) int {
	file, ok := unwrapQueue(out).(*os.File)
	if !ok {
		return 0
	}
	width, _, _ := term.GetSize(int(file.Fd())) // It is 0 after an error.
	return min(width, textWidthMax)
}

// Wrap breaks a text into lines of up to width columns, and joins them with lineBreak. Without a width it changes
// nothing. Quotations stay whole, because people copy them.
func Wrap(text string, width int, lineBreak string) string {
	if width <= 0 {
		return text
	}
	var lines []string
	for _, word := range unbreakable.FindAllString(text, -1) {
		last := len(lines) - 1
		if last >= 0 && utf8.RuneCountInString(lines[last]+" "+word) <= width {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return strings.Join(lines, lineBreak)
}
