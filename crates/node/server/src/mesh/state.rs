//! What a server remembers for the mesh between calls.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tribune_pki::built_in::Lifetimes;

/// The status shows an error with the roots after this time. The leader stores them meanwhile.
const ROOT_ERROR_DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct MeshSettings {
    pub is_enabled: bool,
    pub denies_by_default: bool,
    pub datacenter: String,
    /// That of DNS, and of the names of servers.
    pub domain: String,
    pub lifetimes: Lifetimes,
}

#[derive(Debug, Default)]
pub struct MeshState {
    pub(super) settings: MeshSettings,
    pub(super) writing: tokio::sync::Mutex<()>,
    /// The time by which the recent signatures would be done at the configured rate.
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

    /// Why the roots are not the primary's, if that has lasted.
    pub(crate) fn root_error(&self) -> Option<String> {
        let (since, why) = self.last_root_error()?;
        (since.elapsed() >= ROOT_ERROR_DELAY).then_some(why)
    }

    pub(super) fn last_root_error(&self) -> Option<(Instant, String)> {
        self.root_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns since when there has been an error.
    pub(super) fn set_root_error(&self, why: Option<String>) -> Option<Instant> {
        let mut error = self
            .root_error
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let since = error
            .as_ref()
            .map_or_else(Instant::now, |(since, _)| *since);
        *error = why.map(|why| (since, why));
        error.as_ref().map(|_| since)
    }
}
