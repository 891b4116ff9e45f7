//! Verifies chains from private CAs. webpki has the rules of the public web, and refuses forms that
//! Go and OpenSSL accept: version 1, a leaf that is marked as a CA, `anyExtendedKeyUsage`, and some
//! name constraints. This module checks those fields, and gives webpki copies without them.
//!
//! Invariants: each signature is verified over the original bytes. A CA whose removed fields forbid
//! the leaf never reaches webpki.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
    TrustAnchor, UnixTime, alg_id,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, OtherError, RootCertStore};

use super::der::{SEQUENCE, element, elements, sequence};
use super::fields::Fields;
use super::{constraints, provider};

const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const USAGES: &[u8] = &[0x55, 0x1d, 37];
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 37, 0];
/// Further ones are ignored.
const INTERMEDIATES_MAX: usize = 32;
const RSA_BYTES_MIN: usize = 2048 / 8;

/// The number is the last part of its extended key usage.
#[derive(Clone, Copy, Debug)]
pub enum Role {
    Server = 1,
    Client = 2,
}

/// The causes for which rustls has no variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error("the constraints of a CA forbid the certificate")]
    Constraints,
    #[error("a CA has an RSA key of less than 2048 bits")]
    WeakKey,
}

impl ChainError {
    pub fn of(error: &Error) -> Option<ChainError> {
        use webpki::Error::{
            EndEntityUsedAsCa, NameConstraintViolation, PathLenConstraintViolated,
        };
        let Error::InvalidCertificate(CertificateError::Other(OtherError(other))) = error else {
            return None;
        };
        match other.downcast_ref() {
            Some(EndEntityUsedAsCa | NameConstraintViolation | PathLenConstraintViolated) => {
                Some(ChainError::Constraints)
            }
            _ => other.downcast_ref().copied(),
        }
    }
}

impl From<ChainError> for Error {
    fn from(why: ChainError) -> Error {
        CertificateError::Other(OtherError(Arc::new(why))).into()
    }
}

/// Checks all but the host name.
///
/// # Errors
/// Why the chain does not lead to one of the roots.
pub fn verify(
    leaf: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    roots: &RootCertStore,
    role: Role,
    now: UnixTime,
) -> Result<(), Error> {
    let mut leaf = for_role(leaf, role)?;
    leaf.extensions.retain(|it| it.id != BASIC_CONSTRAINTS);
    let others = others.get(..INTERMEDIATES_MAX).unwrap_or(others);
    // Only a CA that has issued one of these can be the cause of a refusal.
    let is_issuer = |name: &[u8]| {
        leaf.issuer().content == name
            || others
                .iter()
                .filter_map(|it| Fields::of(it))
                .any(|it| it.issuer().content == name)
    };
    let mut copies = Copies::default();
    let mut left_out = None;
    let first = copies.add(&leaf)?;
    let others: Vec<_> = others
        .iter()
        .filter_map(|other| {
            let copy = for_role(other, role).and_then(|it| {
                copies.add(&intermediate(it, &leaf).ok_or(ChainError::Constraints)?)
            });
            if let Err(why) = &copy
                && Fields::of(other).is_some_and(|it| is_issuer(it.subject().content))
            {
                left_out = Some(why.clone());
            }
            copy.ok()
        })
        .collect();
    let issuers: Vec<_> = roots
        .roots
        .iter()
        .filter(|root| is_issuer(&root.subject))
        .collect();
    let usable = RootCertStore::from_iter(issuers.iter().filter_map(|root| anchor(root, &leaf)));
    let left_out =
        left_out.or((usable.len() < issuers.len()).then(|| ChainError::Constraints.into()));
    let all = provider().signature_verification_algorithms.all;
    let all: Vec<_> = all.iter().map(|it| OverOriginal(*it, &copies)).collect();
    let all: Vec<_> = all
        .iter()
        .map(|it| it as &dyn SignatureVerificationAlgorithm)
        .collect();
    let parsed = ParsedCertificate::try_from(&first)?;
    verify_server_cert_signed_by_trust_anchor(&parsed, &usable, &others, now, &all).map_err(
        |error| match error {
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => left_out.unwrap_or(error),
            _ if copies.has_weak_key.load(Ordering::Relaxed) => ChainError::WeakKey.into(),
            _ => error,
        },
    )
}

