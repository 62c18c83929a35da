package budget

import "testing"

func TestBucketsAreExact(t *testing.T) {
	t.Parallel()
	slow := bucket{rule: &rule{Budget: Budget{Amount: 3, Per: 1000, Burst: 10}}}
	for range 1000 { // looking often loses no fraction
		slow = slow.refilled(slow.At + 1)
	}
	if at := slow.reaches(4); slow.Balance != 3 || at != 1334 || slow.refilled(at).Balance != 4 || slow.refilled(at-1).Balance != 3 {
		t.Errorf("%+v reaches 4 at %d, want a balance of 3 that becomes 4 exactly at 1334", slow, at)
	}
	large := bucket{Balance: -AmountMax, rule: &rule{Budget: Budget{Amount: AmountMax, Per: 1e6}}}
	if got := large.refilled(PeriodMax).Balance; got != AmountMax {
		t.Errorf("after a year a large rate has %d", got)
	}
	if at := (&bucket{rule: &rule{Budget: Budget{Amount: 1, Per: PeriodMax}}}).reaches(AmountMax); at != never {
		t.Errorf("a slow rate has it at %v", at)
	}
}
