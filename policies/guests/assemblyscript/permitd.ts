// Write a permitd policy in AssemblyScript:
//
//   asc policy.ts --runtime incremental -O --noAssert -o policy.wasm
//
// Export evaluate, and configure if the policy has a configuration. The other runtimes of AssemblyScript never free memory. What
// is kept in variables is shared by all requests that the same instance serves, unless the binding says isolation: fresh.

@external("permitd_v1", "attr_get") declare function attr_get(key: usize, key_len: i32, buf: usize, cap: i32): i32;
@external("permitd_v1", "attrs_all") declare function attrs_all(buf: usize, cap: i32): i32;
@external("permitd_v1", "config_get") declare function config_get(buf: usize, cap: i32): i32;
@external("permitd_v1", "set_reason") declare function set_reason(text: usize, len: i32): void;
@external("permitd_v1", "set_priority") declare function set_priority(priority: i32): void;
@external("permitd_v1", "set_ttl_ms") declare function set_ttl_ms(ms: i64): void;
@external("permitd_v1", "cost_get") declare function cost_get(budget: usize, len: i32): i64;
@external("permitd_v1", "set_cost") declare function set_cost(budget: usize, len: i32, cost: i64): void;
@external("permitd_v1", "log") declare function log_line(level: i32, text: usize, len: i32): void;
@external("permitd_v1", "now_ms") declare function now_ms(): i64;
@external("permitd_v1", "utc_offset") declare function utc_offset(zone: usize, len: i32, unix_ms: i64): i32;

// The request weighs what it asks for.
export const NO_OPINION: i64 = 0;

// An attribute of the request, or null.
export function attribute(key: string): string | null {
  const name = String.UTF8.encode(key);
  const length = attr_get(changetype<usize>(name), name.byteLength, 0, 0);
  if (length < 0) return null;
  const value = new ArrayBuffer(length);
  attr_get(changetype<usize>(name), name.byteLength, changetype<usize>(value), length);
  return String.UTF8.decode(value);
}

// The binding's configuration, up to 16 KiB. configure may call this, log and utcOffset, nothing else.
export function config(): string {
  const value = new ArrayBuffer(config_get(0, 0));
  config_get(changetype<usize>(value), value.byteLength);
  return String.UTF8.decode(value);
}

// What evaluate returns to deny the request, for a reason of up to 256 bytes.
export function deny(reason: string): i64 {
  setReason(reason);
  return -1;
}

export function setReason(reason: string): void {
  const text = String.UTF8.encode(reason);
  set_reason(changetype<usize>(text), text.byteLength);
}

export function setPriority(priority: i32): void {
  set_priority(priority);
}

export function setTTL(ms: i64): void {
  set_ttl_ms(ms);
}

// What the request says it costs in a budget; 1 if it says nothing.
export function cost(budget: string): i64 {
  const name = String.UTF8.encode(budget);
  return cost_get(changetype<usize>(name), name.byteLength);
}

// Overrides the request's cost in a budget, 0 to 2^53. Up to 8 budgets a call.
export function setCost(budget: string, amount: i64): void {
  const name = String.UTF8.encode(budget);
  set_cost(changetype<usize>(name), name.byteLength, amount);
}

export function log(level: i32, line: string): void {
  const text = String.UTF8.encode(line);
  log_line(level, changetype<usize>(text), text.byteLength);
}

export function now(): i64 {
  return now_ms();
}

export const UNKNOWN_ZONE: i32 = i32.MIN_VALUE;

// The seconds by which a zone such as Europe/Paris is ahead of UTC at a time, or UNKNOWN_ZONE.
export function utcOffset(zone: string, unixMS: i64): i32 {
  const name = String.UTF8.encode(zone);
  return utc_offset(changetype<usize>(name), name.byteLength, unixMS);
}
