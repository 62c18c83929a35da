//go:build mutate

package redisnode_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/internal/mutation"
)

// This file checks that the tests notice a fault in any condition of the Lua scripts. A mutant is a script with one
// such fault. In the names below, a "run" is one incarnation of the Redis server. A node is "intact" if it
// has lost no data, and is "out" otherwise.

// condition is a piece of text in a script. mutants maps the name of each mutant to what replaces that text. Each
// condition is removed once and weakened at least once, except that some guards against nil are only removed.
type condition struct {
	script, name, text string
	mutants            map[string]string
}

// voteMutants are for the check with which four scripts begin. A vote is "term run server_id".
var voteMutants = map[string]string{
	"removed":               "false",
	"passes without a vote": "promised and promised ~= ARGV[1]",
	"ignores the term":      "string.match(promised or '', ' .*') ~= string.match(ARGV[1], ' .*')",
	"ignores the run":       "string.gsub(promised or '', ' %S+', '', 1) ~= string.gsub(ARGV[1], ' %S+', '', 1)",
	"ignores the server":    "string.match(promised or '', '^%d+ %S+') ~= string.match(ARGV[1], '^%d+ %S+')",
}

// sizeMutants are for the test that a hash has as many fields as it should.
func sizeMutants(key string) map[string]string {
	return map[string]string{
		"removed":          "true",
		"allows too few":   "(tonumber(fields) or -1) >= redis.call('HLEN', " + key + ")",
		"allows too many":  "(tonumber(fields) or math.huge) <= redis.call('HLEN', " + key + ")",
		"is never correct": "false",
	}
}

// durableMutants are for the rule that a restart loses nothing only if the node was durable before it, and still is.
var durableMutants = map[string]string{
	"removed":                   "false",
	"ignores what the node was": "durable == '1'",
	"ignores what the node is":  "was_durable == '1'",
}

