//! Which public keys are read, and which signatures each one verifies.
//!
//! Python's `cryptography` 48 made the keys and JWTs in `testdata/`; the private keys are not kept.
//! Source: RFC 7517, section 4; RFC 7518, sections 3 and 6; RFC 8037;
//! docs/reference/details/consul-differences.md.

use serde_json::{Value, json};

use super::{CA, changed};
use crate::login::keys::{PublicKey, decode};

/// Each key by its name, as `pem` and as `jwk`.
fn keys() -> Value {
    include_str!("testdata/keys.json").parse().unwrap()
}

/// The algorithms whose JWT this key has signed. None if the key was not read.
fn verified_by(key: Option<PublicKey>) -> Option<String> {
    let key = key?;
    let tokens: Value = include_str!("testdata/tokens.json").parse().unwrap();
    let mut algorithms = Vec::new();
    for (algorithm, token) in tokens.as_object().unwrap() {
        let (message, signature) = token.as_str().unwrap().rsplit_once('.').unwrap();
        let signature = decode(signature).unwrap();
        if key.has_signed(algorithm, message, &signature) {
            assert!(
                !key.has_signed(algorithm, "another message", &signature),
                "{algorithm}"
            );
            algorithms.push(algorithm.as_str());
        }
    }
    Some(algorithms.join(" "))
}

#[test]
fn each_key_verifies_only_the_algorithms_of_its_kind() {
    let keys = keys();
    for (name, expected) in [
        ("RSA 2048", Some("RS256 RS384 RS512 PS256 PS384 PS512")),
        ("P-256", Some("ES256")),
        ("P-384", Some("ES384")),
        ("Ed25519", Some("EdDSA")),
        ("RSA 1024", None),
        ("P-521", None),
        ("Ed448", None),
    ] {
        let from_pem = PublicKey::from_pem(keys[name]["pem"].as_str().unwrap());
        assert_eq!(verified_by(from_pem).as_deref(), expected, "{name} as PEM");
        let from_jwk = PublicKey::from_jwk(&keys[name]["jwk"]);
        assert_eq!(
            verified_by(from_jwk).as_deref(),
            expected,
            "{name} as a JWK"
        );
    }
}

#[test]
fn a_pem_string_has_one_public_key_or_one_certificate() {
    let keys = keys();
    let pem = keys["P-256"]["pem"].as_str().unwrap();
    for (case, text, expected) in [
        ("a certificate", CA.to_owned(), true),
        ("a byte-order mark", format!("\u{feff}{pem}"), true),
        (
            "the line breaks of Windows",
            pem.replace('\n', "\r\n"),
            true,
        ),
        ("two keys", format!("{pem}{pem}"), false),
        ("a certificate and a key", format!("{CA}{pem}"), false),
        (
            "the label of a private key",
            pem.replace("PUBLIC", "PRIVATE"),
            false,
        ),
        (
            "a certificate with a key's label",
            CA.replace("CERTIFICATE", "PUBLIC KEY"),
            false,
        ),
        ("a shared secret", "secret".to_owned(), false),
    ] {
        assert_eq!(PublicKey::from_pem(&text).is_some(), expected, "{case}");
    }
}

#[test]
fn a_jwk_must_be_a_complete_public_key_for_signatures() {
    let keys = keys();
    for (case, name, changes, expected) in [
        (
            "for signatures",
            "P-256",
            json!({ "use": "sig", "kid": "1", "alg": "ES256" }),
            true,
        ),
        ("for encryption", "P-256", json!({ "use": "enc" }), false),
        (
            "a shared secret",
            "P-256",
            json!({ "kty": "oct", "k": "c2VjcmV0" }),
            false,
        ),
        ("no type", "P-256", json!({ "kty": null }), false),
        (
            "another curve of 256 bits",
            "P-256",
            json!({ "crv": "secp256k1" }),
            false,
        ),
        (
            "a curve for key agreement",
            "Ed25519",
            json!({ "crv": "X25519" }),
            false,
        ),
        (
            "a number that is not base64",
            "Ed25519",
            json!({ "x": "*" }),
            false,
        ),
        ("no modulus", "RSA 2048", json!({ "n": null }), false),
    ] {
        let key = changed(keys[name]["jwk"].clone(), &changes);
        assert_eq!(PublicKey::from_jwk(&key).is_some(), expected, "{case}");
    }
}
