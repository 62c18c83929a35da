package middleware

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// routePattern leaves out the hosts of http.ServeMux, which callers choose, and methods that are probably misspelt.
var routePattern = regexp.MustCompile(`^((GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS)[ \t]+)?/[^\s,*?]*$`)

// routes has a mux for each pattern, so that patterns may overlap.
type routes []*http.ServeMux

// matched is the handler of a pattern, as opposed to a mux's own redirects and errors.
type matched struct{ http.Handler }

func parseRoutes(patterns []string) (all routes, err error) {
	defer func() {
		if reason := recover(); reason != nil { // the only way in which ServeMux reports it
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

// ambiguous reports whether some server could read the path as another one, by decoding it again, or by its own idea of
// separators.
func ambiguous(r *http.Request) bool {
	path := r.URL.Path
	return r.URL.RawPath != "" || r.Method == http.MethodConnect ||
		strings.Contains(path, "..") || strings.ContainsAny(path, `%\;?#`) ||
		strings.ContainsFunc(path, func(c rune) bool { return c <= ' ' || c >= unicode.MaxASCII })
}
