package limiter

// This file computes with costs, which are amounts by the name of the cost. That need not be the name of a budget.

import (
	"cmp"
	"maps"

	"github.com/permitd/permitd/server/client"
)

const (
	// requests names the cost that a rate counts.
	requests = "requests"
	// tokens names the cost that follows a lease's cost in requests, if the call names no other.
	tokens = "tokens"
	// costMax is the largest cost that a server accepts.
	costMax = 1 << 53
)

// costIn returns the cost with this name, which is 1 by default.
func costIn(costs map[string]int64, name string) int64 {
	if cost, named := costs[name]; named {
		return cost
	}
	return 1
}

// withCost returns costs with this amount of one cost. It does not change its argument.
func withCost(costs map[string]int64, name string, amount int64) map[string]int64 {
	all := map[string]int64{}
	maps.Copy(all, costs)
	all[name] = min(amount, costMax) // A caller's absurd cost must give 422, and not 500.
	return all
}

// costNameOf returns the name of the cost that a budget counts.
func costNameOf(budget string, b client.Balance) string { return cmp.Or(b.Counts, budget) }

// eachCounted returns the same amount for each cost that the budgets count.
func eachCounted(budgets map[string]client.Balance, amount int64) map[string]int64 {
	costs := map[string]int64{}
	for budget, b := range budgets {
		costs[costNameOf(budget, b)] = amount
	}
	return costs
}

// withDefaults returns costs, and 1 of each other cost that the budgets count.
func withDefaults(costs map[string]int64, budgets map[string]client.Balance) map[string]int64 {
	all := eachCounted(budgets, 1)
	maps.Copy(all, costs)
	return all
}

// onlyName returns the name of the only cost, requests if there is none, and "" if there are several.
func onlyName(costs map[string]int64) string {
	if len(costs) > 1 {
		return ""
	}
	for name := range costs {
		return name
	}
	return requests
}

func haveCommonName(a, b map[string]int64) bool {
	for name := range a {
		if _, common := b[name]; common {
			return true
		}
	}
	return false
}

func hasCost(costs map[string]int64, matches func(amount int64) bool) bool {
	for _, amount := range costs {
		if matches(amount) {
			return true
		}
	}
	return false
}

func isNegative(amount int64) bool { return amount < 0 }
func isPositive(amount int64) bool { return amount > 0 }
func isWeight(amount int64) bool   { return amount > 1 }
