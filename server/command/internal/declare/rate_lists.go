package declare

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/parse"
)

// In a file, a budget's rate may be a list, as for --rate. {requests: {rate: "10/s;1000/day"}} stands for the budgets
// requests and requests2, which count the same cost. The server only sees those.

// expandRateLists replaces each budget that has a list with one budget for each rate.
func (f *File) expandRateLists(problems *Problems) {
	expand := func(budgets map[string]client.Budget, path ...string) {
		for _, name := range slices.Sorted(maps.Keys(budgets)) {
			if err := expandRateList(budgets, name); err != nil {
				problems.add(err, append(path, name, "rate")...)
			}
		}
	}
	expandSection := func(section string, definitions map[string]client.Definition) {
		for _, name := range slices.Sorted(maps.Keys(definitions)) {
			lists := definitions[name].Lists()
			expand(lists.Budgets, section, name, "budgets")
			for _, tenant := range slices.Sorted(maps.Keys(lists.ShareBudgets)) {
				expand(lists.ShareBudgets[tenant], section, name, "share_budgets", tenant)
			}
		}
	}
	expandSection(sectionSemaphores, f.Semaphores)
	expandSection(sectionTemplates, f.Templates)
}

// expandRateList expands the budget name, unless it has only one rate.
func expandRateList(budgets map[string]client.Budget, name string) error {
	listed := budgets[name]
	if len(parse.RateItems(listed.Rate)) < 2 {
		return nil
	}
	items, err := parse.SortedRates(listed.Rate)
	if err != nil {
		return invalid("the rate of %s %w", name, err)
	}
	if listed.Burst != 0 {
		return invalid("in the list of %s, a burst follows its rate, as in 10/s;1000/day,burst=50", name)
	}
	names := parse.ListedNames(name, len(items), func(other string) bool {
		_, exists := budgets[other]
		return exists && other != name
	})
	for i, item := range items {
		b := listed
		rate, option, hasOption := parse.CutOption(item)
		b.Rate = rate
		if hasOption {
			burst, isBurst := strings.CutPrefix(strings.TrimSpace(option), "burst=")
			if b.Burst, err = parse.Amount(burst); err != nil || !isBurst {
				return invalid("a rate in the list of %s takes only a burst, as in 1000/day,burst=50; got %.64q", name, item)
			}
		}
		if i > 0 {
			b.Counts = cmp.Or(b.Counts, name)
		}
		budgets[names[i]] = b
	}
	return nil
}
