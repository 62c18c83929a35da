package parse

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A list of rates is a text such as "10/s;1000/day,burst=50". Each item may have options, and has a period of its own.

// RateItems returns the items of a list of rates, in their order and unchecked. A text such as "10/h;burst=2" is one
// item, because the error for that whole text names the real mistake.
func RateItems(text string) []string {
	items := strings.Split(text, ";")
	for i := range items {
		items[i] = strings.TrimSpace(items[i])
	}
	if strings.Count(text, "/") < 2 && !slices.Contains(items, "") {
		return []string{text}
	}
	return items
}

// PeriodOf returns the period of one rate, which may have options. It returns 0 for an invalid rate.
func PeriodOf(item string) time.Duration {
	rate, _, _ := CutOption(item)
	_, per, _ := Rate(rate)
	return per
}

// IsRateList reports whether a text is a rate or a list of rates. It does not check their options.
func IsRateList(text string) bool {
	return !slices.ContainsFunc(RateItems(text), func(item string) bool { return PeriodOf(item) == 0 })
}

// SortedRates returns the items of a list from the shortest period on. It refuses an empty item and two rates of one
// period. The caller must still read each item.
func SortedRates(text string) ([]string, error) {
	items := RateItems(text)
	if slices.Contains(items, "") {
		return nil, fmt.Errorf("has an empty item; write a list as in '10/s;1000/day'; got %.64q", text)
	}
	slices.SortStableFunc(items, func(a, b string) int { return cmp.Compare(PeriodOf(a), PeriodOf(b)) })
	for i := 1; i < len(items); i++ {
		if per := PeriodOf(items[i]); per > 0 && per == PeriodOf(items[i-1]) {
			return nil, fmt.Errorf("has two rates for the period %s; keep the lower one", FormatDuration(per))
		}
	}
	return items, nil
}

// MergeRates returns one list with the rates of both lists. A rate of later replaces that of earlier with the same
// period. An empty later replaces all rates. Invalid items stay, so that whoever reads the list refuses it.
func MergeRates(earlier, later string) string {
	if earlier == "" || later == "" {
		return later
	}
	kept := slices.DeleteFunc(RateItems(earlier), func(item string) bool {
		per := PeriodOf(item)
		return per > 0 && slices.ContainsFunc(RateItems(later), func(other string) bool { return PeriodOf(other) == per })
	})
	return strings.Join(append(kept, later), ";")
}

// ListedNames returns the names of the budgets for a list of count rates: first, and then first with 2, 3 and so on
// appended. It skips the names for which isTaken holds.
func ListedNames(first string, count int, isTaken func(name string) bool) (names []string) {
	for i := 1; len(names) < count; i++ {
		name := first
		if i > 1 {
			name += strconv.Itoa(i)
		}
		if !isTaken(name) {
			names = append(names, name)
		}
	}
	return names
}

// SeveralRates returns the list that a text such as "5/s,100/m" means. It returns "" unless the text has several rates.
func SeveralRates(text string) (list string) {
	if strings.Count(text, "/") < 2 { // This spares the usual request the regular expression.
		return ""
	}
	rates := rateInList.FindAllString(text[:min(len(text), valueMax)], -1)
	if len(rates) < 2 {
		return ""
	}
	return strings.ReplaceAll(strings.Join(rates, ";"), " ", "")
}
