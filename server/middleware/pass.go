package middleware

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// routePattern matches the patterns of http.ServeMux that Config.Pass accepts. It refuses a host, since a
// caller can send any Host header. It also refuses an unusual method, which is probably a typo.
var routePattern = regexp.MustCompile(`^((GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS)[ \t]+)?/[^\s,*?]*$`)

// routes are the routes of Config.Pass, which need no permit. Each has its own mux, so that patterns may overlap.
type routes []*http.ServeMux

// matched is the handler of a pattern, as opposed to a mux's own redirects and errors.
type matched struct{ http.Handler }

func parseRoutes(patterns []string) (all routes, err error) {
	defer func() {
		if reason := recover(); reason != nil { // ServeMux panics on an invalid pattern.
			err = fmt.Errorf("invalid route to pass: %v", reason)
		}
	}()
	for _, pattern := range patterns {
		if !routePattern.MatchString(pattern) {
			return nil, fmt.Errorf(
				"invalid route to pass %q: write one, like 'GET /health', /static/ or 'GET /jobs/{id}'", pattern)
		}
		mux := http.NewServeMux()
		mux.Handle(pattern, matched{})
		all = append(all, mux)
	}
	return all, nil
}

func (all routes) match(r *http.Request) bool {
	return slices.ContainsFunc(all, func(mux *http.ServeMux) bool {
		handler, _ := mux.Handler(r)
		_, ok := handler.(matched)
		return ok && !ambiguous(r)
	})
}

// ambiguous reports whether a backend could resolve r's path to a different route, by decoding it twice or by using
// other separators. For example, /static/..;/admin must not pass as /static/.
func ambiguous(r *http.Request) bool {
	path := r.URL.Path
	return r.URL.RawPath != "" || r.Method == http.MethodConnect ||
		strings.Contains(path, "..") || strings.ContainsAny(path, `%\;?#`) ||
		strings.ContainsFunc(path, func(c rune) bool { return c <= ' ' || c >= unicode.MaxASCII })
}
