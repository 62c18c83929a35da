//! Write a permitd policy in Rust. Build a `cdylib` for `wasm32-unknown-unknown` that exports `evaluate`, and `configure` if the
//! policy has a configuration. A `#![no_std]` policy sets `default-features = false`, and gets its panic handler from this crate.
#![no_std]

mod permitd;
pub use permitd::*;

#[cfg(feature = "std")]
extern crate std;
#[cfg(feature = "std")]
use std::{string::String, vec};

/// An attribute of the request, if it is there.
#[cfg(feature = "std")]
pub fn attribute_string(key: &str) -> Option<String> {
    read_string(|buf| unsafe { host::attr_get(key.as_ptr(), key.len(), buf.as_mut_ptr(), buf.len()) })
}

/// The binding's configuration, which is empty if it has none.
#[cfg(feature = "std")]
pub fn config_string() -> String {
    read_string(|buf| unsafe { host::config_get(buf.as_mut_ptr(), buf.len()) }).unwrap_or_default()
}

/// Asks the host for the length of a text, and then for the text.
#[cfg(feature = "std")]
fn read_string(get: impl Fn(&mut [u8]) -> i32) -> Option<String> {
    let mut buf = vec![0; usize::try_from(get(&mut [])).ok()?];
    get(&mut buf);
    Some(String::from_utf8_lossy(&buf).into_owned())
}

/// The server calls this once in each instance. The target has no standard error, so the text of a panic would be lost without the hook.
#[cfg(all(feature = "std", target_os = "unknown"))]
#[unsafe(no_mangle)]
extern "C" fn _initialize() {
    std::panic::set_hook(std::boxed::Box::new(|info| log_panic(info)));
}
