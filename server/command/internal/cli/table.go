package cli

import (
	"io"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/permitd/permitd/server/internal/parse"
)

// PrintTable prints rows for people on a terminal, or else with tabs between and no header, for scripts. The optional
// columns follow those of header. Optional columns at the right end are left out if they are empty in all rows.
func PrintTable(out io.Writer, header string, rows [][]string, optional ...string) error {
	titles := append(strings.Fields(header), optional...)
	unused := 0
	for unused < len(optional) && isEmptyColumn(rows, len(titles)-unused-1) {
		unused++
	}
	isTerminal := IsTerminal(out)
	if isTerminal {
		rows = slices.Concat([][]string{titles}, rows)
	}
	var text strings.Builder
	for _, row := range rows {
		for i, cell := range row {
			row[i] = parse.Printable(cell)
		}
		text.WriteString(strings.Join(row[:len(row)-unused], "\t") + "\n")
	}
	table := text.String()
	if isTerminal {
		table = align(table)
	}
	_, err := io.WriteString(out, table)
	return err
}

func isEmptyColumn(rows [][]string, column int) bool {
	return !slices.ContainsFunc(rows, func(row []string) bool { return row[column] != "" })
}

// paddingAtEnd matches spaces that a narrow terminal would wrap into an empty line.
var paddingAtEnd = regexp.MustCompile(`(?m) +$`)

// align replaces the tabs of a table with the spaces that line its columns up.
func align(table string) string {
	const gap = 2
	var aligned strings.Builder
	columns := tabwriter.NewWriter(&aligned, 0, 0, gap, ' ', 0)
	// The last cell of a row gets a tab too, or a row that lacks its last cell would interrupt a column.
	_, _ = io.WriteString(columns, strings.ReplaceAll(table, "\n", "\t\n")) // A strings.Builder cannot fail.
	_ = columns.Flush()
	return paddingAtEnd.ReplaceAllString(aligned.String(), "")
}
