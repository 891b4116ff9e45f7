//! The mesh's settings, and the state that a server keeps for the mesh between calls.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tribune_pki::built_in::Lifetimes;

/// The status shows an error about the roots only after it has lasted this long, which gives the
/// leader time to store new roots.
const ROOT_ERROR_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct MeshSettings {
    pub is_enabled: bool,
    pub denies_by_default: bool,
    pub datacenter: String,
    /// The DNS domain, which is also part of the names in servers' certificates.
    pub domain: String,
    pub lifetimes: Lifetimes,
}

#[derive(Debug, Default)]
pub struct MeshState {
    pub(super) settings: MeshSettings,
    /// Held during a write or dry run of configuration entries, so that they run one at a time.
    pub(super) writing: tokio::sync::Mutex<()>,
    /// The state of the signing rate limiter: the time at which the recent signatures would have
    /// been finished at exactly the configured rate.
    pub(super) signing_until: Mutex<Option<Instant>>,
    /// Since when and why this server lacks the primary's roots.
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
        let since = error
            .as_ref()
            .map_or_else(Instant::now, |(since, _)| *since);
        *error = reason.map(|reason| (since, reason));
        error.as_ref().map(|_| since)
    }
}
