package client

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
)

var (
	// headerLine matches "Name: value". The value is printable ASCII, which the libraries of all languages can send.
	headerLine = regexp.MustCompile("^([\\w!#$%&'*+.^`|~-]+):[ \t]*([ -~]+)$")
	// ownHeader matches the names of the headers that HTTP, WebSocket and the API need for themselves.
	ownHeader = regexp.MustCompile(
		`(?i)^(accept|connection|expect|host|transfer-encoding|upgrade|(content|sec-websocket)-.*)$`,
	)
)

// parseHeaders reads Config.Headers. Its errors quote nothing of the text, since any part of a malformed line may be a
// secret. The field is a text with lines, because a map would make Config incomparable, and values may contain commas.
func parseHeaders(text string, hasToken bool) (http.Header, error) {
	headers := http.Header{}
	for line := range strings.Lines(strings.TrimPrefix(text, "\ufeff")) {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		number := len(headers) + 1
		match := headerLine.FindStringSubmatch(line)
		if match == nil {
			return nil, fmt.Errorf(`invalid header number %d: write "Name: value" in ASCII, one header on each line`, number)
		}
		name := http.CanonicalHeaderKey(match[1])
		if ownHeader.MatchString(name) || headers[name] != nil || (hasToken && name == "Authorization") {
			return nil, fmt.Errorf("invalid header number %d: the client already sends a header of that name", number)
		}
		headers.Set(name, match[2])
	}
	return headers, nil
}
