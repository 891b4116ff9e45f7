//! The flags of `connect proxy` that give an ingress gateway public certificates.

use std::path::PathBuf;
use std::sync::Arc;

use tribune_cert_store::{CertificateStore, FilePair, FileStatus, Files};
use tribune_certificates::expiry::{INGRESS_GATEWAY, UsedCertificate, warn_in_log};
use tribune_cli_base::{Failure, Parsed};
use tribune_sidecar::PublicTls;

use super::failed;

pub(crate) struct GatewayCertificates {
    store: Arc<CertificateStore>,
    tls: PublicTls,
}

impl GatewayCertificates {
    /// None if the flags name no files.
    pub fn open(flags: &Parsed) -> Result<Option<GatewayCertificates>, Failure> {
        let (certificates, keys) = (flags.list("cert-file"), flags.list("key-file"));
        if certificates.len() != keys.len() {
            return Err(Failure::text("Give one -key-file for each -cert-file"));
        }
        let pairs = certificates.iter().zip(keys).map(|(certificate, key)| FilePair {
            cert_file: certificate.into(),
            key_file: key.into(),
        });
        let directory = flags.given("certificate-dir").map(PathBuf::from);
        let files = Files { pairs: pairs.collect(), directory };
        if files == Files::default() {
            return Ok(None);
        }
        let store = Arc::<CertificateStore>::default();
        store.use_files(files.load().map_err(failed("Error loading certificates"))?);
        let tls = PublicTls::new(store.clone()).map_err(failed("Error setting up TLS"))?;
        Ok(Some(GatewayCertificates { store, tls }))
    }

    /// Warns before a certificate expires, as long as the runtime lasts.
    pub fn start(self) -> PublicTls {
        let GatewayCertificates { store, tls } = self;
        tokio::spawn(async move {
            let mut changes = store.changes();
            let in_use = || Vec::from_iter(store.files().into_iter().filter_map(used));
            loop {
                let known = in_use();
                // A file that cannot be read changes no certificate, so it repeats no warning.
                let replaced =
                    async { while changes.changed().await.is_ok() && in_use() == known {} };
                tokio::select! {
                    () = warn_in_log(known.clone()) => {}
                    () = replaced => {}
                }
            }
        });
        tls
    }
}

fn used(status: FileStatus) -> Option<UsedCertificate> {
    let file = status.path.display().to_string();
    Some(UsedCertificate { usage: INGRESS_GATEWAY, is_ca: false, file, info: status.info? })
}
