//! Which certificates end a handshake on the HTTPS port, and between the proxies of the mesh.
//!
//! Source: RFC 5280, section 6.1; RFC 9525, section 6.3.

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use rustls::{CertificateError, Error};
use tribune_client::tls::provider;
use tribune_pki::TlsFault::{Expired, OtherCa, Unusable, Usage};
use tribune_pki::{CheckVerifier, ClientVerifier, TlsFault};

use super::{
    AGENT_ID, SERVICE_ID, TestCertificate, ca, der_chain, expired, leaf, server, server_for,
};

fn client_verifier(root: &TestCertificate) -> ClientVerifier {
    ClientVerifier::new(
        root.as_roots(),
        provider().signature_verification_algorithms,
    )
}

#[test]
fn a_client_of_https_needs_a_client_certificate_from_the_ca() {
    let root = TestCertificate::root("root");
    let verifier = client_verifier(&root);
    let check = |case: &str, chain: &[&TestCertificate], expected: Result<(), TlsFault>| {
        let chain = der_chain(chain);
        let verified = verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::now());
        let found = verified
            .map(|_| ())
            .map_err(|error| TlsFault::of(&error).unwrap());
        assert_eq!(found, expected, "{case}");
    };
    let middle = root.sign(ca("middle"));
    check("any name", &[&root.sign(leaf(&["web.example"]))], Ok(()));
    check("a client agent", &[&root.sign(leaf(&[AGENT_ID]))], Ok(()));
    check(
        "only clientAuth",
        &[&root.sign(server_for(&[ClientAuth]))],
        Ok(()),
    );
    check(
        "an intermediate",
        &[&middle.sign(server()), &middle],
        Ok(()),
    );
    check(
        "only serverAuth",
        &[&root.sign(server_for(&[ServerAuth]))],
        Err(Usage),
    );
    check("expired", &[&root.sign(expired(server()))], Err(Expired));
    check(
        "another CA",
        &[&TestCertificate::root("other").sign(server())],
        Err(OtherCa),
    );
    check(
        "a service",
        &[&root.sign(leaf(&[SERVICE_ID]))],
        Err(Unusable),
    );
}

#[test]
fn a_client_certificate_is_required_unless_that_is_turned_off() {
    let root = TestCertificate::root("root");
    let required = client_verifier(&root);
    let optional = client_verifier(&root).with_required(false);
    assert!(required.client_auth_mandatory());
    assert!(!optional.client_auth_mandatory());
    assert!(required.is_like(&client_verifier(&root)));
    assert!(!required.is_like(&optional));
    assert!(!required.is_like(&client_verifier(&TestCertificate::root("root"))));
}

fn accept(_: &CertificateDer<'_>, _: &[CertificateDer<'_>], _: UnixTime) -> Result<(), Error> {
    Ok(())
}

fn refuse(_: &CertificateDer<'_>, _: &[CertificateDer<'_>], _: UnixTime) -> Result<(), Error> {
    Err(CertificateError::UnknownIssuer.into())
}

#[test]
fn a_function_decides_first_and_then_optionally_the_host_name() {
    let shown = TestCertificate::self_signed(leaf(&["db.example", "*.web.example"])).der;
    let any_name = CheckVerifier::new(Box::new(accept));
    let by_name = CheckVerifier::with_host_names(Box::new(accept));
    let refusing = CheckVerifier::with_host_names(Box::new(refuse));
    for (case, verifier, dialled, expected) in [
        ("names do not count", &any_name, "other.example", true),
        ("its name", &by_name, "db.example", true),
        ("another name", &by_name, "other.example", false),
        ("one label for a wildcard", &by_name, "a.web.example", true),
        (
            "two labels for a wildcard",
            &by_name,
            "a.b.web.example",
            false,
        ),
        ("an address", &by_name, "192.0.2.1", true),
        ("its name, but refused", &refusing, "db.example", false),
        ("an address, but refused", &refusing, "192.0.2.1", false),
    ] {
        let name = ServerName::try_from(dialled).unwrap();
        let verified = verifier.verify_server_cert(&shown, &[], &name, &[], UnixTime::now());
        assert_eq!(verified.is_ok(), expected, "{case}");
    }
    assert!(any_name.client_auth_mandatory());
    assert!(
        any_name
            .verify_client_cert(&shown, &[], UnixTime::now())
            .is_ok()
    );
    assert!(
        refusing
            .verify_client_cert(&shown, &[], UnixTime::now())
            .is_err()
    );
}
