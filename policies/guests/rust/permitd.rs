//! The core of the crate permitd. It also works without cargo, as `mod permitd;` of a policy without the standard library:
//!
//!   rustc --edition 2024 --target wasm32-unknown-unknown -O -C panic=abort -C link-arg=-zstack-size=16384 --crate-type cdylib policy.rs
//!
//! Export evaluate, and configure if the policy has a configuration. What is kept in statics is shared by all requests that the
//! same instance serves, unless the binding says isolation: fresh.
#![allow(dead_code)]

/// The request weighs what it asks for.
pub const NO_OPINION: i64 = 0;

pub(crate) mod host {
    #[link(wasm_import_module = "permitd_v1")]
    unsafe extern "C" {
        pub fn attr_get(key: *const u8, key_len: usize, buf: *mut u8, cap: usize) -> i32;
        pub fn attrs_all(buf: *mut u8, cap: usize) -> i32;
        pub fn config_get(buf: *mut u8, cap: usize) -> i32;
        pub fn set_reason(text: *const u8, len: usize);
        pub fn set_priority(priority: i32);
        pub fn set_ttl_ms(ms: i64);
        pub fn cost_get(budget: *const u8, len: usize) -> i64;
        pub fn set_cost(budget: *const u8, len: usize, cost: i64);
        pub fn log(level: i32, text: *const u8, len: usize);
        pub fn now_ms() -> i64;
        pub fn utc_offset(zone: *const u8, len: usize, unix_ms: i64) -> i32;
    }
}

/// Says for which ABI this was written.
#[unsafe(no_mangle)]
pub extern "C" fn permitd_abi_v1() {}

#[cfg(not(feature = "std"))]
#[panic_handler]
fn panic(info: &core::panic::PanicInfo) -> ! {
    log_panic(info);
    core::arch::wasm32::unreachable()
}

/// Logs a panic as an error, "panicked at FILE:LINE:COLUMN: MESSAGE", which the server makes the text of the fault.
pub(crate) fn log_panic(info: &dyn core::fmt::Display) {
    use core::fmt::Write;
    let mut line = Line { bytes: [0; 512], len: 0 };
    let _ = write!(line, "{}", info);
    log_bytes(3, &line.bytes[..line.len]);
}

/// A line of the log. It drops what does not fit.
struct Line {
    bytes: [u8; 512],
    len: usize,
}

impl core::fmt::Write for Line {
    fn write_str(&mut self, text: &str) -> core::fmt::Result {
        for (place, byte) in self.bytes[self.len..].iter_mut().zip(text.bytes()) {
            *place = byte;
            self.len += 1;
        }
        Ok(())
    }
}

/// The part of a buffer that the host has filled; None if there is no such text or it does not fit.
fn filled(buf: &[u8], len: i32) -> Option<&[u8]> {
    if len < 0 {
        return None;
    }
    buf.get(..len as usize)
}

/// An attribute of the request, if it is there and fits.
pub fn attribute<'a>(key: &str, buf: &'a mut [u8]) -> Option<&'a [u8]> {
    attribute_bytes(key.as_bytes(), buf)
}

/// The same for a key that is no literal.
pub fn attribute_bytes<'a>(key: &[u8], buf: &'a mut [u8]) -> Option<&'a [u8]> {
    let len = unsafe { host::attr_get(key.as_ptr(), key.len(), buf.as_mut_ptr(), buf.len()) };
    filled(buf, len)
}

/// All attributes, sorted by key: u16 key length, u16 value length, key, value, repeated.
pub fn attributes(buf: &mut [u8]) -> Option<&[u8]> {
    let len = unsafe { host::attrs_all(buf.as_mut_ptr(), buf.len()) };
    filled(buf, len)
}

/// The binding's configuration, up to 16 KiB. configure may call this, log and utc_offset, nothing else.
pub fn config(buf: &mut [u8]) -> Option<&[u8]> {
    let len = unsafe { host::config_get(buf.as_mut_ptr(), buf.len()) };
    filled(buf, len)
}

/// What evaluate returns to deny the request, for a reason of up to 256 bytes.
pub fn deny(reason: &str) -> i64 {
    set_reason(reason);
    -1
}

pub fn set_reason(reason: &str) {
    unsafe { host::set_reason(reason.as_ptr(), reason.len()) }
}

pub fn set_priority(priority: i32) {
    unsafe { host::set_priority(priority) }
}

pub fn set_ttl_ms(ms: i64) {
    unsafe { host::set_ttl_ms(ms) }
}

/// What the request says it costs in a budget; 1 if it says nothing.
pub fn cost(budget: &str) -> i64 {
    unsafe { host::cost_get(budget.as_ptr(), budget.len()) }
}

/// Overrides the request's cost in a budget, 0 to 2^53. Up to 8 budgets a call.
pub fn set_cost(budget: &str, cost: i64) {
    unsafe { host::set_cost(budget.as_ptr(), budget.len(), cost) }
}

pub fn log(level: i32, text: &str) {
    log_bytes(level, text.as_bytes())
}

/// The same for a text that is no literal.
pub fn log_bytes(level: i32, text: &[u8]) {
    unsafe { host::log(level, text.as_ptr(), text.len()) }
}

pub fn now_ms() -> i64 {
    unsafe { host::now_ms() }
}

/// The seconds by which a zone such as Europe/Paris is ahead of UTC at a time; None for an unknown zone.
pub fn utc_offset(zone: &str, unix_ms: i64) -> Option<i32> {
    let seconds = unsafe { host::utc_offset(zone.as_ptr(), zone.len(), unix_ms) };
    (seconds != i32::MIN).then_some(seconds)
}
