//! A certificate taken apart, so that it can be put together with other fields.
//!
//! Source: RFC 5280, section 4.1.

use rustls::pki_types::CertificateDer;

use super::der::{Element, SEQUENCE, element, sequence};

/// The first field of a certificate. It counts from 0, and version 1 lacks it.
const VERSION_3: &[u8] = &[0xa0, 3, 0x02, 1, 2];
const POLICIES: &[u8] = &[0x55, 0x1d, 32];
const EXTENSIONS: u8 = 0xa3;
const OCTET_STRING: u8 = 0x04;
const BIT_STRING: u8 = 0x03;

pub(super) struct Fields<'a> {
    /// The part that the issuer has signed.
    pub signed: &'a [u8],
    /// Serial number, algorithm, issuer, validity, subject and key.
    main: [Element<'a>; 6],
    pub extensions: Vec<Extension<'a>>,
    /// Its algorithm, and its bits.
    signature: [&'a [u8]; 2],
}

pub(super) struct Extension<'a> {
    pub id: &'a [u8],
    pub value: Vec<u8>,
    /// The elements before the value.
    head: Vec<u8>,
}

impl<'a> Fields<'a> {
    pub fn of(certificate: &'a [u8]) -> Option<Fields<'a>> {
        let [signed, algorithm, bits] = *sequence(certificate)? else {
            return None;
        };
        let all = sequence(signed.whole)?;
        let (main, rest) = all
            .get(usize::from(all.first()?.whole == VERSION_3)..)?
            .split_first_chunk()?;
        let list = rest
            .iter()
            .find(|it| it.tag == EXTENSIONS)
            .map_or(Some(Vec::new()), |it| sequence(it.content))?;
        let extensions = list.iter().map(|it| {
            let parts = sequence(it.whole)?;
            let (value, head) = parts.split_last()?;
            Some(Extension {
                id: head.first()?.content,
                value: value.content.to_vec(),
                head: head.iter().flat_map(|it| it.whole).copied().collect(),
            })
        });
        Some(Fields {
            signed: signed.whole,
            main: *main,
            extensions: extensions.collect::<Option<_>>()?,
            signature: [algorithm.whole, bits.whole],
        })
    }

    /// Any policy is acceptable, as in Go. webpki would refuse a critical list of them.
    pub fn without_policies(mut self) -> Fields<'a> {
        self.extensions.retain(|it| it.id != POLICIES);
        self
    }

    pub fn issuer(&self) -> Element<'a> {
        self.main[2]
    }

    pub fn subject(&self) -> Element<'a> {
        self.main[4]
    }

    /// The part to sign, in version 3 and with the fields as they are now.
    pub fn body(&self) -> Option<Vec<u8>> {
        let all = self
            .extensions
            .iter()
            .map(|it| element(SEQUENCE, &[&it.head, &element(OCTET_STRING, &[&it.value])?]));
        let all = all.collect::<Option<Vec<_>>>()?.concat();
        let extensions = if all.is_empty() {
            all
        } else {
            element(EXTENSIONS, &[&element(SEQUENCE, &[&all])?])?
        };
        element(
            SEQUENCE,
            &[
                VERSION_3,
                &self.main.map(|it| it.whole).concat(),
                &extensions,
            ],
        )
    }

    pub fn certificate(&self) -> Option<CertificateDer<'static>> {
        element(SEQUENCE, &[&self.body()?, &self.signature.concat()]).map(CertificateDer::from)
    }
}

/// A certificate in version 3, the only one whose key and names webpki reads. Its signature may
/// not fit any more.
pub fn readable<'a>(certificate: &CertificateDer<'a>) -> CertificateDer<'a> {
    Fields::of(certificate)
        .and_then(|it| it.without_policies().certificate())
        .unwrap_or_else(|| certificate.clone())
}

/// Signs a certificate again, with the exact bytes of the CA's name as its issuer.
pub fn reissue(
    draft: &[u8],
    ca: &[u8],
    algorithm: &[u8],
    sign: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> Option<CertificateDer<'static>> {
    let algorithm = element(SEQUENCE, &[algorithm])?;
    let mut fields = Fields::of(draft)?;
    (fields.main[1].whole, fields.main[2]) = (&algorithm, Fields::of(ca)?.subject());
    let bits = element(BIT_STRING, &[&[0], &sign(&fields.body()?)?])?;
    Fields {
        signature: [&algorithm, &bits],
        ..fields
    }
    .certificate()
}
