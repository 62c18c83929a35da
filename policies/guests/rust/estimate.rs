//! Requests of the tier gold stay as they are. All others weigh double, and pay twice their estimate in the budget "tokens".
//! That is only an advance: a release that reports what it used replaces the estimate with the real cost.
#![no_std]

mod permitd;

/// Returns the weight of a request, permitd::NO_OPINION, or permitd::deny("why").
#[unsafe(no_mangle)]
pub extern "C" fn evaluate(requested: i64, _limit: i64, _available: i64, _waiting: i64) -> i64 {
    let mut buf = [0u8; 16];
    if permitd::attribute("tier", &mut buf) == Some(b"gold") {
        return permitd::NO_OPINION;
    }
    permitd::set_cost("tokens", 2 * permitd::cost("tokens"));
    2 * requested
}
