//! Signs a DNS message with a shared key, and verifies the signature of its response.
//!
//! Source: RFC 8945, sections 4 and 5.

use ring::hmac;

use crate::message::{
    CLASS_ANY, RecordType, Signature, add_to_additional_count, put_with_length, put_words,
};
use crate::tsig_key::TsigKey;

/// The seconds by which this clock and the server's may differ, as the RFC recommends.
const CLOCK_SKEW_S_MAX: u16 = 300;
const NO_ERROR: u16 = 0;
const NO_OTHER_DATA: u16 = 0;

pub(crate) struct SignedRequest<'a> {
    pub message: Vec<u8>,
    key: &'a TsigKey,
    mac: hmac::Tag,
}

impl<'a> SignedRequest<'a> {
    /// Appends a TSIG record to `message`. `now_s` is the time in seconds since 1970.
    pub fn new(mut message: Vec<u8>, key: &'a TsigKey, now_s: i64) -> SignedRequest<'a> {
        // The time takes six bytes, and the allowed skew the remaining two.
        let timers = ((now_s << 16) | i64::from(CLOCK_SKEW_S_MAX)).to_be_bytes();
        let signed = [message.as_slice(), &variables(key, timers)].concat();
        let mac = hmac::sign(&key.secret, &signed);

        let mut data = key.algorithm.clone();
        data.extend(timers);
        put_with_length(&mut data, mac.as_ref());
        let original_id = message.iter().take(2);
        data.extend(original_id);
        put_words(&mut data, &[NO_ERROR, NO_OTHER_DATA]);

        message.extend(&key.name);
        put_words(&mut message, &[RecordType::TSIG.0, CLASS_ANY]);
        message.extend(0_u32.to_be_bytes());
        put_with_length(&mut message, &data);
        add_to_additional_count(&mut message, 1);
        SignedRequest { message, key, mac }
    }

    /// True if `signature` was made with the key, for a successful response to this very request.
    pub fn is_answered_by(&self, signature: &Signature) -> bool {
        let mut signed = Vec::new();
        put_with_length(&mut signed, self.mac.as_ref());
        signed.extend(&signature.signed_message);
        signed.extend(variables(self.key, signature.timers));
        hmac::verify(&self.key.secret, &signed, &signature.mac).is_ok()
    }
}

/// Returns the fields of the TSIG record that the signature covers in addition to the message.
fn variables(key: &TsigKey, timers: [u8; 8]) -> Vec<u8> {
    let mut fields = key.name.clone();
    put_words(&mut fields, &[CLASS_ANY]);
    let ttl_s = 0_u32;
    fields.extend(ttl_s.to_be_bytes());
    fields.extend(&key.algorithm);
    fields.extend(timers);
    put_words(&mut fields, &[NO_ERROR, NO_OTHER_DATA]);
    fields
}

/// The messages in these tests were signed with dnspython 2.9.2.
#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::prelude::BASE64_STANDARD;

    use super::*;
    use crate::message::{Response, query};
    use crate::tsig_key::tests::settings;

    const REQUEST: &str = "AAcBAAABAAAAAAABAWEAAAYAAQRhY21lAAD6AP8AAAAAAD0LaG1hYy1zaGEyNTYAAABx\
        P7MAASwAIDMJFNe/IC+uAAupXCzCwje96vjp7zZemk7KjRJt1yQoAAcAAAAA";
    const RESPONSE: &str = "AAeBAAABAAAAAAABAWEAAAYAAQRhY21lAAD6AP8AAAAAAD0LaG1hYy1zaGEyNTYAAABx\
        P7MAASwAIOxAo7lA2a5TqICL3DNyJ7qce/MD8Pm6+dglPVDcNFkMAAcAAAAA";

    #[test]
    fn a_request_is_signed_and_only_its_unchanged_response_is_accepted() {
        let key = TsigKey::parse("c2VjcmV0", &settings(Some("acme"))).unwrap();
        let sign = |now_s| SignedRequest::new(query(7, "a", RecordType::SOA).unwrap(), &key, now_s);
        let request = sign(1_900_000_000);
        assert_eq!(BASE64_STANDARD.encode(&request.message), REQUEST);

        let signature_of = |message: &[u8]| Response::decode(message).unwrap().signature.unwrap();
        let mut response = BASE64_STANDARD.decode(RESPONSE).unwrap();
        assert!(request.is_answered_by(&signature_of(&response)));
        assert!(!sign(1_900_000_001).is_answered_by(&signature_of(&response)));
        response[3] ^= 1;
        assert!(!request.is_answered_by(&signature_of(&response)));
    }
}
