//! Gives any bytes to the decoders of calls, entries and events. It includes the files of the
//! first, since the crate itself would bring the whole server into this build.

#![no_main]

#[expect(dead_code, reason = "only the methods use some of it")]
#[path = "../../consul-wire/src/msgpack/mod.rs"]
mod msgpack;
#[path = "../tests/calls/properties.rs"]
mod properties;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| properties::check(bytes));
