package clitests

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/server/command/internal/tree"
)

// These tests follow advice that is no whole command: an argument, a flag, or a field of a form.

// This test is not parallel, because a pasted command finds its server through PERMITD_URL.
func TestAnAdvisedSpellingDoesWhatWasMeant(t *testing.T) {
	const (
		meant      = `did you mean (.+)\?`
		written    = `write (\S+)`
		asIn       = `as in (\S+)`
		suchAs     = `such as "([^"]+)"`
		writeFlags = `write (--(?:rate|budget) .+)`
		consumeNew = "POST /v1/semaphores/new/consume"
		consume    = "POST /v1/semaphores/llm/consume"
		acquire    = "POST /v1/semaphores/gpu/acquire"
	)
	for _, c := range []struct {
		// The first group of advice replaces the _ in follow. Afterwards, the output of check has want.
		mistake, advice, follow, check, want string
	}{
		{"consume sms 500", `mean sms --cost BUDGET(=500)`, "consume sms --cost messages_", "get sms --json", `"messages":99500`},
		{"consume 500 sms", meant, "consume _", "get sms --json", `"messages":99500`},
		{"consume sms 5k", meant, "consume _", "get sms --json", `"messages":95000`},
		{"consume sms:500", meant, "consume _", "get sms --json", `"messages":99500`},
		{"consume sms messages=500", meant, "consume _", "get sms --json", `"messages":99500`},
		{"consume db,sms", meant, "consume _", "get sms --json", `"messages":99999`},
		{"consume llm 500", `mean llm --cost BUDGET(=500)`, "consume llm --cost tokens_", "get llm --json", `:99500`},
		{"consume 500", `mean NAME --cost BUDGET(=500)`, "consume llm --cost tokens_", "get llm --json", `:99500`},
		{"consume llm=12k", `write (--cost) BUDGET=`, "consume llm _ tokens=12k", "get llm --json", `"tokens":88000`},
		{"acquire new=5 --limit 2", `fewer, or raise (\S+)`, "acquire new=5 _ 5", "get new --json", `"in_use":5`},
		{"acquire gpu 3", meant, "acquire _", "get gpu --json", `"in_use":3`},
		{"acquire gpu=1 3", meant, "acquire _", "get gpu --json", `"in_use":3`},
		{"acquire db=2,gpu=3", meant, "acquire _", "get gpu --json", `"in_use":3`},
		{"acquire gpu=2 gpu=3 absent", written, "acquire _", "get gpu --json", `"in_use":5`},
		{"edit llm --share-quota 5/day", `such as (\S+)`, "edit llm --share-quota _", "get llm --json", `"per":"day"`},
		{
			"edit llm --share-quota acme:daily=5", `after "acme:", .* such as (\S+)`, "edit llm --share-quota acme:_",
			"get llm --json", `"per":"day"`,
		},
		{"consume new --rate 1,000/h", suchAs, "consume new --rate _", "get new --json", `"rate":"1000/1h"`},
		{"create new --rate 1,000,000/h", suchAs, "create new --rate _", "get new --json", `"rate":"1000000/1h"`},
		{"create new --budget t=0,5/s", suchAs, "create new --budget t=_", "get new --json", `"rate":"1/2s"`},
		{"acquire new --rate 10", suchAs, "acquire new --rate _", "get new --json", `"rate":"10/1s"`},
		{"consume new --rate 10/h;burst=2", `as in (\S+);`, "consume new --rate _", "get new --json", `"burst":2`},
		{"consume new --rate 10/h,2", `as in (\S+);`, "consume new --rate _", "get new --json", `"burst":2`},
		{"create new --rate 10/h;burst=2", asIn, "create new --rate _", "get new --json", `"burst":2`},
		{"create new 5/s;100/m", writeFlags, "create new _", "get new --json", `"requests2":{"rate":"100/1m"`},
		{"consume new 5/s;100/m,burst=7", writeFlags, "consume new _", "get new --json", `"100/1m","burst":7`},
		{"consume new --rate 5/s;9/m --burst 3", writeFlags, "consume new _", "get new --json", `{"rate":"9/1m"`},
		{"consume new --rate 5/s,9/m", `as in (\S+);`, "consume new --rate _", "get new --json", `{"rate":"9/1m"`},
		{"create new --rate 5/s,100/m,burst=7", writeFlags, "create new _", "get new --json", `"100/1m","burst":7`},
		{
			"create new --budget t=5/s --budget t=9/m", written, "create new --budget t=5/s --budget _", "get new --json",
			`{"rate":"9/1m","counts":"t"}`,
		},
		{"consume new --burst 3 --rate 7/h", writeFlags, "consume new _", "get new --json", `"rate":"7/1h","burst":3`},
		{"create new --budget t=7/h --burst=3", writeFlags, "create new _", "get new --json", `"t":{"rate":"7/1h","burst":3`},
		{"consume new --rate 100 --per 1h", writeFlags, "consume new _", "get new --json", `"rate":"100/1h"}`},
		{"consume new --rate 100 --per month", writeFlags, "consume new _", "get new --json", `"rate":"100/720h"}`},
		{"consume new --window=90 --limit 7", writeFlags, "consume new _", "get new --json", `"rate":"7/1m30s"}`},
		{"consume new --rate 1,500 --period day", writeFlags, "consume new _", "get new --json", `"rate":"1500/24h"}`},
		{"create new --rate 9 --per m --burst 4", writeFlags, "create new _", "get new --json", `"9/1m","burst":4`},
		{"create new --rate 9/s,burst=4 --per 2h", writeFlags, "create new _", "get new --json", `"9/2h","burst":4`},
		{"create new --budget t=2k --per 1h", writeFlags, "create new _", "get new --json", `"t":{"rate":"2000/1h"}`},
		{"consume new --rate 70/m;burst=5", `as in (\S+);`, "consume new --rate _", "get new --json", `"70/1m","burst":5`},
		{"consume new --rate 70/2h,15", `as in (\S+);`, "consume new --rate _", "get new --json", `"70/2h","burst":15`},
		{"create new --rate 70/m;burst:5", asIn, "create new --rate _", "get new --json", `"70/1m","burst":5`},
		{
			"policy bind db builtin:size --config 'rows 1' --timeout 100", suchAs,
			"policy bind db builtin:size --config 'rows 1' --timeout _", "get db --json", `"timeout":"100ms"`,
		},
		{"create new 2/s", writeFlags, "create new _", "get new --json", `"rate":"2/1s"`},
		{"consume new 2/s", writeFlags, "consume new _", "get new --json", `"rate":"2/1s"`},
		{"acquire new=2/s", writeFlags, "acquire new _", "get new --json", `"rate":"2/1s"`},
		{"acquire new --limit 2/s", writeFlags, "acquire new _", "get new --json", `"rate":"2/1s"`},
		{consumeNew + " rate=10/h&burst=2", asIn, consumeNew + " rate=_", "get new --json", `"burst":2`},
		{consumeNew + ` {"rate":["10/s","99/day"]}`, suchAs, consumeNew + ` {"rate":"_"}`, "get new --json", `"99/24h"`},
		{consumeNew + ` {"rate":10}`, suchAs, consumeNew + ` {"rate":"_"}`, "get new --json", `"rate":"10/1s"`},
		{"PATCH /v1/semaphores/gpu limit=2/s", `with (\S+) sets`, "PATCH /v1/semaphores/gpu _", "get gpu --json", `"rate"`},
		{"PUT /v1/templates/n* rate=2/s", `with (\S+) sets`, "PUT /v1/templates/n* _", "get new --json", `"rate"`},
		{
			`PUT /v1/semaphores/new {"budgets":{"t":{"rate":"10/h,burst=2"}}}`, asIn,
			`PUT /v1/semaphores/new {"budgets":{"t":_}}`, "get new --json", `"burst":2`,
		},
		{consume + " cost=5", asIn, consume + " _", "get llm --json", `"tokens":88000`},
		{consume + "?cost=5", asIn, consume + "?_", "get llm --json", `"tokens":88000`},
		{consume + " cost[tokens]=5", asIn, consume + " _", "get llm --json", `"tokens":88000`},
		{consume + " cost.tokens=1.5", `budget, not \{"(\w+)`, consume + " cost._=12000", "get llm --json", `"tokens":88000`},
		{consume + ` {"cost":5}`, `such as (\S+),`, consume + ` {"cost":_}`, "get llm --json", `"tokens":88000`},
		{"POST /v1/semaphores/llm/acquire attributes=acme", asIn, "POST /v1/semaphores/llm/acquire _", "get llm", "acme"},
		{acquire + " attributes.tenant=acme", asIn, acquire + " _", "get gpu --json", `"in_use":1`},
		{"PATCH /v1/semaphores/llm share_overrides=3", asIn, "PATCH /v1/semaphores/llm _", "get llm --json", `"acme":3`},
		{
			"PATCH /v1/semaphores/gpu budgets.requests.rate=1/s", `a JSON body, (\S+)\{…`,
			`PATCH /v1/semaphores/gpu _{"requests":{"rate":"1/s"}}}`, "get gpu --json", `"rate":"1/`,
		},
		{"POST /v1/acquire permits=2", `JSON: (\S+)`, "POST /v1/acquire _", "get gpu --json", `"in_use":2`},
		{
			`PUT /v1/semaphores/new {"slots":[]}`, `list it in (\w+)`, `PUT /v1/semaphores/new {"slots":["a"],"_":["a"]}`,
			"get new --json", `"available":0`,
		},
		{"GET /v1/semaphores/new", `PUT \S+ with (\S+)`, "PUT /v1/semaphores/new _", "get new --json", `"limit":3`},
	} {
		t.Run(c.mistake, func(t *testing.T) {
			t.Setenv("PERMITD_URL", serveInMemory(t))
			mustEnter(t, "create gpu 8", "create db 4", "create licence 1", "create sms --budget messages=100k/300d",
				"create llm --share-by tenant --rate 9/300d --budget tokens=100k/300d")
			message, _ := enter(t, c.mistake)
			advised := regexp.MustCompile(c.advice).FindStringSubmatch(message)
			if advised == nil {
				t.Fatalf("got %q, want advice that matches %s", message, c.advice)
			}

			mustEnter(t, strings.Replace(c.follow, "_", advised[1], 1))

			got, _ := enter(t, c.check)
			expectContains(t, "after following "+message, strings.Join(strings.Fields(got), ""), c.want)
		})
	}
}

