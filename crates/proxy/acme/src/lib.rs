//! Orders and renews the certificates of load balancers by ACME (RFC 8555). See ADR 39,
//! and ADR 47 for DNS-01 and wildcards.
//!
//! Balancers share the account, the certificates, the challenges and the back-off in the cluster's
//! KV store. Each runs the same tasks, and a lock for each host name decides which of them orders.
//!
//! Invariants: a certificate is served until a newer one replaces it or it has expired and has
//! no route, whatever happens to the cluster or the CA. A private key is written only to a private
//! file or to a KV key that keeps no old values, and is part of no error, log line or status.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod attempt;
mod ca;
mod cache;
mod challenges;
mod config;
mod dns;
mod error;
mod files;
mod follower;
mod kv_storage;
mod loader;
mod orders;
mod records;
mod renewal_schedule;
mod reporter;
mod shared;
mod snapshot;
mod status;
mod store;
mod traefik_import;
mod visits;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use tokio::task::JoinSet;
use tribune_base::task::boxed;
pub use tribune_diagnosis::balancers::{RoutingReport, TROUBLES_MAX};
use tribune_routes::settings::Settings;

use self::config::Config;
pub use self::dns::solver::{DnsFailure, DnsSolver, TxtRecord};
pub use self::error::AcmeError;
pub use self::files::{CertificateFile, FileReporter};
pub use self::kv_storage::{Cluster, ClusterRequest};
pub use self::reporter::Reporter;
use self::shared::Shared;
pub use self::status::CertificateStatus;
pub use self::store::Store;

/// The ACME client of one load balancer. Its background tasks run until it is dropped.
pub struct Acme {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

impl Acme {
    /// Starts the client on the current runtime, or returns `None` if the settings have no `acme`
    /// block. The client keeps copies of the certificates in `data_dir`.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Acme::check`].
    pub fn start(
        settings: &Settings,
        store: Arc<Store>,
        cluster: Cluster,
        dns_solver: Arc<dyn DnsSolver>,
        data_dir: Option<&Path>,
    ) -> Result<Option<Acme>, AcmeError> {
        let Some(config) = Config::read(settings)? else {
            return Ok(None);
        };
        // This is not an error, because the balancer can still serve the certificates that it has.
        if let Some(file) = &config.empty_ca_file {
            tracing::warn!(
                file,
                "acme.ca_file contains no certificate in PEM form, so every order will fail: add \
                 the CA's root certificate and reload, or remove the setting"
            );
        }
        store.begin_loading();
        let shared = Arc::new(Shared::start(config, store, cluster, dns_solver));
        traefik_import::serve(&shared);
        let mut tasks = JoinSet::new();
        tasks.spawn(boxed(traefik_import::store_all(shared.clone())));
        if let Some(data_dir) = data_dir {
            tasks.spawn(boxed(cache::run(shared.clone(), data_dir.to_owned())));
        }
        tasks.spawn(boxed(follower::run(shared.clone())));
        tasks.spawn(boxed(loader::run(shared.clone())));
        tasks.spawn(boxed(dns::records::warn_about_records_without_provider(
            shared.clone(),
        )));
        tasks.spawn(boxed(orders::run(shared.clone())));
        tasks.spawn(boxed(status::keep_reporting(shared.clone())));
        Ok(Some(Acme { shared, tasks }))
    }

    /// Validates the `acme` block without starting a client.
    ///
    /// # Errors
    /// If a file of the `acme` block cannot be used, or no listener can answer a challenge.
    pub fn check(settings: &Settings) -> Result<(), AcmeError> {
        Config::read(settings).map(drop)
    }

    /// Returns false if a file that the `acme` block refers to has changed since the start.
    pub fn has_current_files(&self) -> bool {
        self.shared.config.has_current_files()
    }

    /// Sets the hosts and wildcards that need a certificate, in addition to `acme.wildcards`. No
    /// certificate is ordered for a host that a certificate file or a wildcard covers. Before the
    /// first call, nothing is ordered, and nothing is removed from the store.
    pub fn set_names(&self, mut names: BTreeSet<String>) {
        let config = &self.shared.config;
        names.extend(config.wildcards.iter().cloned());
        names.retain(|name| config.can_order(name));
        self.shared.names.send_replace(Some(Arc::new(names)));
    }

    /// Returns the status of each host name that needs a certificate from the CA.
    pub fn status(&self) -> Vec<CertificateStatus> {
        status::all_statuses(&self.shared)
    }

    /// Stops the tasks, and releases this balancer's locks on the host names for which it is
    /// ordering certificates. Another balancer can then continue those orders immediately.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
        tokio::join!(self.shared.presence.release(), self.shared.report.release());
    }
}
