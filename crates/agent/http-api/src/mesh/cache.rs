//! What an agent keeps of the mesh between requests.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tribune_pki::CertificateInfo;
use tribune_state::cache::Cache;
use tribune_state::connect::Trust;
use tribune_state::{Index, Secret};

/// The cache keeps at least half of these: more services than one machine has.
const LEAVES_MAX: usize = 8192;

#[derive(Default)]
pub struct MeshCache {
    pub(super) leaves: Leaves,
    pub(super) status: Mutex<Option<(Instant, ServerStatus)>>,
}

#[derive(Clone, Copy)]
pub(super) struct ServerStatus {
    pub(super) denies_by_default: bool,
    pub(super) rotation_spread: Duration,
}

/// By the service and the host names.
#[derive(Default)]
pub(super) struct Leaves(Mutex<Cache<Vec<String>, Arc<Slot>, LEAVES_MAX>>);

#[derive(Default)]
pub(super) struct Slot {
    pub(super) leaf: watch::Sender<Option<Arc<Leaf>>>,
    /// Whoever holds it may renew.
    pub(super) renewal: tokio::sync::Mutex<Renewal>,
}

#[derive(Default)]
pub(super) struct Renewal {
    /// In milliseconds since 1970.
    pub(super) due_ms: u64,
    /// The active root for which that time was chosen.
    pub(super) root: String,
    pub(super) has_failed: bool,
}

pub struct Leaf {
    pub chain: String,
    pub key: Secret<String>,
    pub info: CertificateInfo,
    pub index: u64,
    /// The roots when it was signed, and the index of that moment.
    pub(super) signed: (Trust, Index),
}

impl Leaves {
    pub(super) fn slot(&self, key: Vec<String>) -> Arc<Slot> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.find(&key, |slot| Some(slot.clone())).unwrap_or_else(|| {
            let slot = Arc::<Slot>::default();
            all.insert(key, slot.clone(), 1);
            slot
        })
    }
}
