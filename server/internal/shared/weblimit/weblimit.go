// Package weblimit has what the limiter, the middleware and the proxy share in order to limit an HTTP request.
package weblimit

import (
	"net/http"

	"github.com/permitd/permitd/server/client"
)

// EnforcedBudgets returns the budgets of an answer that callers may see. It leaves out those on trial, since callers
// that saw them would slow down for a limit that is not enforced.
func EnforcedBudgets(all map[string]client.Balance, trial *client.Trial) map[string]client.Balance {
	if trial != nil {
		return trial.Enforced
	}
	return all
}

// RemoveUploads removes the temporary files of a form that a handler has parsed in a copy of the request original.
// net/http knows only those of its own request.
func RemoveUploads(copied, original *http.Request) {
	if form := copied.MultipartForm; form != nil && form != original.MultipartForm {
		_ = form.RemoveAll() // net/http ignores that error too.
	}
}
