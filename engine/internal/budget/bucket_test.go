package budget

import "testing"

// A rate of 3 tokens per 1,000 ns is refilled each nanosecond, and must lose nothing to rounding. Its fourth token is
// complete at 4,000/3 ns, rounded up to 1,334. Then the fastest and the slowest valid rate must not overflow.
func TestBucketsAreExact(t *testing.T) {
	t.Parallel()
	slow := bucket{rule: &rule{Amount: 3, Per: 1000, Burst: 10}}
	for range 1000 {
		slow = slow.refilled(slow.At + 1)
	}
	if slow.Balance != 3 {
		t.Errorf("got %+v, want a balance of 3", slow)
	}
	if at := slow.availableAt(4); at != 1334 {
		t.Errorf("%+v reaches 4 at %d, want 1334", slow, at)
	}
	if before, after := slow.refilled(1333).Balance, slow.refilled(1334).Balance; before != 3 || after != 4 {
		t.Errorf("the balance is %d at 1333 and %d at 1334, want 3 and 4", before, after)
	}
	large := bucket{Balance: -AmountMax, rule: &rule{Amount: AmountMax, Per: 1e6}}
	if got := large.refilled(PeriodMax).Balance; got != AmountMax {
		t.Errorf("after a year a large rate has %d", got)
	}
	if at := (&bucket{rule: &rule{Amount: 1, Per: PeriodMax}}).availableAt(AmountMax); at != never {
		t.Errorf("a slow rate has it at %v", at)
	}
}

// A guest's report may leave a debt of 10. The bucket also has 0.4 of its next token.
func TestAReportTakesABucketDownToTheLargestDebtAndNoFurther(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		before, wantBalance int64
		wantFraction        uint64
	}{
		"a bucket with tokens":   {5, -10, 0},
		"a debt of 9.6":          {-10, -10, 0},
		"a debt that is too big": {-11, -11, 400},
	} {
		b := bucket{Balance: test.before, Fraction: 400, rule: &rule{Amount: 3, Per: 1000, Burst: 10}}

		b.spend(100, 10)

		if b.Balance != test.wantBalance || b.Fraction != test.wantFraction {
			t.Errorf("%s: got the balance %d and the fraction %d, want %d and %d",
				name, b.Balance, b.Fraction, test.wantBalance, test.wantFraction)
		}
	}
}
