//! Which private keys the built-in CA reads, and in which forms.
//!
//! Source: RFC 5915; RFC 5208, section 5.

use rcgen::KeyPair;
use tribune_pki::keys::{pkcs8, sec1};

use super::{ED25519, P256, P256_SEC1, P384, P384_SEC1, RSA, SECP256K1};

/// `openssl ecparam -genkey` writes this before the key, unless it gets `-noout`.
const CURVE: &str =
    "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";

#[test]
fn only_a_p256_key_is_read() {
    let original = KeyPair::from_pem(P256).unwrap();
    let check = |case: &str, pem: &str, is_read: bool| {
        let key = pkcs8(pem).map(|der| KeyPair::try_from(der).unwrap());
        let public_key = key.as_ref().map(KeyPair::public_key_raw);
        assert_eq!(
            public_key,
            is_read.then_some(original.public_key_raw()),
            "{case}"
        );
    };
    check("PKCS #8", P256, true);
    check("SEC 1", P256_SEC1, true);
    check(
        "SEC 1 after its curve",
        &format!("{CURVE}{P256_SEC1}"),
        true,
    );
    check(
        "the line breaks of Windows",
        &P256.replace('\n', "\r\n"),
        true,
    );
    check("P-384 as PKCS #8", P384, false);
    check("P-384 as SEC 1", P384_SEC1, false);
    check("another curve of 256 bits", SECP256K1, false);
    check("Ed25519", ED25519, false);
    check("RSA", RSA, false);
    check("a public key", &original.public_key_pem(), false);
    check("an empty string", "", false);
}

#[test]
fn a_key_is_written_as_openssl_writes_it() {
    assert_eq!(sec1(P256).as_deref(), Some(P256_SEC1));
    assert_eq!(sec1(P384), None);
}