var conditions = []condition{
	{"promise.lua", "size", "tonumber(fields) == redis.call('HLEN', state)", sizeMutants("state")},
	{"promise.lua", "durability", "was_durable == '1' and durable == '1'", durableMutants},
	{"promise.lua", "same run", "its_run == run", map[string]string{
		"removed":                  "true",
		"compares only the run_id": "string.match(its_run or '', '^[^:]*') == string.match(run, '^[^:]*')",
	}},
	{"promise.lua", "cluster", "its_cluster and its_cluster ~= cluster and its_cluster ~= formerly", map[string]string{
		"removed":                    "false",
		"only if the node is intact": "remembers and its_cluster ~= cluster and its_cluster ~= formerly",
		"only if the node is out":    "not remembers and its_cluster and its_cluster ~= cluster and its_cluster ~= formerly",
		"refuses an unused node":     "its_cluster ~= cluster and its_cluster ~= formerly",
		"ignores the name":           "its_cluster and its_cluster ~= formerly",
		"ignores the former name":    "its_cluster and its_cluster ~= cluster",
	}},
	{"promise.lua", "larger term", "tonumber(term) <= tonumber(its_term or 0)", map[string]string{
		"removed":                    "false",
		"allows the same term":       "tonumber(term) < tonumber(its_term or 0)",
		"allows a smaller term":      "term == its_term",
		"compares texts":             "term <= (its_term or '0')",
		"only if the node is intact": "remembers and tonumber(term) <= tonumber(its_term or 0)",
		"only if the node is out":    "not remembers and tonumber(term) <= tonumber(its_term or 0)",
	}},
	// A poll calls promise.lua without a term. The same guard "term and" before the condition "cluster" has no mutant,
	// because Record ignores the outcome of a poll.
	{"promise.lua", "a poll has no term", "term and tonumber(term)", map[string]string{"removed": "tonumber(term)"}},
	{"promise.lua", "a poll does not vote", "elseif term then", map[string]string{
		"removed":                    "else",
		"only if the node is intact": "elseif term or not remembers then",
		"only if the node is out":    "elseif term or remembers then",
	}},
	{"promise.lua", "a node stays out", "remembers and fields or 0", map[string]string{
		"removed":              "fields or 0",
		"puts a node out":      "0",
		"only in the same run": "its_run == run and fields or 0",
	}},

	{"read.lua", "vote", "promised ~= ARGV[1]", voteMutants},
	{"read.lua", "size", "tonumber(fields) == redis.call('HLEN', KEYS[1])", sizeMutants("KEYS[1]")},
	{"read.lua", "a check has no page", "cursor == ''", map[string]string{
		"removed":                    "false",
		"only if the node is intact": "cursor == '' and remembers == 1",
	}},
	{"read.lua", "last page", "cursor == '0'", map[string]string{
		"removed":                "false",
		"only on the first page": "(cursor == '0' and ARGV[2] == '0')",
	}},
	{"read.lua", "entries of a page", "length >= 2 * ARGV[3]", map[string]string{
		"removed":  "false",
		"too many": "length >= 20 * ARGV[3]",
	}},
	{"read.lua", "bytes of a page", "bytes >= tonumber(ARGV[4])", map[string]string{
		"removed":  "false",
		"too many": "bytes >= 10 * ARGV[4]",
	}},
	{"read.lua", "omits only if asked", "ARGV[5] and i % 2 == 0 and #found[i] > tonumber(ARGV[5])", map[string]string{
		"removed":            "i % 2 == 0 and #found[i] > tonumber(ARGV[5])",
		"has a default size": "i % 2 == 0 and #found[i] > tonumber(ARGV[5] or 4)",
	}},
	{"read.lua", "omits no key", "i % 2 == 0", map[string]string{
		"removed":              "true",
		"keeps only the first": "i > 1",
	}},
	{"read.lua", "omits only large values", "#found[i] > tonumber(ARGV[5])", map[string]string{
		"removed":           "true",
		"omits at the size": "#found[i] >= tonumber(ARGV[5])",
	}},
	{"read.lua", "omits only from a full page", "bytes > tonumber(ARGV[4])", map[string]string{
		"removed":     "true",
		"omits early": "bytes > ARGV[4] / 2",
		"never omits": "false",
	}},

	{"write.lua", "vote", "promised ~= ARGV[1]", voteMutants},
	{"write.lua", "size", "tonumber(fields) ~= before", map[string]string{
		"removed":         "false",
		"allows too few":  "(tonumber(fields) or 0) < before",
		"allows too many": "(tonumber(fields) or 0) > before",
	}},
	{"write.lua", "previous batch", "string.sub(last, 1, #ARGV[2]) ~= ARGV[2]", map[string]string{
		"removed":                    "false",
		"ignores the term":           "string.match(last, ' %d+ ') ~= string.match(ARGV[2], ' %d+ ')",
		"ignores the number":         "string.match(last, '^%d+') ~= string.match(ARGV[2], '^%d+')",
		"takes batch 1 for batch 10": "string.sub(last, 1, #ARGV[2] - 1) ~= string.sub(ARGV[2], 1, -2)",
	}},
	{"write.lua", "more deletions", "i = 4, first - 1,", map[string]string{
		"removed":          "i = 4, 3,",
		"stops after 4000": "i = 4, math.min(4, first - 1),",
	}},
	{"write.lua", "more entries", "i = first, #ARGV,", map[string]string{
		"removed":          "i = first, 0,",
		"stops after 4000": "i = first, first,",
	}},
	{"write.lua", "new size", "after ~= before", map[string]string{
		"removed":           "false",
		"only if it grew":   "after > before",
		"only if it shrank": "after < before",
	}},

	{"put.lua", "vote", "promised ~= ARGV[1]", voteMutants},
	{"put.lua", "order", "(parts or '0') ~= ARGV[2]", map[string]string{
		"removed":                "false",
		"allows any first part":  "parts and parts ~= ARGV[2]",
		"allows a gap":           "tonumber(parts or 0) > tonumber(ARGV[2])",
		"allows an earlier part": "tonumber(parts or 0) < tonumber(ARGV[2])",
	}},
	{"put.lua", "more entries", "i = 3, #ARGV,", map[string]string{
		"removed":          "i = 3, 0,",
		"stops after 4000": "i = 3, math.min(3, #ARGV),",
	}},

	{"end.lua", "vote", "promised ~= ARGV[1]", voteMutants},
	{"end.lua", "parts", "parts ~= ARGV[2]", map[string]string{
		"removed":         "false",
		"allows too few":  "tonumber(parts or 0) > tonumber(ARGV[2])",
		"allows too many": "tonumber(parts or 0) < tonumber(ARGV[2])",
	}},
	{"end.lua", "size", "tonumber(fields) ~= redis.call('HLEN', reload)", map[string]string{
		"removed":         "false",
		"allows too few":  "(tonumber(fields) or -1) < redis.call('HLEN', reload)",
		"allows too many": "(tonumber(fields) or 1) > redis.call('HLEN', reload)",
	}},

	{"report.lua", "size", "tonumber(fields) == redis.call('HLEN', state)", sizeMutants("state")},
	{"report.lua", "durability", "was_durable == '1' and durable == '1'", durableMutants},
	{"report.lua", "same process", "(same_process or", map[string]string{
		"removed":                "(true or",
		"compares the whole run": "(string.match(promised or '', '^%d+ (%S+)') == run or",
	}},
	{"report.lua", "larger number", "tonumber(old) > tonumber(new)", map[string]string{
		"removed":        "false",
		"keeps the old":  "true",
		"compares texts": "old > new",
	}},
	{"report.lua", "first number", "old and tonumber", map[string]string{"removed": "tonumber"}},
	{"report.lua", "given up", "given_up ~= ''", map[string]string{
		"removed":         "true",
		"keeps the first": "given_up ~= '' and not redis.call('HGET', state, '.given-up')",
	}},
	{"report.lua", "first witness", "not ids or", map[string]string{
		"removed":               "",
		"only without a report": "not ids and not report or",
	}},
	{"report.lua", "newer vote", "tonumber(witness_term) > tonumber(its_witness_term)", map[string]string{
		"removed":         "false",
		"also the same":   "tonumber(witness_term) >= tonumber(its_witness_term)",
		"also an earlier": "witness_term ~= its_witness_term",
		"compares texts":  "witness_term > its_witness_term",
	}},
	{"report.lua", "same vote", "witness_term == its_witness_term", map[string]string{
		"removed":        "true",
		"compares texts": "witness_term >= its_witness_term",
	}},
	{"report.lua", "new witness", "not string.find(ids .. ' ', ' ' .. id .. ' ', 1, true)", map[string]string{
		"removed":                "true",
		"takes a part for an ID": "not string.find(ids, id, 1, true)",
	}},

	{"foreign.lua", "no hash", "type(length) ~= 'number'", map[string]string{"removed": "false"}},
	{"foreign.lua", "record", "if value then", map[string]string{
		"removed":       "if false then",
		"only the vote": "if record[1] then",
	}},
	{"foreign.lua", "content", "length > 0", map[string]string{"removed": "true", "needs two fields": "length > 1"}},
	{"foreign.lua", "checksum", "'^%d+ %d+ %x+$'", map[string]string{"removed": "'never'", "any value": "'.'"}},
	{"foreign.lua", "leader", "'^%+?%d+ %S+ %S+ %S*$'", map[string]string{"removed": "'never'", "any value": "'.'"}},
	{"foreign.lua", "keys", "ipairs(KEYS)", map[string]string{"only the state": "ipairs({KEYS[1]})"}},

	{"rights.lua", "missing right", "not (exists and allowed)", map[string]string{
		"removed":          "false",
		"skips the last":   "call[1] ~= 'time' and not (exists and allowed)",
		"only if denied":   "not allowed",
		"only if disabled": "not exists",
	}},
}

