//! The state that the ACME tasks of one load balancer share. ACME is the protocol by which they
//! order certificates from a CA. The balancers of a cluster coordinate through the KV store.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use tokio::sync::{Mutex, watch};
use tribune_base::clock::now_s;
use tribune_client::txn;
use tribune_ordering::CollectOrdered as _;

use crate::config::Config;
use crate::dns::solver::DnsSolver;
use crate::dns::wildcards::without_covered_hosts;
use crate::error::AcmeError;
use crate::kv_storage::{self, Cluster, Consistency, HeldKey, RETRY_PAUSE, to_json};
use crate::records::Versioned;
use crate::renewal_schedule::{IssuedCertificate, Ledger};
use crate::snapshot::Snapshot;
use crate::store::Store;

/// The most check-and-set attempts for one update of the `Ledger`, the KV value that tracks the use
/// of the CA's rate limits. Each conflict means that another certificate order has updated it, and
/// only a few orders run at once.
const LEDGER_ATTEMPTS_MAX: usize = 16;

pub(crate) struct Shared {
    pub config: Config,
    pub cluster: Cluster,
    pub store: Arc<Store>,
    pub dns_solver: Arc<dyn DnsSolver>,
    /// The KV key that tells other load balancers which ACME challenges this load balancer answers.
    /// The key's session is also used to lock certificate orders and the ACME account, so those
    /// locks are released if this balancer dies.
    pub presence: HeldKey,
    /// The KV key in which this load balancer reports its certificates to `tribune status`.
    pub report: HeldKey,
    /// The host names that need a certificate, or `None` until they have been set.
    pub names: watch::Sender<Option<Arc<BTreeSet<String>>>>,
    /// The latest copy of the ACME state that all load balancers share in the KV store, or `None`
    /// until it has first been read.
    pub snapshot: watch::Sender<Option<Arc<Snapshot>>>,
    /// The error of the last certificate order, if it needs an operator's attention, as a missing
    /// ACL permission does. `None` otherwise.
    pub blocking_error: watch::Sender<Option<AcmeError>>,
    /// Lets only one of this balancer's tasks at a time create the ACME account. A KV lock keeps
    /// other balancers out, but not other tasks here, because they all use the same Consul session.
    pub account_mutex: Mutex<()>,
}

impl Shared {
    pub fn start(
        config: Config,
        store: Arc<Store>,
        cluster: Cluster,
        dns_solver: Arc<dyn DnsSolver>,
    ) -> Shared {
        // The `HeldKey` below maintains this load balancer's session and its key in the KV store.
        // If that keeps failing, it logs the warning "a load balancer cannot {purpose}".
        let purpose = "order certificates, and keeps those it has";
        Shared {
            presence: HeldKey::start(
                cluster.clone(),
                config.keys.balancers(),
                purpose,
                RETRY_PAUSE,
            ),
            report: crate::status::report_key(cluster.clone()),
            names: watch::Sender::new(None),
            snapshot: watch::Sender::new(None),
            blocking_error: watch::Sender::new(None),
            account_mutex: Mutex::default(),
            config,
            cluster,
            store,
            dns_solver,
        }
    }

    /// Returns the host names that need a certificate from the CA because neither a certificate
    /// file nor a wildcard covers them. Returns `None` until the names have been set.
    pub fn wanted(&self) -> Option<BTreeSet<String>> {
        let names = self.names.borrow().clone()?;
        let without_file = names.iter().filter(|name| !self.store.has_file_for(name));
        let snapshot = self.snapshot.borrow().clone().unwrap_or_default();
        Some(without_covered_hosts(
            &without_file.cloned().collect_set(),
            &|name| self.validity_s(name, &snapshot),
            now_s(),
        ))
    }

    /// Returns the validity of the newest certificate for `name`, in seconds since 1970. That
    /// certificate may not be loaded yet, or may not be stored in the cluster yet.
    fn validity_s(&self, name: &str, snapshot: &Snapshot) -> Option<Range<i64>> {
        let held = self.store.held(name, &self.config.directory);
        let held_s = held.map(|held| held.info().not_before_s..held.info().not_after_s);
        let record = snapshot.names.get(name);
        let recorded = record.and_then(|record| record.value.certificate.as_ref());
        let recorded_s = recorded.map(IssuedCertificate::validity_s);
        let candidates = held_s.into_iter().chain(recorded_s);
        candidates.max_by_key(|validity_s| validity_s.end)
    }

    /// Makes sure that the KV store keeps no old values of `key`, which holds a secret.
    pub async fn require_no_history(&self, key: &str) -> Result<(), AcmeError> {
        kv_storage::require_no_history(&self.cluster, &self.config.keys.prefix, key).await
    }

    /// Stops counting a name against the weekly limit on new names, which makes room for another.
    pub async fn uncount_name(&self, name: &str) -> Result<(), AcmeError> {
        self.change_ledger(&|ledger| {
            ledger.new_names_ms.remove(name);
            Ok(())
        })
        .await
    }

    /// Applies `change` to the `Ledger`, the KV value in which all load balancers track their use
    /// of the CA's rate limits. The write is a check-and-set, and is retried after a conflict.
    pub async fn change_ledger(
        &self,
        change: &(dyn Fn(&mut Ledger) -> Result<(), AcmeError> + Sync),
    ) -> Result<(), AcmeError> {
        let key = self.config.keys.ledger();
        let mut attempts = 0;
        loop {
            let pair = self.cluster.read(&key, Consistency::Newest).await?;
            let Versioned {
                value: mut ledger,
                index,
            } = Versioned::or_default(pair.as_ref());
            change(&mut ledger)?;
            attempts += 1;
            match self
                .cluster
                .commit(&[txn::cas(&key, to_json(&ledger), index)])
                .await
            {
                Err(AcmeError::Conflict(_)) if attempts < LEDGER_ATTEMPTS_MAX => {}
                outcome => return outcome,
            }
        }
    }
}
