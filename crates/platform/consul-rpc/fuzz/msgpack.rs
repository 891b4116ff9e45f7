//! Gives any bytes to the scanner and the decoder. It includes their files, since the crate itself
//! would bring the whole server into this build.

#![no_main]

#[expect(dead_code, reason = "only the methods use some of it")]
#[path = "../src/msgpack/mod.rs"]
mod msgpack;
#[path = "../src/msgpack/properties.rs"]
mod properties;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| properties::check(bytes));
