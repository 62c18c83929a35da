package observation

import (
	"fmt"
	"strings"
	"testing"
)

// 10,000 overlong names are over a limit once each. Acme begins only when the ranking is full, and is over a limit 500
// times. It must still come first, with its exact count. Another 10,000 requests are within the limits.
func TestFrequentNamesAreFoundAmongManyInBoundedMemory(t *testing.T) {
	c := NewCounter(0)
	for i := range 10_000 {
		c.Add("budget", fmt.Sprint(i, strings.Repeat("x", 300)), "")
		if i >= 5000 && i%10 == 0 {
			c.Add("share", "acme", "")
		}
		c.Add("", "within", "")
	}
	o := c.Observation(7)
	if o.For != 7 || o.Requests != 20_500 {
		t.Errorf("got %d requests for the time %d, want 20500 for 7", o.Requests, o.For)
	}
	if o.OverLimit != 10_500 || o.ByCause["share"] != 500 {
		t.Errorf("got %d over the limit, %d of them with the cause share; want 10500 and 500",
			o.OverLimit, o.ByCause["share"])
	}
	if o.Top[0] != (NameCount{"acme", 500}) {
		t.Errorf("got %v as the most frequent name, want acme with 500", o.Top[0])
	}
	if len(c.names) != trackedMax || len(o.Top) != listedMax {
		t.Errorf("%d names are kept and %d listed, want %d and %d", len(c.names), len(o.Top), trackedMax, listedMax)
	}
	if second := o.Top[1]; second.Count != 1 || len(second.Name) != nameMax {
		t.Errorf("got %+v as the second name, want the count 1 and a name of %d bytes", second, nameMax)
	}
}
