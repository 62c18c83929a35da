package clitests

import "testing"

// JSON keeps the amount an integer, because programs read it so.
func TestPeopleSeeARateWithAFractionAsTheyHaveTypedIt(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	run := func(line string) string { return mustRun(t, append(splitLine(line), "--url", url)...) }
	run("create mail --rate 1.5/s")
	run("template put job-* --rate 1.5/s")
	run("create db 3")
	run("consume db --rate 1.5/s")

	for line, want := range map[string]string{
		"get mail":           "requests=1.5/1s",
		"get db":             "named_rate   1.5/1s",
		"template get job-*": "requests=1.5/1s",
		"ls":                 "requests=1.5/1s",
		"get mail --json":    "1/666.666667ms",
	} {
		expectContains(t, line, run(line), want)
	}
}
