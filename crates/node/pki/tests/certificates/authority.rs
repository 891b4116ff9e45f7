//! Which CAs can sign, and what their certificates allow.
//!
//! Source: RFC 5280, section 4.2.1; the SPIFFE standard "X509-SVID", section 4;
//! docs/reference/details/encryption.md, "Which certificates are accepted".

use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::UnixTime;
use tribune_pki::{
    Authority, CertificateInfo, LeafSpec, LeafUse, PemPair, RootSpec, TlsFault, verify_chain,
};

use super::{
    ED25519, HOUR, P256, P256_SEC1, P384, P384_SEC1, RSA, SECP256K1, SERVER_NAME, TestCertificate,
    assert_outcome, ca, der_of, expired, server,
};

const DAY: Duration = Duration::from_hours(24);

fn root_spec(common_name: &str) -> RootSpec {
    RootSpec {
        common_name: common_name.to_owned(),
        valid_for: DAY,
        ..RootSpec::default()
    }
}

fn leaf_spec() -> LeafSpec {
    LeafSpec {
        common_name: "leaf".to_owned(),
        valid_for: HOUR,
        ..LeafSpec::default()
    }
}

fn load(pair: &PemPair) -> Authority {
    Authority::load(pair.certificate.as_bytes(), pair.key.as_bytes()).unwrap()
}

fn info(pair: &PemPair) -> CertificateInfo {
    CertificateInfo::parse(&der_of(&pair.certificate)).unwrap()
}

/// Loads a CA and signs with it. `expected` has the issuer of the new certificate, or the error.
#[track_caller]
fn check_load(case: &str, certificates: &str, key: &str, expected: Result<&str, &str>) {
    let authority = Authority::load(certificates.as_bytes(), key.as_bytes());
    let signed = authority.and_then(|authority| authority.create(&leaf_spec()));
    let found = signed
        .map(|pair| info(&pair).issuer)
        .map_err(|error| error.to_string());
    assert_outcome(case, found, expected);
}

#[test]
fn a_ca_signs_with_each_documented_kind_of_key() {
    let root = |key: &str| root_spec("root").create(Some(key)).unwrap().certificate;
    let p256 = root(P256);
    let p384 = root(P384);
    let rsa = root(RSA);
    check_load("P-256 as PKCS #8", &p256, P256, Ok("root"));
    check_load("P-256 as SEC 1", &p256, P256_SEC1, Ok("root"));
    check_load("P-384 as PKCS #8", &p384, P384, Ok("root"));
    check_load("P-384 as SEC 1", &p384, P384_SEC1, Ok("root"));
    check_load("Ed25519", &root(ED25519), ED25519, Ok("root"));
    check_load("RSA as PKCS #8", &rsa, RSA, Ok("root"));
    check_load(
        "RSA as PKCS #1",
        &rsa,
        include_str!("testdata/rsa2048-pkcs1.key"),
        Ok("root"),
    );

    let no_key = Err("its key file has no RSA, P-256");
    check_load(
        "RSA with 1024 bits",
        &rsa,
        include_str!("testdata/rsa1024.key"),
        no_key,
    );
    check_load("Ed448", &p256, include_str!("testdata/ed448.key"), no_key);
    check_load("secp256k1", &p256, SECP256K1, no_key);
    check_load("a certificate as the key", &p256, &p256, no_key);
}

#[test]
fn a_ca_needs_a_valid_ca_certificate_for_its_key() {
    let root = TestCertificate::root("root");
    let intermediate = root.sign(ca("intermediate"));
    let bundle = format!("{}{}", intermediate.pem(), root.pem());
    let leaf = root.sign(server());
    let old = TestCertificate::self_signed(expired(ca("old")));
    let key = |certificate: &TestCertificate| certificate.key.serialize_pem();
    let no_ca = Err("no CA that matches the key");
    check_load(
        "the first of a bundle",
        &bundle,
        &key(&intermediate),
        Ok("intermediate"),
    );
    check_load("the last of a bundle", &bundle, &key(&root), Ok("root"));
    check_load("the key of another CA", &bundle, &key(&old), no_ca);
    check_load("a leaf", &leaf.pem(), &key(&leaf), no_ca);
    check_load("no certificate", "", &key(&root), no_ca);
    check_load(
        "an expired CA",
        &old.pem(),
        &key(&old),
        Err("it has expired"),
    );
}

#[test]
fn a_key_that_fails_to_sign_is_named_as_the_cause() {
    let root = root_spec("root").create(Some(RSA)).unwrap();
    let key = pem::parse(include_str!("testdata/rsa2048-pkcs1.key")).unwrap();
    // This byte is part of the key's second CRT exponent, which is not checked until the key signs.
    let mut der = key.contents().to_vec();
    let position = der.len() - 200;
    der[position] ^= 1;
    let damaged = pem::encode(&pem::Pem::new(key.tag(), der));

    check_load(
        "a damaged RSA key",
        &root.certificate,
        &damaged,
        Err("the CA's key failed to sign"),
    );
}

