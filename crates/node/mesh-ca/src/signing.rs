//! Issues the mesh's certificates: service leaves, intermediates for secondaries, and new roots.
//!
//! Invariant: only the public key is copied from a signing request into the certificate.

use std::time::Duration;

use rcgen::{CertificateParams, KeyPair};
use tribune_pki::{Authority, CertificateInfo, LeafSpec, built_in, keys, requested_key};
use tribune_state::connect::CaRoot;

use crate::CaError;

/// Creates the root of a promoted datacenter, in the trust domain of the root certificate
/// `earlier`. If `name` is given, the new root has that name and reuses the key of `own_root`.
/// Otherwise it gets a new name and a new key.
///
/// # Errors
/// Fails if `earlier` has no trust domain, or if the certificate cannot be created.
pub fn promoted_root(
    own_root: &CaRoot,
    name: Option<String>,
    earlier: &str,
    life: Duration,
) -> Result<CaRoot, CaError> {
    check_trust_domain(earlier)?;
    // If the id in an imported root is not a UUID, the services' certificates use the nil UUID (see
    // `trust_domain`). The new root must use it too, or the trust domain would change.
    let cluster = built_in::cluster_of(earlier).unwrap_or_default();

    let mut spec = built_in::root_spec(cluster, life);
    let mut key = None;
    if let Some(name) = name {
        spec.common_name = name;
        key =
            keys::pkcs8(own_root.signing_key.expose()).map(|der| keys::to_pem("PRIVATE KEY", &der));
    }
    let created = spec.create(key.as_deref())?;
    Ok(built_in::root_row(created)?)
}

/// Returns the trust domain, `<cluster id>.consul`, of the services under a root certificate.
///
/// A root that was imported from a Consul snapshot may contain an id that is not a UUID. The nil
/// UUID then takes the place of that id. Servers and agents of all versions must compute the same
/// trust domain, so this fallback cannot change.
pub fn trust_domain(root: &str) -> String {
    format!("{}.consul", built_in::cluster_of(root).unwrap_or_default())
}

/// Checks that `root` is a certificate with a SPIFFE URI, so that a root that replaces it has a
/// trust domain to continue. The id in the URI need not be a UUID.
pub(crate) fn check_trust_domain(root: &str) -> Result<(), CaError> {
    let certificates = CertificateInfo::parse_pem(root.as_bytes());
    let mut uris = certificates
        .iter()
        .flat_map(|certificate| &certificate.uris);
    if uris.any(|uri| uri.starts_with("spiffe://")) {
        Ok(())
    } else {
        Err(CaError::NoTrustDomain)
    }
}

/// Returns a CA that signs with the private key of `root`. `certificate` must belong to that key:
/// it is either the root's own certificate, or an intermediate from the primary datacenter.
pub fn authority(root: &CaRoot, certificate: &str) -> Result<Authority, CaError> {
    Authority::load(certificate.as_bytes(), root.signing_key.expose().as_bytes())
        .map_err(CaError::from)
}

pub fn sign(authority: &Authority, spec: &LeafSpec, request: &[u8]) -> Result<String, CaError> {
    let key = requested_key(request).map_err(CaError::InvalidRequest)?;
    authority.sign(spec, &key).map_err(CaError::from)
}

/// Returns a certificate signing request in DER form for the key of `root`.
pub fn signing_request(root: &CaRoot) -> Option<Vec<u8>> {
    let key = KeyPair::try_from(&*keys::pkcs8(root.signing_key.expose())?).ok()?;
    let request = CertificateParams::default().serialize_request(&key).ok()?;
    Some(request.der().to_vec())
}
