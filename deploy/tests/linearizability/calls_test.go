package linearizability

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/permitd/permitd/engine/testenv"
)

// This file chooses calls, and sends them over REST.

// A mix is what a round chooses its calls from. Few targets and verbs make the calls collide often.
type mix struct {
	callsPerCaller int
	targets        []target
	verbs          []verb
}

var mixes = []mix{
	{25, []target{plain}, []verb{put, raise, raise, raise, disableSlot, enableSlot, pause, resume, read}},
	{25, []target{template, nameA}, []verb{put, raise, raise, pause, resume, remove, read}},
	{25, []target{nameA}, []verb{put, pause, resume, remove, topUp, resize}},
	{15, []target{template, nameA, policy}, []verb{put, bind, unbind, raise, remove, remove, read}},
	{
		25,
		[]target{plain, nameA, nameB, template, policy},
		[]verb{read, put, remove, resize, raise, disableSlot, enableSlot, pause, resume, bind, unbind, topUp},
	},
}

// bindOrDelete has binds race with deletions of the policy. In a long round, it is mostly bound or gone.
var bindOrDelete = mix{1, []target{plain, template, policy, policy}, []verb{bind, bind, remove}}

// mixOf returns the mix of a round. Two of three rounds are bindOrDelete, which are short.
func mixOf(round int) mix {
	if round%3 > 0 {
		return bindOrDelete
	}
	return mixes[round/3%len(mixes)]
}

// randomCall returns a call whose verb fits its target.
func (m mix) randomCall(rng *rand.Rand) call {
	c := call{target: m.targets[rng.IntN(len(m.targets))], verb: m.verbs[rng.IntN(len(m.verbs))]}
	switch {
	case c.target == policy && c.verb != put && c.verb != remove, c.target == template && c.verb == topUp:
		c.verb = read
	case c.target == policy:
	case c.verb == put:
		c.n = 10 * (1 + rng.IntN(3))
		c.withPolicy = m.targets[len(m.targets)-1] == policy && rng.IntN(3) == 0
	case c.verb == resize:
		c.n = 10 * (1 + rng.IntN(3))
	case c.verb == raise, c.verb == topUp:
		c.n = 1
	case c.verb == disableSlot, c.verb == enableSlot:
		c.n = rng.IntN(slotCount)
	}
	return c
}

// namespace is the beginning of all names of one round.
type namespace string

func (n namespace) path(t target) string {
	name := string(n) + []string{"-db", "/t/a", "/t/b", "/t/*", "-policy"}[t]
	return []string{"/v1/semaphores/", "/v1/semaphores/", "/v1/semaphores/", "/v1/templates/", "/v1/policies/"}[t] +
		url.PathEscape(name)
}

func (n namespace) widerPath() string { return "/v1/templates/" + url.PathEscape(string(n)+"/*") }

// definition returns the body of a PUT, which has a quota to top up. binding is JSON.
func definition(limit int, binding string) string {
	const budgets = `{"tokens":{"quota":1000,"per":"month"}}`
	return fmt.Sprintf(`{"limit":%d,"policy":%s,"budgets":%s}`, limit, binding, budgets)
}

// request is a call as HTTP.
type request struct{ method, path, body string }

// request returns the request for a call. module is what an upload sends.
func (n namespace) request(c call, module string) request {
	path := n.path(c.target)
	binding := "null"
	if c.verb == bind || c.withPolicy {
		binding = fmt.Sprintf(`{"name":"%s-policy"}`, n)
	}
	switch {
	case c.verb == read:
		return request{http.MethodGet, path, ""}
	case c.verb == remove:
		return request{http.MethodDelete, path, ""}
	case c.target == policy:
		return request{http.MethodPut, path, module}
	case c.verb == put:
		return request{http.MethodPut, path, definition(c.n, binding)}
	case c.verb == topUp:
		return request{http.MethodPost, path + "/topup", fmt.Sprintf(`{"budget":"tokens","amount":%d}`, c.n)}
	}
	return request{http.MethodPatch, path, map[verb]string{
		resize:      fmt.Sprintf(`{"limit":%d}`, c.n),
		raise:       fmt.Sprintf(`{"limit":"+%d"}`, c.n),
		disableSlot: fmt.Sprintf(`{"disabled_slots":["+%d"]}`, c.n),
		enableSlot:  fmt.Sprintf(`{"disabled_slots":["-%d"]}`, c.n),
		pause:       `{"paused":true}`,
		resume:      `{"paused":false}`,
		bind:        `{"policy":` + binding + `}`,
		unbind:      `{"policy":null}`,
	}[c.verb]}
}

// send sends a request to the server at base with a user's token.
func (r request) send(base, token string) (status int, body []byte, err error) {
	req, err := http.NewRequest(r.method, base+r.path, strings.NewReader(r.body))
	if err != nil {
		return 0, nil, err
	}
	req.Header.Set("Authorization", "Bearer "+token)
	response, err := testenv.HTTP.Do(req)
	if err != nil {
		return 0, nil, err
	}
	body, err = io.ReadAll(response.Body)
	return response.StatusCode, body, errors.Join(err, response.Body.Close())
}

// answerOf reads the result of send. ok is false if the call has certainly had no effect, and shows nothing.
func answerOf(c call, status int, body []byte, err error) (_ answer, ok bool) {
	if err != nil {
		failure, isNetworkError := errors.AsType[*net.OpError](err)
		neverConnected := isNetworkError && failure.Op == "dial"
		return unknown, c.verb != read && !neverConnected
	}
	var got struct {
		MayBeApplied bool `json:"may_be_applied"`
		Declared     bool
		TopUp        int `json:"top_up"`
		Definition   struct {
			Limit    int
			Paused   bool
			Policy   *struct{}
			Disabled []string `json:"disabled_slots"`
		}
		Status json.RawMessage
	}
	_ = json.Unmarshal(body, &got) // A body that is wrong gives an answer that the model refuses.
	switch {
	case got.MayBeApplied:
		return unknown, true
	case status == http.StatusServiceUnavailable:
		return answer{}, false
	case status >= http.StatusNoContent || c.target == policy:
		return answer{status: status}, true
	case c.verb == topUp:
		return answer{status: status, toppedUp: got.TopUp}, true
	}
	var use struct {
		TopUps map[string]int `json:"top_ups"`
	}
	_ = json.Unmarshal(got.Status, &use) // A template has no status.
	d := got.Definition
	a := answer{
		status:   status,
		limit:    d.Limit,
		paused:   d.Paused,
		bound:    d.Policy != nil,
		declared: got.Declared || c.target == template,
		toppedUp: use.TopUps["tokens"],
	}
	for _, slot := range d.Disabled {
		n, _ := strconv.Atoi(slot)
		a.disabled[n] = true
	}
	return a, true
}
