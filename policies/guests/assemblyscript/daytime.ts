// Requests weigh double from 08:00 to 18:00 local time. The configuration is a time zone, such as Europe/Paris.
import { config, log, NO_OPINION, now, UNKNOWN_ZONE, utcOffset } from "./permitd";

let zone = "";

// Says for which ABI this was written. The file that is compiled has to export it.
export function permitd_abi_v1(): void {}

export function configure(): i32 {
  zone = config();
  if (utcOffset(zone, 0) != UNKNOWN_ZONE) return 0;
  log(3, "expected a time zone such as Europe/Paris");
  return 1;
}

export function evaluate(requested: i64, limit: i64, available: i64, waiting: i64): i64 {
  const hour = ((now() / 1000 + utcOffset(zone, now())) / 3600) % 24;
  return hour < 8 || hour >= 18 ? NO_OPINION : 2 * requested;
}
