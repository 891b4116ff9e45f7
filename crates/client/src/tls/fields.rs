//! Splits an X.509 certificate into its fields, so that it can be encoded again with changes.
//!
//! Source: RFC 5280, section 4.1.

use rustls::pki_types::CertificateDer;

use super::der::{Element, SEQUENCE, element, sequence};

/// The encoded version field of an X.509 version 3 certificate. Versions are numbered from 0, and a
/// version 1 certificate omits the field.
const VERSION_3: &[u8] = &[0xa0, 3, 0x02, 1, 2];
const POLICIES: &[u8] = &[0x55, 0x1d, 32];
const EXTENSIONS: u8 = 0xa3;
const OCTET_STRING: u8 = 0x04;
const BIT_STRING: u8 = 0x03;

/// The fields of an X.509 certificate, mostly still in their DER encoding.
pub(super) struct Fields<'a> {
    /// The original bytes of the part that the issuer has signed (`TBSCertificate`).
    pub signed: &'a [u8],
    /// The serial number, signature algorithm, issuer, validity, subject and public key, in order.
    main: [Element<'a>; 6],
    pub extensions: Vec<Extension<'a>>,
    /// The encoded signature algorithm, followed by the encoded signature value.
    signature: [&'a [u8]; 2],
}

pub(super) struct Extension<'a> {
    pub id: &'a [u8],
    pub value: Vec<u8>,
    /// The encoded elements that precede the value: the id, and the `critical` flag if present.
    head: Vec<u8>,
}

impl<'a> Extension<'a> {
    fn parse(encoded: &'a [u8]) -> Option<Extension<'a>> {
        let parts = sequence(encoded)?;
        let (value, head) = parts.split_last()?;
        Some(Extension {
            id: head.first()?.content,
            value: value.content.to_vec(),
            head: head.iter().flat_map(|part| part.whole).copied().collect(),
        })
    }

    fn encode(&self) -> Option<Vec<u8>> {
        let value = element(OCTET_STRING, &[&self.value])?;
        element(SEQUENCE, &[&self.head, &value])
    }
}

impl<'a> Fields<'a> {
    pub fn of(certificate: &'a [u8]) -> Option<Fields<'a>> {
        let [signed, algorithm, bits] = *sequence(certificate)? else {
            return None;
        };
        let all = sequence(signed.whole)?;
        let has_version = all.first()?.whole == VERSION_3;
        let (main, rest) = all.get(usize::from(has_version)..)?.split_first_chunk()?;

        let mut extensions = Vec::new();
        if let Some(list) = rest.iter().find(|field| field.tag == EXTENSIONS) {
            for extension in sequence(list.content)? {
                extensions.push(Extension::parse(extension.whole)?);
            }
        }
        Some(Fields {
            signed: signed.whole,
            main: *main,
            extensions,
            signature: [algorithm.whole, bits.whole],
        })
    }

    /// Removes the certificate policies. As in Go, any policy is acceptable, but webpki would
    /// reject the extension if it is marked as critical.
    pub fn without_policies(mut self) -> Fields<'a> {
        self.extensions.retain(|extension| extension.id != POLICIES);
        self
    }

    pub fn issuer(&self) -> Element<'a> {
        self.main[2]
    }

    pub fn subject(&self) -> Element<'a> {
        self.main[4]
    }

    /// Encodes the to-be-signed part of the certificate from the current fields, as version 3.
    pub fn body(&self) -> Option<Vec<u8>> {
        let mut all = Vec::new();
        for extension in &self.extensions {
            all.extend(extension.encode()?);
        }
        let extensions = if all.is_empty() {
            all
        } else {
            element(EXTENSIONS, &[&element(SEQUENCE, &[&all])?])?
        };
        element(
            SEQUENCE,
            &[
                VERSION_3,
                &self.main.map(|field| field.whole).concat(),
                &extensions,
            ],
        )
    }

    pub fn certificate(&self) -> Option<CertificateDer<'static>> {
        element(SEQUENCE, &[&self.body()?, &self.signature.concat()]).map(CertificateDer::from)
    }
}

/// Rewrites a certificate so that webpki can read its key and names: as X.509 version 3, and
/// without certificate policies. The signature of the result may be invalid.
pub fn readable<'a>(certificate: &CertificateDer<'a>) -> CertificateDer<'a> {
    Fields::of(certificate)
        .and_then(|fields| fields.without_policies().certificate())
        .unwrap_or_else(|| certificate.clone())
}

/// Signs the certificate `draft` again, after replacing its issuer with the exact bytes of the
/// subject of `ca`.
pub fn reissue(
    draft: &[u8],
    ca: &[u8],
    algorithm: &[u8],
    sign: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> Option<CertificateDer<'static>> {
    let algorithm = element(SEQUENCE, &[algorithm])?;
    let mut fields = Fields::of(draft)?;
    // `main[1]` is the signature algorithm, and `main[2]` is the issuer.
    fields.main[1].whole = &algorithm;
    fields.main[2] = Fields::of(ca)?.subject();
    let bits = element(BIT_STRING, &[&[0], &sign(&fields.body()?)?])?;
    Fields {
        signature: [&algorithm, &bits],
        ..fields
    }
    .certificate()
}
