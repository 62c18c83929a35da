package observation

import (
	"fmt"
	"strings"
	"testing"
)

func TestFrequentNamesAreFoundAmongManyInBoundedMemory(t *testing.T) {
	c := NewCounter(0)
	for i := range 10_000 {
		c.Add("budget", fmt.Sprint(i, strings.Repeat("x", 300)), "")
		if i >= 5000 && i%10 == 0 { // it comes when all entries are taken
			c.Add("share", "acme", "")
		}
		c.Add("", "within", "")
	}
	o := c.Observation(7)
	if o.For != 7 || o.Requests != 20_500 {
		t.Errorf("got %d requests for the time %d, want 20500 for 7", o.Requests, o.For)
	}
	if o.OverLimit != 10_500 || o.ByCause["share"] != 500 {
		t.Errorf("got %d over the limit, %d of them with the cause share; want 10500 and 500", o.OverLimit, o.ByCause["share"])
	}
	if o.Top[0] != (NameCount{"acme", 500}) {
		t.Errorf("got %v as the most frequent name, want acme with 500", o.Top[0])
	}
	if len(c.names) != trackedMax || len(o.Top) != listedMax || o.Top[1].Count != 1 || len(o.Top[1].Name) != nameMax {
		t.Errorf("%d names are kept, and the top is %+v", len(c.names), o.Top)
	}
}