// scriptTests are in the order in which they are tried: the quickest first.
var scriptTests = []mutation.Suite{
	{Dir: ".", Run: "TheReadScript|ForeignKey"},
	{Dir: ".", Run: "AreNodes/in_memory", Skip: "//(pages|large|256)"},
	{Dir: ".", Run: "AReloadDoesNotEnd|ADeclaration|AnotherRun|ANodeKeeps|AMissingRight|ADisabled|AReportOnAnOlder"},
	{Dir: ".", Run: "AreNodes/in_memory/(pages|large)"},
}

// TestMutants removes or weakens each condition of the scripts, and sees a test fail.
func TestMutants(t *testing.T) {
	// Each mutant swaps its script where conn.go loads it. MUTANT is true only for the active one, so that all
	// mutants can share one binary.
	const load = "return &script{"
	mutants := mutation.NewSet(t)
	for _, c := range conditions {
		script := mutation.Read(t, c.script)
		if n := strings.Count(script, c.text); n != 1 {
			t.Errorf("%s has %q %d times, want once: update the condition %q", c.script, c.text, n, c.name)
			continue
		}
		for _, name := range slices.Sorted(maps.Keys(c.mutants)) {
			mutated := strings.Replace(script, c.text, c.mutants[name], 1)
			mutants.Add(mutation.Mutant{
				Name:   fmt.Sprintf("%s: %s: %s", c.script, c.name, name),
				File:   "conn.go",
				Old:    load,
				New:    fmt.Sprintf("if MUTANT && name == %q { text = []byte(%q) }\n%s", c.script, mutated, load),
				Suites: scriptTests,
			})
		}
	}
	mutants.Run()
}