/// The basic constraints, the key usages and the extended key usages of a certificate.
fn describe_uses(pair: &PemPair) -> String {
    let der = der_of(&pair.certificate);
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
    let constraints = certificate.basic_constraints().unwrap().unwrap();
    let key_usage = certificate.key_usage().unwrap().unwrap();
    assert!(constraints.critical && key_usage.critical);

    let role = match (constraints.value.ca, constraints.value.path_len_constraint) {
        (false, _) => "leaf".to_owned(),
        (true, None) => "CA".to_owned(),
        (true, Some(length)) => format!("CA with path length {length}"),
    };
    let mut uses = format!("{role}: {}", key_usage.value);
    if let Some(extended) = certificate.extended_key_usage().unwrap() {
        if extended.value.client_auth {
            uses.push_str(", clientAuth");
        }
        if extended.value.server_auth {
            uses.push_str(", serverAuth");
        }
    }
    uses
}

#[test]
fn a_certificate_allows_only_its_use() {
    let root = root_spec("root").create(None).unwrap();
    assert_eq!(
        describe_uses(&root),
        "CA: Digital Signature, Key Cert Sign, CRL Sign"
    );
    let authority = load(&root);
    for (used_by, expected) in [
        (
            LeafUse::Agent,
            "leaf: Digital Signature, clientAuth, serverAuth",
        ),
        (LeafUse::Command, "leaf: Digital Signature, clientAuth"),
        (
            LeafUse::Intermediate,
            "CA with path length 0: Digital Signature, Key Cert Sign, CRL Sign",
        ),
    ] {
        let signed = authority
            .create(&LeafSpec {
                used_by,
                ..leaf_spec()
            })
            .unwrap();
        assert_eq!(describe_uses(&signed), expected, "{used_by:?}");
    }
}

#[test]
fn a_certificate_starts_a_minute_early_and_never_outlasts_its_ca() {
    let root = root_spec("root").create(None).unwrap();
    let authority = load(&root);
    let root_end_s = info(&root).not_after_s;
    let check = |case: &str, valid_for: Duration, expected: Result<&str, &str>| {
        let signed = authority.create(&LeafSpec {
            valid_for,
            ..leaf_spec()
        });
        let found = signed.map_err(|error| error.to_string()).map(|pair| {
            let leaf = info(&pair);
            if leaf.not_after_s == root_end_s {
                "ends with its CA".to_owned()
            } else {
                format!("lasts {} s", leaf.not_after_s - leaf.not_before_s)
            }
        });
        assert_outcome(case, found, expected);
    };
    check("an hour", HOUR, Ok("lasts 3660 s"));
    check("as long as the CA", DAY, Ok("ends with its CA"));
    check("longer than the CA", 365 * DAY, Ok("ends with its CA"));
    check(
        "nine thousand years",
        9000 * 365 * DAY,
        Err("after the year 9999"),
    );
}

#[test]
fn a_ca_for_some_domains_signs_no_other_name() {
    let domains = vec!["consul".to_owned(), "localhost".to_owned()];
    let authority = load(
        &RootSpec {
            domains,
            ..root_spec("root")
        }
        .create(None)
        .unwrap(),
    );
    let check = |case: &str, names: &[&str], expected: Result<&str, &str>| {
        let dns_names = names.iter().map(|name| name.to_string()).collect();
        let signed = authority.create(&LeafSpec {
            dns_names,
            ..leaf_spec()
        });
        let found = signed
            .map(|pair| info(&pair).issuer)
            .map_err(|error| error.to_string());
        assert_outcome(case, found, expected);
    };
    let forbidden = Err("violates the name constraints");
    check("a name below a domain", &[SERVER_NAME], Ok("root"));
    check("a domain itself", &["localhost"], Ok("root"));
    check("another domain", &["web.example"], forbidden);
    check(
        "a domain with the same ending",
        &["web.notconsul"],
        forbidden,
    );
    check("one name of two", &[SERVER_NAME, "web.example"], forbidden);
    check(
        "a name that is not ASCII",
        &["bücher.consul"],
        Err("cannot create the certificate"),
    );
}

#[test]
fn a_leaf_is_trusted_through_a_renewed_or_cross_signed_root() {
    let old = root_spec("old").create(None).unwrap();
    let new = root_spec("new").create(None).unwrap();
    let renewed = root_spec("new").create(Some(new.key.as_str())).unwrap();
    let same_name = root_spec("new").create(None).unwrap();
    let cross_signature = load(&old).cross_sign(&new.certificate).unwrap();
    let leaf = load(&new).create(&leaf_spec()).unwrap().certificate;
    let check = |case: &str, chain: &[&str], root: &PemPair, expected: Result<(), TlsFault>| {
        let chain: Vec<_> = chain.iter().map(|pem| der_of(pem)).collect();
        let mut roots = RootCertStore::empty();
        roots.add(der_of(&root.certificate)).unwrap();
        assert_eq!(
            verify_chain(&chain, &roots, UnixTime::now()).map(|_| ()),
            expected,
            "{case}"
        );
    };
    let alone = [leaf.as_str()];
    let crossed = [leaf.as_str(), cross_signature.as_str()];
    check("its own root", &alone, &new, Ok(()));
    check(
        "a root with the same name and key",
        &alone,
        &renewed,
        Ok(()),
    );
    check(
        "a root with only the same name",
        &alone,
        &same_name,
        Err(TlsFault::OtherCa),
    );
    check("the old root", &alone, &old, Err(TlsFault::OtherCa));
    check(
        "the old root, with the cross-signature",
        &crossed,
        &old,
        Ok(()),
    );
    check(
        "its own root, with the cross-signature",
        &crossed,
        &new,
        Ok(()),
    );
}
