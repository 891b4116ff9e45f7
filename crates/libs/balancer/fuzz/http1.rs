//! Compares our own reading of HTTP/1 with hyper's.

#![no_main]

use tribune_balancer::proxy::comparison::{compare_requests, compare_response};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if bytes.trim_ascii_start().starts_with(b"HTTP") {
        compare_response(bytes)
    } else {
        compare_requests(bytes)
    }
});
