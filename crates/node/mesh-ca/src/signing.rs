//! Issues the mesh's certificates: service leaves, intermediates for secondaries, and new roots.
//!
//! Invariant: only the public key is copied from a signing request into the certificate.

use std::time::Duration;

use rcgen::{CertificateParams, KeyPair};
use tribune_pki::{Authority, LeafSpec, built_in, keys, requested_key};
use tribune_state::mesh_ca::CaRoot;

use crate::CaError;

/// Creates the CA root of a secondary datacenter that has become the primary.
///
/// `earlier_root` is the old primary's root certificate, whose trust domain the new root keeps.
/// `own_root` holds the private key with which this datacenter has signed so far.
///
/// If this datacenter has signed with an intermediate certificate, pass that certificate's subject
/// as `name`. The new root then reuses that name and the private key, so that peers that trust only
/// the old root can still verify new certificates through the intermediate. If `name` is `None`,
/// the root gets a new name and a new key.
///
/// # Errors
/// Fails if `earlier_root` has no trust domain, or if the certificate cannot be created.
pub fn promoted_root(
    own_root: &CaRoot,
    name: Option<String>,
    earlier_root: &str,
    lifetime: Duration,
) -> Result<CaRoot, CaError> {
    let cluster_id = built_in::trust_domain_id(earlier_root).ok_or(CaError::NoTrustDomain)?;

    let mut spec = built_in::root_spec(cluster_id, lifetime);
    let mut reused_key = None;
    if let Some(name) = name {
        spec.common_name = name;
        reused_key =
            keys::pkcs8(own_root.signing_key.expose()).map(|der| keys::to_pem("PRIVATE KEY", &der));
    }
    let created = spec.create(reused_key.as_deref())?;
    Ok(built_in::root_row(created)?)
}

/// Returns the trust domain, `<cluster id>.consul`, of the services under a root certificate.
/// The id is the nil UUID if there is no root yet, or if the root's URI does not contain a UUID.
pub fn trust_domain(root: &str) -> String {
    let id = built_in::trust_domain_id(root).unwrap_or_default();
    format!("{id}.consul")
}

/// Returns a CA that signs with the private key of `root`. `certificate` must belong to that key:
/// it is either the root's own certificate, or an intermediate from the primary datacenter.
pub fn authority(root: &CaRoot, certificate: &str) -> Result<Authority, CaError> {
    Authority::load(certificate.as_bytes(), root.signing_key.expose().as_bytes())
        .map_err(CaError::from)
}

/// Issues the certificate that `spec` describes, for the public key in the signing `request`.
pub fn sign(authority: &Authority, spec: &LeafSpec, request: &[u8]) -> Result<String, CaError> {
    let key = requested_key(request).map_err(CaError::InvalidRequest)?;
    authority.sign(spec, &key).map_err(CaError::from)
}

/// Returns a certificate signing request in DER form for the key of `root`.
pub fn signing_request(root: &CaRoot) -> Option<Vec<u8>> {
    let key_der = keys::pkcs8(root.signing_key.expose())?;
    let key = KeyPair::try_from(key_der.as_slice()).ok()?;
    let request = CertificateParams::default().serialize_request(&key).ok()?;
    Some(request.der().to_vec())
}
