package clitests

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// This file plays a reader in a hurry, who pastes every command of a message. It also finds what that has changed.

const urlReminder = "add the same --url"

var (
	// advisedCommand matches a command in backticks, after a colon at the end of a line, or before the word "fills".
	advisedCommand = regexp.MustCompile("(?m)`permitd ([^`]+)`|: +permitd (.+)$|; permitd ([^;]+) fills")
	// advisedRequest matches an HTTP request with its body.
	advisedRequest = regexp.MustCompile(`([A-Z]+ /v1/\S+) with (\{"budgets\S+\})`)
	// bareCommand matches a command that has no arguments to paste, such as "move" or "template put".
	bareCommand = regexp.MustCompile(`^(template )?(serve|move|restore|put|edit|resize|resume|refill)$`)

	placeholders = strings.NewReplacer("{name}", "db", "NAME POLICY", "db trial", "NAME", "db")
	shellWord    = regexp.MustCompile(`'[^']*'|\S+`)
)

// advisedLines returns the commands and requests of a message. It fills in the placeholders, confirms a deletion, and
// adds the URL of staging if the message says so. Commands without arguments cannot be pasted, and are returned apart.
func advisedLines(message string) (lines, bare []string) {
	message = placeholders.Replace(message)
	for _, match := range advisedCommand.FindAllStringSubmatch(message, -1) {
		line := strings.Join(match[1:], "") // Only one of the groups matches.
		if bareCommand.MatchString(line) {
			bare = append(bare, line)
			continue
		}
		if strings.HasPrefix(line, "delete ") {
			line += " --yes"
		}
		if strings.Contains(message, urlReminder) {
			line += " --url $STAGING"
		}
		lines = append(lines, line)
	}
	for _, match := range advisedRequest.FindAllStringSubmatch(message, -1) {
		lines = append(lines, match[1]+" "+match[2])
	}
	return lines, bare
}

// enter runs a command, or sends a request of the form "METHOD PATH [BODY]". It returns all that is printed.
func enter(t *testing.T, line string) (printed string, succeeded bool) {
	t.Helper()
	if method, rest, _ := strings.Cut(line, " "); strings.HasPrefix(rest, "/v1/") {
		path, body, _ := strings.Cut(rest, " ")
		request, err := http.NewRequest(method, os.Getenv("PERMITD_URL")+path, strings.NewReader(body))
		testenv.NoError(t, err)
		request.Header.Set("Accept", "text/plain")
		response, err := testenv.HTTP.Do(request)
		testenv.NoError(t, err)
		defer func() { _ = response.Body.Close() }()
		text, err := io.ReadAll(response.Body)
		testenv.NoError(t, err)
		return string(text), response.StatusCode < http.StatusBadRequest
	}
	var args []string
	for _, word := range shellWord.FindAllString(line, -1) {
		args = append(args, os.ExpandEnv(strings.Trim(word, "'")))
	}
	r := permitd(t, "", args...)
	return r.out + r.stderr, r.code == 0
}

func mustEnter(t *testing.T, lines ...string) {
	t.Helper()
	for _, line := range lines {
		if printed, succeeded := enter(t, line); !succeeded {
			t.Fatalf("%s: got %q, want success", line, printed)
		}
	}
}

// serverState has the fields and balances of each semaphore and template, such as ["db"]["limit"],
// ["db"]["balance of acme"] and ["template d/*"]["policy"].
type serverState map[string]map[string]any

// readState returns the state of the server at PERMITD_URL.
func readState(t *testing.T) serverState {
	t.Helper()
	type entry struct {
		Name, Pattern string
		Definition    map[string]any
		Status        struct {
			Balances any
			Shares   []struct{ Name, Balances any }
		}
	}
	var semaphores, templates []entry
	testenv.NoError(t, json.Unmarshal([]byte(mustRun(t, "ls", "--json")), &semaphores))
	testenv.NoError(t, json.Unmarshal([]byte(mustRun(t, "template", "ls", "--json")), &templates))
	state := serverState{}
	for _, template := range templates {
		state["template "+template.Pattern] = template.Definition
	}
	for _, s := range semaphores {
		testenv.NoError(t, json.Unmarshal([]byte(mustRun(t, "get", s.Name, "--json")), &s))
		state[s.Name] = s.Definition
		state[s.Name]["balance"] = s.Status.Balances
		for _, tenant := range s.Status.Shares {
			state[s.Name][fmt.Sprint("balance of ", tenant.Name)] = tenant.Balances
		}
	}
	return state
}

// changedKeys lists what was created or deleted, such as "job", and the fields that differ, such as "db limit".
func changedKeys(before, after serverState) string {
	var changed []string
	for _, name := range keysOfBoth(before, after) {
		if before[name] == nil || after[name] == nil {
			changed = append(changed, name)
			continue
		}
		for _, field := range keysOfBoth(before[name], after[name]) {
			if fmt.Sprint(before[name][field]) != fmt.Sprint(after[name][field]) {
				changed = append(changed, name+" "+field)
			}
		}
	}
	return strings.Join(changed, ", ")
}

func keysOfBoth[V any](a, b map[string]V) []string {
	both := maps.Clone(a)
	maps.Copy(both, b)
	return slices.Sorted(maps.Keys(both))
}