/// Checks and removes the extended key usages.
fn for_role(certificate: &[u8], role: Role) -> Result<Fields<'_>, Error> {
    let mut fields = Fields::of(certificate)
        .ok_or(CertificateError::BadEncoding)?
        .without_policies();
    let wanted = [ANY_USAGE, &[0x2b, 6, 1, 5, 5, 7, 3, role as u8]];
    let allows = |list: &[u8]| {
        sequence(list).is_some_and(|all| all.iter().any(|it| wanted.contains(&it.content)))
    };
    let is_allowed = fields
        .extensions
        .extract_if(.., |it| it.id == USAGES)
        .all(|it| allows(&it.value));
    if is_allowed {
        Ok(fields)
    } else {
        Err(CertificateError::InvalidPurpose.into())
    }
}

fn intermediate<'a>(mut ca: Fields<'a>, leaf: &Fields<'_>) -> Option<Fields<'a>> {
    for extension in ca
        .extensions
        .iter_mut()
        .filter(|it| it.id == NAME_CONSTRAINTS)
    {
        let left = constraints::apply(elements(&extension.value)?.first()?.content, leaf)?;
        extension.value = element(SEQUENCE, &[&left])?;
    }
    Some(ca)
}

fn anchor(root: &TrustAnchor<'static>, leaf: &Fields<'_>) -> Option<TrustAnchor<'static>> {
    let mut root = root.clone();
    if let Some(all) = &mut root.name_constraints {
        *all = constraints::apply(all, leaf)?.into();
    }
    Some(root)
}

#[derive(Debug, Default)]
struct Copies<'a> {
    /// The body of each copy, and of its original.
    bodies: Vec<(Vec<u8>, &'a [u8])>,
    has_weak_key: AtomicBool,
}

impl<'a> Copies<'a> {
    fn add(&mut self, fields: &Fields<'a>) -> Result<CertificateDer<'static>, Error> {
        let (body, copy) = fields
            .body()
            .zip(fields.certificate())
            .ok_or(CertificateError::BadEncoding)?;
        self.bodies.push((body, fields.signed));
        Ok(copy)
    }
}

#[derive(Debug)]
struct OverOriginal<'a>(&'a dyn SignatureVerificationAlgorithm, &'a Copies<'a>);

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(
        &self,
        key: &[u8],
        body: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let OverOriginal(algorithm, copies) = self;
        let is_weak =
            algorithm.public_key_alg_id() == alg_id::RSA_ENCRYPTION && key.len() < RSA_BYTES_MIN;
        copies.has_weak_key.fetch_or(is_weak, Ordering::Relaxed);
        let (_, original) = copies
            .bodies
            .iter()
            .find(|(copy, _)| copy == body)
            .ok_or(InvalidSignature)?;
        algorithm.verify_signature(key, original, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair};

    use super::*;

    #[test]
    fn no_byte_can_change_although_webpki_sees_a_copy() {
        let mut params = CertificateParams::new(["a".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let good = params
            .self_signed(&KeyPair::generate().unwrap())
            .unwrap()
            .der()
            .clone();
        let mut roots = RootCertStore::empty();
        roots.add(good.clone()).unwrap();
        let passes = |bytes: &[u8]| {
            [Role::Client, Role::Server]
                .map(|role| verify(&bytes.into(), &[], &roots, role, UnixTime::now()).is_ok())
        };
        assert_eq!(passes(&good), [true, false]);
        for at in 0..good.len() {
            let mut changed = good.to_vec();
            // This also turns clientAuth into serverAuth.
            changed[at] ^= 3;
            assert_eq!(
                [passes(&changed), passes(&good[..at])],
                [[false; 2]; 2],
                "{at}"
            );
        }
    }
}
