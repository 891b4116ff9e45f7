//! The flags of `connect proxy` that give an ingress gateway public certificates: the operator's
//! own, which the gateway shows to its clients in place of one from the mesh's CA.

use std::path::PathBuf;
use std::sync::Arc;

use tribune_acme::{CertificateFile, Cluster, FileReporter};
use tribune_base::task::boxed;
use tribune_cert_store::{CertificateStore, FilePair, Files};
use tribune_certificates::expiry::{INGRESS_GATEWAY, warn_of_store};
use tribune_cli_base::{Failure, Parsed, failed};
use tribune_client::Client;
use tribune_sidecar::PublicTls;

pub(crate) struct GatewayCertificates {
    store: Arc<CertificateStore>,
    tls: PublicTls,
}

impl GatewayCertificates {
    /// Loads the certificates that the flags name. Returns `None` if they name no files.
    pub fn open(flags: &Parsed) -> Result<Option<GatewayCertificates>, Failure> {
        let cert_files = flags.list("cert-file");
        let key_files = flags.list("key-file");
        if cert_files.len() != key_files.len() {
            return Err(Failure::text("Give one -key-file for each -cert-file"));
        }
        let pairs = cert_files
            .iter()
            .zip(key_files)
            .map(|(certificate, key)| FilePair {
                cert_file: certificate.into(),
                key_file: key.into(),
            });
        let directory = flags.given("certificate-dir").map(PathBuf::from);
        let files = Files {
            pairs: pairs.collect(),
            directory,
        };
        let names_no_files = files == Files::default();
        if names_no_files {
            return Ok(None);
        }
        let store = Arc::<CertificateStore>::default();
        store.use_files(files.load().map_err(failed("Error loading certificates"))?);
        let tls = PublicTls::new(store.clone()).map_err(failed("Error setting up TLS"))?;
        Ok(Some(GatewayCertificates { store, tls }))
    }

    /// Starts to warn about certificates that are about to expire. The warnings appear in the log
    /// while the async runtime runs, and in `tribune status` until the returned reporter stops.
    pub fn start(self, client: &Client, id: &str) -> (PublicTls, FileReporter) {
        let GatewayCertificates { store, tls } = self;
        tokio::spawn(boxed(warn_of_store(store.clone(), INGRESS_GATEWAY)));
        let cluster = Cluster::of_client(client.clone());
        let owner = format!("the gateway {id}");
        let list_files = move || CertificateFile::of_store(&store);
        (tls, FileReporter::start(cluster, owner, list_files))
    }
}
