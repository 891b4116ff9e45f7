//! Generates random ids without a system call, and sets the `X-Request-Id` header.

use std::cell::RefCell;

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore as _, SeedableRng as _};
use tribune_base::entropy::random_bytes;

pub(crate) const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const REQUEST_ID_BYTES_MAX: usize = 128;

/// Returns a random number. The generator is cryptographic, because clients see these numbers and
/// must not be able to predict the next one.
pub(crate) fn random() -> u64 {
    thread_local! {
        static RANDOM: RefCell<ChaCha8Rng> = RefCell::new(ChaCha8Rng::from_seed(random_bytes()));
    }
    RANDOM.with_borrow_mut(ChaCha8Rng::next_u64)
}

pub(crate) fn random_u128() -> u128 {
    let high = u128::from(random());
    let low = u128::from(random());
    (high << 64) | low
}

/// Makes sure that the request has exactly one `X-Request-Id`, and returns it. A valid id from a
/// trusted client is kept, and any other is replaced.
pub(crate) fn set_request_id(headers: &mut HeaderMap, is_trusted: bool) -> Option<HeaderValue> {
    // Other spellings are removed, because some frameworks read `X_Request_Id` as the same header.
    while let Some(name) = headers
        .keys()
        .find(|name| is_other_spelling(name.as_str()))
        .cloned()
    {
        headers.remove(name);
    }
    if is_trusted
        && let Some(sent) = only_value(headers, &X_REQUEST_ID)
        && is_valid_request_id(sent.as_bytes())
    {
        return Some(sent.clone());
    }
    let id = HeaderValue::from_bytes(&new_uuid()).ok()?;
    headers.try_insert(X_REQUEST_ID, id.clone()).ok()?;
    Some(id)
}

/// Returns the value of a header, or `None` if the header is missing or repeated.
pub(crate) fn only_value<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a HeaderValue> {
    let mut values = headers.get_all(name).iter();
    let first = values.next()?;
    if values.next().is_some() {
        return None;
    }
    Some(first)
}

/// Writes the lowest bits of `number` into `digits` in hexadecimal, the most significant first.
pub(crate) fn write_hex<'a>(digits: impl DoubleEndedIterator<Item = &'a mut u8>, mut number: u128) {
    for digit in digits.rev() {
        let [lowest_byte, ..] = number.to_le_bytes();
        let lowest_four_bits = lowest_byte & 0xf;
        *digit = b"0123456789abcdef"
            .get(usize::from(lowest_four_bits))
            .copied()
            .unwrap_or_default();
        number >>= 4;
    }
}

/// True if `name` is `x-request-id` with other punctuation in place of a dash.
fn is_other_spelling(name: &str) -> bool {
    let punctuation_to_dash = |byte: u8| {
        if byte.is_ascii_alphanumeric() {
            byte
        } else {
            b'-'
        }
    };
    let usual = "x-request-id";
    name.len() == usual.len()
        && name != usual
        && name.bytes().map(punctuation_to_dash).eq(usual.bytes())
}

fn is_valid_request_id(id: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:=+/@".contains(byte);
    (1..=REQUEST_ID_BYTES_MAX).contains(&id.len()) && id.iter().all(is_allowed)
}

/// Generates a random (version 4) UUID as text. Source: RFC 9562, section 5.4.
fn new_uuid() -> [u8; 36] {
    // All bits are random, except for four that hold the version and two that hold the variant.
    const VERSION_SHIFT: u32 = 76;
    const VARIANT_SHIFT: u32 = 62;
    let fixed_bits: u128 = (0b1111 << VERSION_SHIFT) | (0b11 << VARIANT_SHIFT);
    let version_and_variant: u128 = (4 << VERSION_SHIFT) | (0b10 << VARIANT_SHIFT);
    let number = (random_u128() & !fixed_bits) | version_and_variant;
    let mut text = *b"00000000-0000-0000-0000-000000000000";
    write_hex(text.iter_mut().filter(|digit| **digit != b'-'), number);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id_for(sent: &[&str], is_trusted: bool) -> String {
        let mut headers = HeaderMap::new();
        headers.insert("x_request_id", HeaderValue::from_static("forged"));
        for id in sent {
            headers.append(X_REQUEST_ID, id.parse().unwrap());
        }
        let id = set_request_id(&mut headers, is_trusted).unwrap();
        assert_eq!(Vec::from_iter(headers.values()), [&id]);
        id.to_str().unwrap().to_owned()
    }

    #[test]
    fn only_one_valid_id_from_a_trusted_proxy_is_kept() {
        assert_eq!(id_for(&["Root=1-ab"], true), "Root=1-ab");
        let long = "a".repeat(REQUEST_ID_BYTES_MAX + 1);
        let refused: [&[&str]; 5] = [&[], &[""], &["a\"b"], &["a", "b"], &[&long]];
        let mut ids = Vec::from(refused.map(|sent| id_for(sent, true)));
        ids.push(id_for(&["abc"], false));
        for id in &ids {
            let groups: Vec<_> = id.split('-').collect();
            assert_eq!(
                Vec::from_iter(groups.iter().map(|group| group.len())),
                [8, 4, 4, 4, 12]
            );
            assert!(groups[2].starts_with('4') && groups[3].starts_with(['8', '9', 'a', 'b']));
            assert_eq!(ids.iter().filter(|other| *other == id).count(), 1);
        }
    }
}
