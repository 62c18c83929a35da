package server

import (
	"cmp"
	"net/http"
	"strconv"
	"strings"

	"github.com/permitd/permitd/engine"
)

// callHeader carries an attempt over REST. Older servers ignore a header, while they would refuse an unknown field.
const callHeader = "Permitd-Call"

// attempt tells the copies of a request apart, so that one which arrives late changes nothing.
type attempt struct {
	Call    string `json:"call,omitempty" maxLength:"64"`                      // A random id that is the same in all attempts of one call. It is also the default of `key`.
	Attempt uint32 `json:"attempt,omitempty" minimum:"1" maximum:"2147483647"` // The number of this attempt, which `call` requires. It must grow with each `acquire`, `consume` and `attach`.
}

func (t attempt) call() engine.Call { return engine.Call{ID: t.Call, Attempt: t.Attempt} }

// addTo makes a request an attempt of the call. The engine validates it.
func (t attempt) addTo(a *engine.Acquire) {
	a.Call = t.call()
	a.Key = cmp.Or(a.Key, t.Call)
}

// addCallHeader makes a request over REST an attempt of the call that its header names, if it has one.
func addCallHeader(r *http.Request, a *engine.Acquire) error {
	text := r.Header.Get(callHeader)
	if text == "" {
		return nil
	}
	id, number, _ := strings.Cut(text, " ")
	n, err := strconv.ParseUint(number, 10, 32)
	t := attempt{id, uint32(n)}
	if err != nil || t.call().Validate() != nil {
		return badRequest(callHeader, "%s must be a random id of up to 64 bytes, a space, and the number of the attempt from 1", callHeader)
	}
	t.addTo(a)
	return nil
}
