/* Weight or cost by size. The configuration is one line, ATTRIBUTE DIVISOR [BUDGET]:
 *
 *   bytes 1000
 *
 * A request weighs its attribute divided by the divisor, rounded up, and at least 1. With a budget's name, the quotient is its cost
 * in that budget instead. A request without the attribute is left as it is. Lines that begin with # are comments. */
#include "permitd.h"

#define DIGITS_MAX 15 /* below 2^53, the largest cost */
#define WEIGHT_MAX 10000
#define BUDGET_NAME_MAX 64

static char text[16384];
static permitd_word attribute, budget;
static long long divisor;

/* A decimal integer, or -1. */
static long long integer(permitd_word word) {
	long long n = 0;
	if (word.len < 1 || word.len > DIGITS_MAX) return -1;
	for (int i = 0; i < word.len; i++) {
		if (word.text[i] < '0' || word.text[i] > '9') return -1;
		n = 10 * n + (word.text[i] - '0');
	}
	return n;
}

PERMITD_EXPORT("configure")
int configure(void) {
	permitd_text all = {text, text + permitd_config_get(text, sizeof text)}, line;
	while (permitd_next_line(&all, &line)) {
		permitd_text rest = line;
		permitd_word first = permitd_next_word(&rest);
		if (first.len == 0 || first.text[0] == '#') continue;
		if (divisor > 0) return permitd_refuse_line(text, line, PERMITD_TEXT("expected only one line"));
		attribute = first;
		divisor = integer(permitd_next_word(&rest));
		budget = permitd_next_word(&rest);
		if (divisor < 1 || budget.len > BUDGET_NAME_MAX || (budget.len > 0 && budget.text[0] == '#') || permitd_next_word(&rest).len != 0)
			return permitd_refuse_line(text, line, PERMITD_TEXT("expected ATTRIBUTE DIVISOR [BUDGET], such as: bytes 1000"));
	}
	if (divisor > 0) return 0;
	permitd_log(3, PERMITD_TEXT("the configuration needs a line: ATTRIBUTE DIVISOR [BUDGET]"));
	return 1;
}

PERMITD_EXPORT("evaluate")
long long evaluate(long long requested, long long limit, long long available, long long waiting) {
	char digits[DIGITS_MAX];
	permitd_word value = {digits, permitd_attr_get(attribute.text, attribute.len, digits, sizeof digits)};
	if (value.len < 0) return PERMITD_NO_OPINION;
	long long size = integer(value);
	if (size < 0) return permitd_deny(PERMITD_TEXT("the size must be an integer of 1 to 15 digits"));
	long long units = (size + divisor - 1) / divisor;
	if (budget.len > 0) {
		permitd_set_cost(budget.text, budget.len, units);
		return PERMITD_NO_OPINION;
	}
	if (units > WEIGHT_MAX) return permitd_deny(PERMITD_TEXT("too large: it would weigh more than 10000"));
	return units > 0 ? units : 1;
}