// A parser that takes quadratic time would need hours for this.
func TestARateWithAMillionCommasIsRefused(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"--rate=1/s", "--quota=daily=1/day"} {
		got := permitd(t, "", "create", "new", flag+strings.Repeat(",", 1_000_000))
		if !strings.Contains(got.stderr, "the options after a comma are") {
			t.Errorf("%s: got %.200q, want an error that lists the options", flag, got.stderr)
		}
	}
}

var (
	quotedCommand = regexp.MustCompile("`permitd [^`]*`")
	flagInText    = regexp.MustCompile(`(?:^|[^\w-])--([a-z][a-z-]+)`)
)

// looseFlags returns the flags of a message that are not a part of a command in backticks, without their dashes.
func looseFlags(message string) (flags []string) {
	for _, match := range flagInText.FindAllStringSubmatch(quotedCommand.ReplaceAllString(message, ""), -1) {
		flags = append(flags, match[1])
	}
	return flags
}

// This test is not parallel, because a pasted command finds its server through PERMITD_URL.
func TestAMessageNamesOnlyFlagsOfTheCommandThatPrintedIt(t *testing.T) {
	t.Setenv("PERMITD_URL", serveInMemory(t))
	mustEnter(t, createDB, bindSize, "policy bind db builtin:weights --config 'attribute tier' --add",
		"create api 4", "policy bind api builtin:size --config 'bytes 10'")
	for _, line := range []string{
		"acquire new --limit 1 --ttl 2h", "acquire new", "acquire db --stay 1m", "consume new", "consume db db",
		"edit db --policy builtin:hours", "policy bind db builtin:size --config 'bytes 5' --add",
		"policy bind api builtin:weights --config 'attribute tier'", "edit api --policy builtin:size",
		"create new", "create db 4", "delete db", "get new", "topup db requests 5",
	} {
		message, _ := enter(t, line)

		cmd, _, err := tree.New("test").Find(strings.Fields(line))
		for _, flag := range looseFlags(message) {
			if err != nil || cmd.Flag(flag) == nil {
				t.Errorf("%s: got %q, want no flag --%s, which this command lacks", line, message, flag)
			}
		}
	}
}

// The rules and the API answer every command, library and encoding, so they cannot know which flags their reader has.
func TestAnErrorOfTheAPINamesAFlagOnlyWithItsCommand(t *testing.T) {
	t.Parallel()
	folders := []string{
		"engine/semaphore/", "engine/internal/budget/", "engine/internal/definition/", "server/client/",
		"server/internal/api/", "server/internal/channel/", "server/internal/operator/", "server/internal/params/",
	}
	for file, messages := range readMessages(t, " --") {
		if !slices.ContainsFunc(folders, func(folder string) bool { return strings.HasPrefix(file, folder) }) {
			continue
		}
		for _, message := range messages {
			if flags := looseFlags(message); flags != nil && !strings.Contains(message, "the server's --") {
				t.Errorf("%s: got the flags %q in %q, want a field, or a command in backticks", file, flags, message)
			}
		}
	}
}
