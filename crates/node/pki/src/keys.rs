//! The two forms of a P-256 key. ring reads PKCS #8; Consul and OpenSSL write SEC 1.
//!
//! Source: RFC 5915; RFC 5208, section 5.

use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use yasna::Tag;
use yasna::models::ObjectIdentifier;

const EC_KEY: &[u64] = &[1, 2, 840, 10045, 2, 1];
const P256: &[u64] = &[1, 2, 840, 10045, 3, 1, 7];

/// A key in either PEM form, as the bytes of PKCS #8. None unless it is a P-256 key.
pub fn pkcs8(pem: &str) -> Option<Vec<u8>> {
    let der = match PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()? {
        PrivateKeyDer::Sec1(key) => yasna::construct_der(|out| {
            out.write_sequence(|out| {
                out.next().write_u8(0);
                out.next().write_sequence(|out| {
                    for id in [EC_KEY, P256] {
                        out.next().write_oid(&ObjectIdentifier::from_slice(id));
                    }
                });
                out.next().write_bytes(key.secret_sec1_der());
            });
        }),
        key => key.secret_der().to_vec(),
    };
    rcgen::KeyPair::try_from(&*der)
        .ok()?
        .is_compatible(&rcgen::PKCS_ECDSA_P256_SHA256)
        .then_some(der)
}

/// A key that [`super::built_in::new_key`] has made, as an `EC PRIVATE KEY`.
pub fn sec1(pem: &str) -> Option<String> {
    let parts =
        |der: &[u8]| yasna::parse_der(der, |it| it.collect_sequence_of(|it| it.read_der())).ok();
    let inner = yasna::parse_der(parts(&pkcs8(pem)?)?.get(2)?, |it| it.read_bytes()).ok()?;
    let [version, secret, public] = parts(&inner)?.try_into().ok()?;
    let der = yasna::construct_der(|out| {
        out.write_sequence(|out| {
            out.next().write_der(&version);
            out.next().write_der(&secret);
            out.next().write_tagged(Tag::context(0), |it| {
                it.write_oid(&ObjectIdentifier::from_slice(P256))
            });
            out.next().write_der(&public);
        });
    });
    Some(to_pem("EC PRIVATE KEY", &der))
}

pub fn to_pem(label: &str, der: &[u8]) -> String {
    let form = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&pem::Pem::new(label, der), form)
}
