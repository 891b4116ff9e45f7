//! What holds for any bytes. The property tests and the fuzzer both check it.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tribune_api::acl::Token;
use tribune_api::catalog::CatalogRegistration;
use tribune_api::prepared_query::PreparedQuery;
use tribune_api::session::Session;
use tribune_archive::EntryRequest;
use tribune_gossip::ConsulEvent;

use crate::msgpack::scan::{Scanner, split_value};
use crate::msgpack::{decode, encode};

/// # Panics
/// If a property does not hold.
pub fn check(bytes: &[u8]) {
    let length = split_value(bytes).ok().map(|(value, _)| value.len());
    assert_eq!(length_in_pieces(bytes), length);
    if decode::<Value>(bytes).is_ok() {
        assert!(length.is_some(), "only the decoder finds a value");
    }
    check_encoding::<Value>(bytes);
    check_encoding::<CatalogRegistration>(bytes);
    check_encoding::<PreparedQuery>(bytes);
    check_encoding::<Session>(bytes);
    check_encoding::<Token>(bytes);
    if let Ok(request) = EntryRequest::decode(bytes) {
        let _ = request.entry.to_row();
    }
    if let Some(event) = ConsulEvent::decode("consul:event:deploy", bytes) {
        let (name, payload) = event.encode();
        assert_eq!(ConsulEvent::decode(&name, &payload), Some(event));
    }
}

/// Scans bytes that arrive one at a time, and keeps none of them.
fn length_in_pieces(bytes: &[u8]) -> Option<usize> {
    let mut scanner = Scanner::default();
    let mut buffer = Vec::new();
    for (byte, count) in bytes.iter().zip(1..) {
        buffer.push(*byte);
        if scanner.advance(&buffer).ok()?.is_some() {
            return Some(count);
        }
        scanner.discard(&mut buffer);
    }
    None
}

/// What the decoder accepts is encoded as one whole value, which it accepts again.
fn check_encoding<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let Ok(value) = decode::<T>(bytes) else {
        return;
    };
    let encoded = encode(&value).expect("a decoded value has an encoding");
    assert_eq!(split_value(&encoded), Ok((&encoded[..], &[][..])));
    assert_eq!(decode::<T>(&encoded).err(), None);
}
