//! Which signing requests are accepted, and what is read from them.
//!
//! Source: RFC 2986; RFC 5480, section 2.1.1.

use rcgen::{CertificateParams, KeyPair, PublicKeyData as _, SanType};
use tribune_pki::RequestedNames;
use tribune_pki::built_in::{CertificateRequest, new_root, sign};
use tribune_pki::keys::to_pem;
use uuid::Uuid;

use super::{
    ED25519, HOUR, P256, P384, RSA, SERVICE_ID, TestCertificate, assert_outcome, der_of, leaf,
    server,
};

fn request(params: &CertificateParams, key: &str) -> String {
    let key = KeyPair::from_pem(key).unwrap();
    params.serialize_request(&key).unwrap().pem().unwrap()
}

fn with_damaged_signature(request: &str) -> String {
    let mut der = pem::parse(request).unwrap().into_contents();
    *der.last_mut().unwrap() ^= 1;
    to_pem("CERTIFICATE REQUEST", &der)
}

/// `expected` has the private key that the certificate must be for, or the error.
#[track_caller]
fn check_key(case: &str, request: &str, expected: Result<&str, &str>) {
    let root = new_root(Uuid::nil(), HOUR).unwrap();
    let signing_request = pem::parse(request).unwrap().into_contents();
    let request = CertificateRequest {
        signing_request,
        ..CertificateRequest::default()
    };
    let found = sign(&root, &request, HOUR)
        .map_err(|error| error.to_string())
        .map(|signed| {
            let der = der_of(&signed);
            let (_, certificate) = x509_parser::parse_x509_certificate(&der).unwrap();
            to_pem("PUBLIC KEY", certificate.public_key().raw)
        });
    match expected {
        Ok(private_key) => {
            let public_key = KeyPair::from_pem(private_key)
                .unwrap()
                .subject_public_key_info();
            assert_eq!(found, Ok(to_pem("PUBLIC KEY", &public_key)), "{case}");
        }
        Err(part) => assert_outcome(case, found, Err(part)),
    }
}

#[test]
fn a_certificate_is_for_the_key_that_has_signed_the_request() {
    let empty = CertificateParams::default();
    check_key("P-256 with SHA-256", &request(&empty, P256), Ok(P256));
    check_key("P-384 with SHA-384", &request(&empty, P384), Ok(P384));
    check_key("Ed25519", &request(&empty, ED25519), Ok(ED25519));
    check_key(
        "RSA with SHA-256",
        include_str!("testdata/rsa2048-sha256.csr"),
        Ok(RSA),
    );
    check_key(
        "P-256 with SHA-384",
        include_str!("testdata/p256-sha384.csr"),
        Ok(P256),
    );
    check_key(
        "P-384 with SHA-256",
        include_str!("testdata/p384-sha256.csr"),
        Ok(P384),
    );

    let invalid = Err("the signing request is invalid");
    check_key(
        "RSA with SHA-1",
        include_str!("testdata/rsa2048-sha1.csr"),
        invalid,
    );
    check_key(
        "RSA with 1024 bits",
        include_str!("testdata/rsa1024-sha256.csr"),
        invalid,
    );
    check_key(
        "a damaged signature",
        &with_damaged_signature(&request(&empty, P256)),
        invalid,
    );
    check_key(
        "a certificate",
        &TestCertificate::root("root").pem(),
        invalid,
    );
}

/// `expected` has the URIs, the DNS names and the addresses, or the error.
#[track_caller]
fn check_names(case: &str, request: &str, expected: Result<&str, &str>) {
    let found = RequestedNames::parse_pem(request)
        .map(|names| {
            format!(
                "{:?} {:?} {:?}",
                names.uris, names.dns_names, names.addresses
            )
        })
        .map_err(|error| error.to_string());
    assert_outcome(case, found, expected);
}

#[test]
fn a_request_may_name_uris_hosts_and_addresses() {
    let with_name = |name: SanType| {
        let mut params = CertificateParams::default();
        params.subject_alt_names.push(name);
        request(&params, P256)
    };
    let service = request(&leaf(&[SERVICE_ID, "web.example"]), P256);
    let service_names = format!(r#"["{SERVICE_ID}"] ["web.example"] []"#);
    let two_uris = request(&leaf(&["spiffe://a", "spiffe://b"]), P256);
    let address = with_name(SanType::IpAddress([192, 0, 2, 1].into()));
    let email = with_name(SanType::Rfc822Name("ann@example.com".try_into().unwrap()));
    check_names("no names", &request(&leaf(&[]), P256), Ok("[] [] []"));
    check_names(
        "a service with a host",
        &service,
        Ok(service_names.as_str()),
    );
    check_names(
        "two URIs",
        &two_uris,
        Ok(r#"["spiffe://a", "spiffe://b"] [] []"#),
    );
    check_names("an address", &address, Ok("[] [] [192.0.2.1]"));

    let invalid = Err("the signing request is invalid");
    check_names("an email address", &email, invalid);
    check_names(
        "a damaged signature",
        &with_damaged_signature(&service),
        invalid,
    );
    check_names(
        "a certificate",
        &TestCertificate::self_signed(server()).pem(),
        invalid,
    );
    check_names("an empty string", "", invalid);
}
