//! See `entry/resp.rs`.
#![no_main]

#[path = "../entry/resp.rs"]
mod resp;

libfuzzer_sys::fuzz_target!(|data: &[u8]| resp::commands(data));
