//! A guest for tests: it answers 1, unless it is asked for 2 or 3 permits.
#![no_std]

#[path = "../guests/rust/permitd.rs"]
mod permitd;

#[unsafe(no_mangle)]
pub extern "C" fn evaluate(requested: i64, _limit: i64, _available: i64, _waiting: i64) -> i64 {
    match requested {
        2 => panic!("no tier for {} permits", requested),
        3 => recurse(1),
        _ => 1,
    }
}

#[allow(unconditional_recursion)]
fn recurse(depth: i64) -> i64 {
    let frame = core::hint::black_box([depth; 16]);
    recurse(depth + 1) + core::hint::black_box(&frame)[0]
}
