package parse

import (
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	scaled = regexp.MustCompile(`^(` + decimal + `) ?([kKMGT]?)$`)
	// thousands matches a number such as 1.500, whose meaning depends on the country.
	thousands = regexp.MustCompile(`^[1-9]\d{0,2}\.\d{3}$`)
	exponents = map[string]string{"k": "e3", "K": "e3", "M": "e6", "G": "e9", "T": "e12"}
)

// quantity reads an integer as Int64 does, or a number such as 0.5 or 1.5M. It returns 0 for anything else.
func quantity(text string) *big.Rat {
	text = strings.TrimSpace(text)
	if part := scaled.FindStringSubmatch(text); part != nil && len(text) <= valueMax && !thousands.MatchString(text) {
		// The pattern has checked the number.
		n, _ := new(big.Rat).SetString(part[1] + exponents[part[2]])
		return n
	}
	n, _ := Int64(text)
	return big.NewRat(n, 1)
}

// plainAmount returns the value of a text that has only digits, and otherwise 0. Every request may have a rate, and
// this spares the usual ones the cost of quantity.
func plainAmount(text string) int64 {
	n, err := strconv.ParseUint(text, 10, 63)
	if err != nil {
		return 0
	}
	return int64(n)
}

// Amount reads a positive integer that may end in k, M, G or T, which are powers of 1000. The error is an *Error.
func Amount(text string) (int64, error) {
	if n := plainAmount(text); n > 0 {
		return n, nil
	}
	n := quantity(text)
	if n.Sign() < 1 || !n.IsInt() || !n.Num().IsInt64() {
		return 0, &Error{text, "an integer of at least 1, such as 500 or 2M"}
	}
	return n.Num().Int64(), nil
}

// Cost reads an Amount, or 0. The error is an *Error.
func Cost(text string) (int64, error) {
	if n, err := Int64(text); err == nil && n == 0 {
		return 0, nil
	}
	return Amount(text)
}

// Rate reads AMOUNT/DURATION: 500/1m, 500/m, 2M/1m, "2e6 / 30 s". A fraction moves into the duration, since the amount
// is also the default burst: 0.5/s is 1/2s, and 2.5/s is 2/800ms. Both results are positive. The error is an *Error.
func Rate(text string) (amount int64, per time.Duration, err error) {
	count, period, _ := strings.Cut(text, "/")
	per = unit(strings.TrimSpace(period))
	if per == 0 {
		// An invalid period gives 0, which is refused below.
		per, _ = Duration(period)
	}
	if amount = plainAmount(count); amount > 0 && per > 0 {
		return amount, per, nil
	}
	n := quantity(count)
	whole := new(big.Int).Quo(n.Num(), n.Denom())
	if n.Sign() > 0 && per > 0 && whole.IsInt64() {
		amount = max(1, whole.Int64())
		// Scale the period as the amount was scaled. For 2.5/s, the amount is 2, and the period 2/2.5 of a second.
		factor := n.Quo(big.NewRat(amount, 1), n)
		exactPeriod := factor.Mul(factor, big.NewRat(int64(per), 1))
		if nanoseconds, err := strconv.ParseInt(exactPeriod.FloatString(0), 10, 64); err == nil {
			return amount, time.Duration(nanoseconds), nil
		}
	}
	want := `a positive amount per duration, such as "500/1m", "2M/1h" or "0.5/s"`
	if strings.Contains(period, "month") {
		want += " (for a calendar month, use a quota, which needs a declaration; see /docs/rates#calendar-quotas)"
	}
	return 0, 0, &Error{text, want}
}

// FormatRate writes a rate as Rate reads it: 500/1m.
func FormatRate(amount int64, per time.Duration) string {
	return strconv.FormatInt(amount, 10) + "/" + FormatDuration(per)
}
