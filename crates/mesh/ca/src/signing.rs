//! Issues the mesh's certificates: service leaves, intermediates for secondaries, and new roots.
//!
//! Invariant: of a signing request, only the key enters the certificate.

use std::time::Duration;

use rcgen::{CertificateParams, KeyPair};
use tribune_pki::{Authority, LeafSpec, built_in, keys, requested_key};
use tribune_state::connect::CaRoot;

use crate::CaError;

/// A root for the trust domain of `earlier`. With a name, it has that name and the key of `own`.
pub fn promoted_root(
    own: &CaRoot,
    name: Option<String>,
    earlier: &str,
    life: Duration,
) -> Result<CaRoot, CaError> {
    let mut spec = built_in::root_spec(built_in::cluster_of(earlier).unwrap_or_default(), life);
    let key = keys::pkcs8(own.signing_key.expose()).filter(|_| name.is_some());
    spec.common_name = name.unwrap_or(spec.common_name);
    let made = spec.create(key.map(|key| keys::to_pem("PRIVATE KEY", &key)).as_deref());
    made.and_then(built_in::root_row).map_err(CaError::from)
}

pub fn trust_domain(root: &str) -> String {
    format!("{}.consul", built_in::cluster_of(root).unwrap_or_default())
}

/// The CA with a root's key, and with a certificate for that key.
pub fn authority(root: &CaRoot, certificate: &str) -> Result<Authority, CaError> {
    Authority::load(certificate.as_bytes(), root.signing_key.expose().as_bytes())
        .map_err(CaError::from)
}

pub fn sign(authority: &Authority, spec: &LeafSpec, request: &[u8]) -> Result<String, CaError> {
    let key = requested_key(request).map_err(CaError::InvalidRequest)?;
    authority.sign(spec, &key).map_err(CaError::from)
}

/// The request to sign the key of a root.
pub fn signing_request(root: &CaRoot) -> Option<Vec<u8>> {
    let key = KeyPair::try_from(&*keys::pkcs8(root.signing_key.expose())?).ok()?;
    Some(
        CertificateParams::default()
            .serialize_request(&key)
            .ok()?
            .der()
            .to_vec(),
    )
}
