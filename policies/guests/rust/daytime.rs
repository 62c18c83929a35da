//! Requests weigh double from 08:00 to 18:00 local time. The configuration is a time zone, such as Europe/Paris.
#![no_std]

mod permitd;

/// The seconds by which the configured zone is ahead of UTC at a time.
fn offset_at(unix_ms: i64) -> Option<i32> {
    let mut buf = [0u8; 64];
    let zone = core::str::from_utf8(permitd::config(&mut buf)?).ok()?;
    permitd::utc_offset(zone, unix_ms)
}

#[unsafe(no_mangle)]
pub extern "C" fn configure() -> i32 {
    if offset_at(0).is_some() {
        return 0;
    }
    permitd::log(3, "expected a time zone such as Europe/Paris");
    1
}

#[unsafe(no_mangle)]
pub extern "C" fn evaluate(requested: i64, _limit: i64, _available: i64, _waiting: i64) -> i64 {
    let now = permitd::now_ms();
    let hour = (now / 1000 + i64::from(offset_at(now).unwrap_or(0))) / 3600 % 24;
    if (8..18).contains(&hour) { 2 * requested } else { permitd::NO_OPINION }
}
