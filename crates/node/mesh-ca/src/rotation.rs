//! Gives `tribune-mesh-ca-rotation` the facts about certificates that it needs to rotate roots.

use std::sync::Arc;

use tribune_mesh_ca_rotation::{CertificateFacts, CertificateReader};
use tribune_pki::CertificateInfo;
use tribune_state::View;
use tribune_state::mesh_ca::CaRoot;

use crate::signing;

/// Reads X.509 certificates. The simulator uses another reader, without cryptography.
#[derive(Clone, Copy, Debug)]
pub struct X509Reader;

impl CertificateReader for X509Reader {
    fn read(&self, pem: &str) -> Option<CertificateFacts> {
        let info = CertificateInfo::parse_pem(pem.as_bytes())
            .into_iter()
            .next()?;
        let CertificateInfo {
            subject,
            issuer,
            not_before_s,
            not_after_s,
            ..
        } = info;
        Some(CertificateFacts {
            subject,
            issuer,
            not_before_s,
            not_after_s,
        })
    }

    fn is_of_key(&self, root: &CaRoot, pem: &str) -> bool {
        signing::authority(root, pem).is_ok()
    }
}

/// Returns this datacenter's active root, or an error message if the CA has no root yet.
pub fn active_root(view: &View) -> Result<&Arc<CaRoot>, &'static str> {
    view.connect()
        .active()
        .ok_or("the built-in CA has no root yet")
}
