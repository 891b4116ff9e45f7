//! Finds and removes headers. Where possible, it compares names instead of hashing them.
//!
//! A lookup in a `HeaderMap` costs about as much as comparing the names of fifteen headers, which
//! is more than most messages have.

use hyper::header::{HOST, HeaderMap, HeaderName, HeaderValue};

/// Returns true if `headers` contains a header with this name. Call this before `HeaderMap::get`
/// for a header that is usually absent.
#[inline]
pub fn has_header(headers: &HeaderMap, name: &HeaderName) -> bool {
    headers.keys().any(|key| key == name)
}

/// Returns the first `Host` header of a request. HTTP/1 clients send it before all other headers.
///
/// Source: RFC 9110, section 7.2.
#[inline]
pub fn host_header(headers: &HeaderMap) -> Option<&HeaderValue> {
    match headers.iter().next() {
        Some((name, value)) if name == HOST => Some(value),
        _ => headers.get(HOST),
    }
}

/// Returns true if `headers` contains several headers with this name.
#[inline]
pub fn is_repeated(headers: &HeaderMap, name: &HeaderName) -> bool {
    let repeats_any_header = headers.len() > headers.keys_len();
    repeats_any_header && headers.get_all(name).iter().nth(1).is_some()
}

/// Removes every header whose name `is_unwanted` selects.
pub fn remove_headers_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let unwanted = headers.keys().filter(|name| is_unwanted(name.as_str()));
    let unwanted: Vec<HeaderName> = unwanted.cloned().collect();
    for name in unwanted {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::{ACCEPT, COOKIE};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn lookups_agree_with_the_map(choices in prop::collection::vec(0..4_usize, 0..6)) {
            let names = [HOST, ACCEPT, COOKIE, HeaderName::from_static("x-custom")];
            let mut headers = HeaderMap::new();
            for (position, choice) in choices.into_iter().enumerate() {
                headers.append(&names[choice], position.into());
            }
            prop_assert_eq!(host_header(&headers), headers.get(HOST));
            for name in &names {
                let count = headers.get_all(name).iter().count();
                prop_assert_eq!(has_header(&headers, name), count > 0);
                prop_assert_eq!(is_repeated(&headers, name), count > 1);
            }
        }
    }
}
