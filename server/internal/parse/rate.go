package parse

import (
	"cmp"
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"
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
		return 0, &Error{text, "an integer of at least 1 without separators, such as 500 or 2M"}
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
	return 0, 0, &Error{text, wantedRate(text)}
}

// IsRate reports whether Rate can read a text.
func IsRate(text string) bool {
	_, _, err := Rate(text)
	return err == nil
}

// CutOption cuts a text such as "10/h,burst=2" at the comma before its first option. A comma within an amount, as in
// "1,000/h", or between two rates stays in the value, so that the error for the value can name the real mistake.
func CutOption(text string) (value, options string, found bool) {
	lastSlash := strings.LastIndexByte(text, '/')
	for i, c := range text {
		if c != ',' {
			continue
		}
		value, options = text[:i], text[i+1:]
		next := strings.TrimLeftFunc(options, unicode.IsSpace)
		beginsWithDigit := next != "" && '0' <= next[0] && next[0] <= '9'
		endsLastRate := 0 <= lastSlash && lastSlash < i
		if !beginsWithDigit || endsLastRate {
			return value, options, true
		}
	}
	return text, "", false
}

var (
	// rateInList matches a rate in a text that has several, such as "5/s;100/m".
	rateInList = regexp.MustCompile(`\d[\d.,]*[kKMGT]? ?/ ?[\d.]* ?\pL+(\d+\pL+)*(,burst=\w+)?`)
	// groupedAmount matches the start of 1,000/h, whichever separator it has.
	groupedAmount = regexp.MustCompile(`^[1-9]\d{0,2}([,.'’\pZ]\d{2,3})*[,.'’\pZ]\d{3} ?/`)
	nonDigit      = regexp.MustCompile(`\D`)
	// looseBurst matches a rate and its burst, whatever stands between them, as in "10/h;burst=2" and "10/h,2".
	looseBurst = regexp.MustCompile(`^(.+/ ?[\d.]* ?[\pL\d]+?)(?:\W*burst\W*|\W+)(\d[\w.]*)$`)
)

// respell returns a rate whose amount has no separators, and one whose amount has a point for its comma.
func respell(count, period string) (joined, withPoint string) {
	return nonDigit.ReplaceAllString(count, "") + "/" + period, strings.Replace(count, ",", ".", 1) + "/" + period
}

// correctedRate returns the valid rate that a text such as "1,000/h" or "0,5/s" means, or "" if there is none.
func correctedRate(text string) string {
	count, period, _ := strings.Cut(text, "/")
	joined, corrected := respell(count, period)
	if groupedAmount.MatchString(text) {
		corrected = joined
	}
	if !IsRate(corrected) {
		return ""
	}
	return strings.ReplaceAll(corrected, " ", "")
}

// RateParts is a rate in the separate flags or fields that other tools take. Any part may be empty or invalid.
type RateParts struct {
	Rate, Period, Burst string
	// Limit is the amount if there is a Period, but no Rate.
	Limit string
}

// calendarPeriods has durations for the periods that a rate cannot name.
var calendarPeriods = map[string]string{"month": "30d", "year": "365d"}

// Join returns the parts as one rate, such as "100/1h,burst=5". An example stands in for an unusable amount or period.
// Of a list, only the first rate gets the period and the burst.
func (p RateParts) Join() string {
	if items := RateItems(p.Rate); len(items) > 1 && IsRateList(p.Rate) {
		p.Rate = items[0]
		return p.Join() + ";" + strings.Join(items[1:], ";")
	}
	if p.Period != "" {
		p.Rate = cmp.Or(p.Rate, p.Limit)
	}
	rate, options, _ := CutOption(p.Rate)
	amount, ownPeriod, _ := strings.Cut(rate, "/")
	period := cmp.Or(p.Period, ownPeriod, "s")
	period = cmp.Or(calendarPeriods[period], period)
	if _, err := strconv.ParseFloat(period, 64); err == nil {
		period += "s"
	}
	rate = cmp.Or(correctedRate(amount+"/"+period), correctedRate(amount+"/h"), correctedRate("10/"+period), "10/h")
	if _, err := Amount(p.Burst); err == nil && !strings.Contains(options, "burst") {
		rate += ",burst=" + p.Burst
	}
	return strings.TrimSuffix(rate+","+options, ",")
}

// BurstExample returns a valid rate with a burst. It has the numbers of a text such as "100/m;burst=5" if possible.
func BurstExample(text string) string {
	if part := looseBurst.FindStringSubmatch(text); part != nil {
		rate := correctedRate(part[1])
		if _, err := Amount(part[2]); err == nil && rate != "" {
			return rate + ",burst=" + part[2]
		}
	}
	return "10/h,burst=2"
}

// wantedRate returns Error.Want for a text that is no rate. It names the mistake, and shows a form that works.
func wantedRate(text string) string {
	const want = "a positive amount per duration"
	const examples = `, such as "500/1m", "2M/1h" or "0.5/s"`
	count, period, hasPeriod := strings.Cut(strings.TrimSpace(text), "/")
	joined, withPoint := respell(count, period)
	switch rates := rateInList.FindAllString(text, 2); {
	case len(text) > valueMax:
	case len(rates) > 1:
		return fmt.Sprintf("one rate, such as %q (each further rate needs a budget of its own)", rates[0])
	case !hasPeriod && quantity(count).Sign() > 0:
		return fmt.Sprintf(`%s, such as "%s/s" or "%[2]s/m" (the duration is missing)`, want, count)
	case groupedAmount.MatchString(count + "/"):
		return fmt.Sprintf("%s without a thousands separator, such as %q", want, joined)
	case strings.Contains(count, ",") && IsRate(withPoint):
		return fmt.Sprintf("%s with a decimal point, such as %q", want, withPoint)
	case strings.Contains(period, "month"):
		return want + examples +
			" (for a calendar month, use a quota, which needs a declaration; see /docs/rates#calendar-quotas)"
	}
	return want + examples
}

// FormatRate writes a rate as Rate reads it: 500/1m.
func FormatRate(amount int64, per time.Duration) string {
	return strconv.FormatInt(amount, 10) + "/" + FormatDuration(per)
}

// ReadableRates writes the rates in a text with the fractions that Rate has moved into their durations: 1.5/1s for
// 1/666.666667ms. Rate reads both forms as the same rate. The console has the same rule, as readableRate.
func ReadableRates(text string) string {
	return rateInAnswer.ReplaceAllStringFunc(text, func(rate string) string {
		amount, per, _ := Rate(rate)
		for _, period := range []time.Duration{24 * time.Hour, time.Hour, time.Minute, time.Second} {
			inPeriod := float64(amount) * float64(period) / float64(per)
			typed := fmt.Sprintf("%.12g/%s", math.Round(1000*inPeriod)/1000, FormatDuration(period))
			if a, p, _ := Rate(typed); a == amount && p == per && per%time.Second != 0 {
				return typed
			}
		}
		return rate
	})
}

// rateInAnswer matches a result of FormatRate whose duration ends in seconds or a fraction of them.
var rateInAnswer = regexp.MustCompile(`\b\d+/\d[\d.hmµ]*s\b`)
