package usage

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// A factor turns dollars into millionths, and floating point must not make that one too many. The header has a
// seventh decimal, which is rounded up. The field is named "a*b", since only the last star begins the factor.
func TestAFactorGivesExactMillionths(t *testing.T) {
	sources, err := ParseSources(map[string]string{"field": "json:a*b*1000000", "header": "header:X-Cost*1e6"})
	if err != nil {
		t.Fatal(err)
	}
	for want := int64(0); want < 1e14; want += 1 + want/500 {
		dollars := fmt.Sprintf("%d.%06d", want/1e6, want%1e6)
		m := NewMeter(io.Discard, nil, "", sources, false)

		fmt.Fprintf(m, `{"a*b":%s}`, dollars)
		got := m.Finish(http.Header{"X-Cost": {dollars + "1"}}, false)

		if got["field"] != want || got["header"] != want+1 {
			t.Fatalf("$%s, and a little more in the header: got %v, want %d and %d", dollars, got, want, want+1)
		}
	}
}

func TestAnInvalidFactorIsRefused(t *testing.T) {
	for _, source := range []string{"json:a*0", "json:a*-1", "json:a*1e99", "json:a*1,000", "header:A*1M", "llm*2"} {
		_, err := ParseSources(map[string]string{"usd": source})
		if err == nil || !strings.Contains(err.Error(), "invalid factor") {
			t.Errorf("%s: got the error %v, want an invalid factor", source, err)
		}
	}
}
