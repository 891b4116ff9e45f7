//! The mesh's settings, and the state that a server keeps for the mesh between calls.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tribune_pki::built_in::Lifetimes;

/// If this server lacks the primary datacenter's CA roots, that is reported as an error only after
/// this long. A short gap is normal, because the leader needs a moment to store new roots.
const ROOT_ERROR_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct MeshSettings {
    pub is_enabled: bool,
    /// True if a connection between services is denied unless an intention allows it.
    pub denies_by_default: bool,
    pub datacenter: String,
    /// The DNS domain, which is also part of the names in servers' certificates.
    pub domain: String,
    /// How long the certificates of the built-in CA are valid.
    pub lifetimes: Lifetimes,
}

#[derive(Debug, Default)]
pub struct MeshState {
    pub(super) settings: MeshSettings,
    /// Held during a write or dry run of configuration entries, so that they run one at a time.
    pub(super) writing: tokio::sync::Mutex<()>,
    /// The rate limiter for signing certificates. Each signature moves this time forward by a fixed
    /// interval, and requests are refused while it is too far in the future.
    pub(super) signing_until: Mutex<Option<Instant>>,
    /// Since when and why this server lacks the root certificates of the primary datacenter's CA.
    root_error: Mutex<Option<(Instant, String)>>,
}

impl MeshState {
    pub fn new(settings: MeshSettings) -> MeshState {
        MeshState {
            settings,
            ..MeshState::default()
        }
    }

    pub(crate) fn allows_by_default(&self) -> bool {
        !self.settings.denies_by_default
    }

    /// Why this datacenter lacks the primary's roots, if that has lasted for `ROOT_ERROR_DELAY`.
    pub(crate) fn root_error(&self) -> Option<String> {
        let (since, reason) = self.last_root_error()?;
        (since.elapsed() >= ROOT_ERROR_DELAY).then_some(reason)
    }

    pub(super) fn last_root_error(&self) -> Option<(Instant, String)> {
        self.root_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Records why the CA roots cannot be updated, or clears that error. Returns the time since
    /// which the updates have been failing, or `None` if the error was cleared.
    pub(super) fn set_root_error(&self, reason: Option<String>) -> Option<Instant> {
        let mut error = self
            .root_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let Some(reason) = reason else {
            *error = None;
            return None;
        };
        let failing_since = match &*error {
            Some((since, _)) => *since,
            None => Instant::now(),
        };
        *error = Some((failing_since, reason));
        Some(failing_since)
    }
}
