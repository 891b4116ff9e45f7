//! Splits an X.509 certificate into its fields, so that it can be encoded again with changes.
//!
//! Source: RFC 5280, section 4.1.

use rustls::pki_types::CertificateDer;

use super::der::{Element, SEQUENCE, element, sequence};

/// The encoded version field of an X.509 version 3 certificate. Versions are numbered from 0, and a
/// version 1 certificate omits the field.
const VERSION_3: &[u8] = &[0xa0, 3, 0x02, 1, 2];
/// The encoded id of the extension "certificate policies", 2.5.29.32.
const POLICIES: &[u8] = &[0x55, 0x1d, 32];

// The DER tags of the list of extensions, and of two basic types.
const EXTENSIONS: u8 = 0xa3;
const OCTET_STRING: u8 = 0x04;
const BIT_STRING: u8 = 0x03;

/// The fields of an X.509 certificate, mostly still in their DER encoding.
pub(super) struct Fields<'a> {
    /// The original bytes of the part that the issuer has signed (`TBSCertificate`).
    pub signed: &'a [u8],
    serial_number: Element<'a>,
    /// The signature algorithm, as named inside the signed part.
    algorithm: Element<'a>,
    issuer: Element<'a>,
    validity: Element<'a>,
    subject: Element<'a>,
    public_key: Element<'a>,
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
        let [signed, signature_algorithm, signature_value] = *sequence(certificate)? else {
            return None;
        };
        let signed_fields = sequence(signed.whole)?;
        let has_version = signed_fields.first()?.whole == VERSION_3;
        let after_version = signed_fields.get(usize::from(has_version)..)?;
        let (required, optional) = after_version.split_first_chunk::<6>()?;
        let [
            serial_number,
            algorithm,
            issuer,
            validity,
            subject,
            public_key,
        ] = *required;

        let mut extensions = Vec::new();
        if let Some(list) = optional.iter().find(|field| field.tag == EXTENSIONS) {
            for extension in sequence(list.content)? {
                extensions.push(Extension::parse(extension.whole)?);
            }
        }
        Some(Fields {
            signed: signed.whole,
            serial_number,
            algorithm,
            issuer,
            validity,
            subject,
            public_key,
            extensions,
            signature: [signature_algorithm.whole, signature_value.whole],
        })
    }

    /// Removes the certificate policies. As in Go, any policy is acceptable, but webpki would
    /// reject the extension if it is marked as critical.
    pub fn without_policies(mut self) -> Fields<'a> {
        self.extensions.retain(|extension| extension.id != POLICIES);
        self
    }

    pub fn issuer(&self) -> Element<'a> {
        self.issuer
    }

    pub fn subject(&self) -> Element<'a> {
        self.subject
    }

    /// Encodes the to-be-signed part of the certificate from the current fields, as version 3.
    pub fn body(&self) -> Option<Vec<u8>> {
        let mut extension_list = Vec::new();
        for extension in &self.extensions {
            extension_list.extend(extension.encode()?);
        }
        let extensions = if extension_list.is_empty() {
            Vec::new()
        } else {
            element(EXTENSIONS, &[&element(SEQUENCE, &[&extension_list])?])?
        };
        let required = [
            self.serial_number.whole,
            self.algorithm.whole,
            self.issuer.whole,
            self.validity.whole,
            self.subject.whole,
            self.public_key.whole,
        ];
        element(SEQUENCE, &[VERSION_3, &required.concat(), &extensions])
    }

    /// Encodes these fields as a whole certificate. The stored signature is copied as it is, so it
    /// is invalid if the caller has modified a signed field, for example by removing an extension.
    pub fn certificate(&self) -> Option<CertificateDer<'static>> {
        element(SEQUENCE, &[&self.body()?, &self.signature.concat()]).map(CertificateDer::from)
    }
}

/// Returns a copy of a certificate that webpki can parse. webpki rejects X.509 version 1 and
/// critical certificate policies, so the copy is version 3 and has no policies.
///
/// The changes can invalidate the issuer's signature. The copy is still good for reading the
/// certificate's public key and names.
pub fn readable<'a>(certificate: &CertificateDer<'a>) -> CertificateDer<'a> {
    Fields::of(certificate)
        .and_then(|fields| fields.without_policies().certificate())
        .unwrap_or_else(|| certificate.clone())
}

/// Turns `draft`, a certificate with a placeholder issuer, into one that `ca` has issued and
/// signed.
///
/// The issuer name is copied byte for byte from the subject of `ca`. A verifier finds the CA by
/// comparing those two names, and might not recognize a name that is encoded differently.
///
/// `algorithm` is the DER content of the signature's `AlgorithmIdentifier`, without the enclosing
/// `SEQUENCE`.
pub fn reissue(
    draft: &[u8],
    ca: &[u8],
    algorithm: &[u8],
    sign: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> Option<CertificateDer<'static>> {
    let algorithm = element(SEQUENCE, &[algorithm])?;
    let mut fields = Fields::of(draft)?;
    fields.algorithm.whole = &algorithm;
    fields.issuer = Fields::of(ca)?.subject();
    let signature = sign(&fields.body()?)?;
    // A bit string starts with the number of unused bits in its last byte.
    let bits = element(BIT_STRING, &[&[0], &signature])?;
    Fields {
        signature: [&algorithm, &bits],
        ..fields
    }
    .certificate()
}
