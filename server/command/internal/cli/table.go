package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/permitd/permitd/server/internal/parse"
)

// shorteners has the columns that may be cut to fit a terminal. Others stay whole, since people copy names and ids.
var shorteners = map[string]func(text []rune, width int) string{
	"STATE": cutEnd, "REASON": cutEnd, "HOLDER": cutMiddle, "RATE": cutAmounts, "LEFT": cutAmounts, "COST": cutAmounts,
}

// PrintTable prints rows for people on a terminal, or else with tabs between and no header, for scripts.
func PrintTable(out io.Writer, header string, rows [][]string) error {
	return printTableWithin(out, strings.Fields(header), rows, 0 /* widthMax */)
}

// PrintWideTable is PrintTable with optional columns after the columns of header. Optional columns at the right end are
// left out if they are empty in all rows. On a terminal, it shortens free text if that keeps the rows from wrapping.
func PrintWideTable(out io.Writer, header string, rows [][]string, optional ...string) error {
	titles := append(strings.Fields(header), optional...)
	required := len(titles) - len(optional)
	count := len(titles)
	for count > required && isEmptyColumn(rows, count-1) {
		count--
	}
	for i := range rows {
		rows[i] = rows[i][:count]
	}
	return printTableWithin(out, titles[:count], rows, terminalWidth(out))
}

func isEmptyColumn(rows [][]string, column int) bool {
	return !slices.ContainsFunc(rows, func(row []string) bool { return row[column] != "" })
}

// printTableWithin prints a table. On a terminal, it tries to keep rows within widthMax characters, unless that is 0.
func printTableWithin(out io.Writer, titles []string, rows [][]string, widthMax int) error {
	for _, row := range rows {
		for i, cell := range row {
			row[i] = parse.Printable(cell)
		}
	}
	var text strings.Builder
	format := func(row []string) string { return strings.Join(row, "\t") }
	if IsTerminal(out) {
		format = layOut(titles, rows, widthMax).format
		text.WriteString(format(titles) + "\n")
	}
	for _, row := range rows {
		text.WriteString(format(row) + "\n")
	}
	_, err := io.WriteString(out, text.String())
	return err
}

// tableLayout is how a table appears on a terminal.
type tableLayout struct {
	titles []string
	// widths has the width of each column, or 0 for one that is left out.
	widths []int
	gap    int
}

// layOut fits a table into widthMax characters. It narrows the gaps and drops empty columns, and then shortens the
// widest free text. If the rows would wrap even so, because names and ids are never cut, it returns the full layout:
// shortening would then hide text for no gain.
func layOut(titles []string, rows [][]string, widthMax int) tableLayout {
	whole := tableLayout{titles: titles, widths: make([]int, len(titles)), gap: 2}
	for _, row := range append([][]string{titles}, rows...) {
		for i, cell := range row {
			whole.widths[i] = max(whole.widths[i], utf8.RuneCountInString(cell))
		}
	}
	if widthMax == 0 || len(rows) == 0 || whole.width() <= widthMax {
		return whole
	}
	tight := tableLayout{titles: titles, widths: slices.Clone(whole.widths), gap: 1}
	for cellWidthMax := widthMax; cellWidthMax > 0; cellWidthMax-- {
		for i, title := range titles {
			if isEmptyColumn(rows, i) {
				tight.widths[i] = 0
			} else if shorteners[title] != nil {
				tight.widths[i] = min(tight.widths[i], max(cellWidthMax, len(title)))
			}
		}
		if tight.width() <= widthMax {
			return tight
		}
	}
	return whole
}

func (l tableLayout) width() (sum int) {
	for _, width := range l.widths {
		if width > 0 {
			sum += width + l.gap
		}
	}
	return sum - l.gap
}

// format returns a row without padding at its end, which a narrow terminal would wrap into an empty line.
func (l tableLayout) format(row []string) string {
	var line strings.Builder
	for i, cell := range row {
		width := l.widths[i]
		if width == 0 {
			continue
		}
		if text := []rune(cell); len(text) > width {
			cell = shorteners[l.titles[i]](text, width)
		}
		fmt.Fprintf(&line, "%-*s", width+l.gap, cell)
	}
	return strings.TrimRight(line.String(), " ")
}

func cutEnd(text []rune, width int) string { return string(text[:width-1]) + "…" }

// cutMiddle keeps the end too, which tells ci@worker-17 from ci@worker-18.
func cutMiddle(text []rune, width int) string {
	tail := width / 2
	return cutEnd(text, width-tail) + string(text[len(text)-tail:])
}

// cutAmounts turns requests=500,tokens=9000 into req…=500,… and never shows a part of a number.
func cutAmounts(text []rune, width int) string {
	first, _, more := strings.Cut(string(text), ",")
	if more {
		first += ",…"
	}
	name, _, _ := strings.Cut(first, "=")
	amount := first[len(name):]
	room := width - utf8.RuneCountInString(amount)
	switch {
	case room < 1:
		return "…"
	case room < utf8.RuneCountInString(name):
		return cutEnd(text, room) + amount
	}
	return first
}
