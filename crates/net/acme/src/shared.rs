//! What the tasks of one balancer have in common.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::{Mutex, watch};
use tribune_client::txn;
use tribune_ordering::CollectOrdered as _;

use crate::cluster::{self, Cluster, Consistency, HeldKey, RETRY_PAUSE, to_json};
use crate::config::Config;
use crate::error::AcmeError;
use crate::records::Versioned;
use crate::schedule::Ledger;
use crate::snapshot::Snapshot;
use crate::store::Store;

/// Each conflict means that another order has changed the ledger, and few run at once.
const LEDGER_ATTEMPTS_MAX: usize = 16;

pub(crate) struct Shared {
    pub config: Config,
    pub cluster: Cluster,
    pub store: Arc<Store>,
    /// Tells the others which challenges this balancer answers. Its session also takes the locks.
    pub presence: HeldKey,
    pub report: HeldKey,
    /// Both are none until they are known.
    pub names: watch::Sender<Option<Arc<BTreeSet<String>>>>,
    pub snapshot: watch::Sender<Option<Arc<Snapshot>>>,
    /// Why the last order could not begin, if that needs an operator.
    pub obstacle: watch::Sender<Option<AcmeError>>,
    /// A session can take a lock that it holds, so its own orders need another one.
    pub account_turn: Mutex<()>,
}

impl Shared {
    pub fn start(config: Config, store: Arc<Store>, cluster: Cluster) -> Shared {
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
            obstacle: watch::Sender::new(None),
            account_turn: Mutex::default(),
            config,
            cluster,
            store,
        }
    }

    /// The names that no file covers.
    pub fn wanted(&self) -> Option<BTreeSet<String>> {
        let names = self.names.borrow().clone()?;
        Some(
            names
                .iter()
                .filter(|name| !self.store.has_file_for(name))
                .cloned()
                .collect_set(),
        )
    }

    pub async fn require_no_history(&self, key: &str) -> Result<(), AcmeError> {
        cluster::require_no_history(&self.cluster, &self.config.keys.prefix, key).await
    }

    /// Gives the place of a name that has no certificate to another one.
    pub async fn uncount_name(&self, name: &str) -> Result<(), AcmeError> {
        self.change_ledger(&|ledger| {
            ledger.new_names_ms.remove(name);
            Ok(())
        })
        .await
    }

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
