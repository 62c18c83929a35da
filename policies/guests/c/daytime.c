/* Requests weigh double from 08:00 to 18:00 local time. The configuration is a time zone, such as Europe/Paris. */
#include "permitd.h"

static char zone[64];
static int zone_len;

PERMITD_EXPORT("configure")
int configure(void) {
	zone_len = permitd_config_get(zone, sizeof zone);
	if (zone_len <= (int)sizeof zone && permitd_utc_offset(zone, zone_len, 0) != PERMITD_UNKNOWN_ZONE) return 0;
	permitd_log(3, PERMITD_TEXT("expected a time zone such as Europe/Paris"));
	return 1;
}

PERMITD_EXPORT("evaluate")
long long evaluate(long long requested, long long limit, long long available, long long waiting) {
	long long now = permitd_now_ms();
	long long hour = (now / 1000 + permitd_utc_offset(zone, zone_len, now)) / 3600 % 24;
	return hour < 8 || hour >= 18 ? PERMITD_NO_OPINION : 2 * requested;
}
