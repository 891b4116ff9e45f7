//! Notices that the agent uses another cluster than before, and decides which tagged services stay
//! although the new cluster lacks them. The module `origin` has the rule.

use std::iter::once;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::agent_api::PAUSE_MAX;
use crate::catalog::mirror::Mirror;
use crate::origin::{CurrentCluster, Doubt, KeptServices, Origin};

/// How often an agent that cannot name its cluster is asked again, because it may be upgraded.
const UPGRADE_CHECK_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct OriginTracker {
    /// The cluster that has listed the tagged services, apart from the kept ones.
    origin: Origin,
    /// When to ask the agent for its cluster again. That is needed while services are kept, and
    /// until the agent has named its cluster.
    recheck_at: Option<Instant>,
    /// Publishes why services are kept.
    doubt: watch::Sender<Option<Doubt>>,
}

/// The result of asking the agent for its cluster again.
pub(super) enum Recheck {
    /// A kept service may now go. That takes a new snapshot of the catalog, because the last one
    /// may be older than a restore.
    NeedsSnapshot,
    /// The agent has named its cluster for the first time.
    LearnedOrigin,
    Unchanged,
}

impl OriginTracker {
    pub fn new(origin: Origin, doubt: watch::Sender<Option<Doubt>>) -> OriginTracker {
        OriginTracker {
            origin,
            recheck_at: None,
            doubt,
        }
    }

    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    pub fn recheck_at(&self) -> Option<Instant> {
        self.recheck_at
    }

    /// Lets the next snapshot remove any service, whichever cluster it comes from.
    pub fn forget(&mut self, mirror: &mut Mirror) {
        self.origin = Origin::default();
        mirror.forget_kept();
        self.doubt.send_replace(None);
        self.recheck_at = None;
    }

    /// True if the `current` cluster may not remove some service.
    pub fn has_doubt(&self, kept: &KeptServices, current: &CurrentCluster) -> bool {
        let mut origins = kept.values().chain(once(&self.origin));
        origins.any(|origin| origin.doubt(current).is_some())
    }

    /// Keeps the services that the `current` cluster may not remove, and makes it the origin of all
    /// others. Returns true if that origin has changed.
    pub fn review(&mut self, mirror: &mut Mirror, current: &CurrentCluster) -> bool {
        mirror.review_kept(&self.origin, current);
        let origin = current.to_origin().unwrap_or_default();
        let has_changed = origin != self.origin;
        self.origin = origin;
        has_changed
    }

    pub fn recheck(&mut self, kept: &KeptServices, current: &CurrentCluster) -> Recheck {
        if kept.values().any(|origin| origin.doubt(current).is_none()) {
            self.recheck_at = None;
            return Recheck::NeedsSnapshot;
        }
        self.report(kept, current);
        if self.origin.is_known() {
            return Recheck::Unchanged;
        }
        self.origin = current.to_origin().unwrap_or_default();
        if self.origin.is_known() {
            Recheck::LearnedOrigin
        } else {
            Recheck::Unchanged
        }
    }

    /// Publishes why services are kept, logs a change of that reason, and schedules the next check.
    pub fn report(&mut self, kept: &KeptServices, current: &CurrentCluster) {
        let doubt = kept.values().find_map(|origin| origin.doubt(current));
        let earlier_doubt = self.doubt.send_replace(doubt);
        match doubt {
            Some(reason) if earlier_doubt != doubt => tracing::warn!(
                services = kept.len(),
                "a load balancer keeps the routes of services that it cannot find, because {reason}"
            ),
            None if earlier_doubt.is_some() => {
                tracing::info!("a load balancer takes all its routes from the catalog again");
            }
            _ => {}
        }

        let pause = match current {
            _ if !kept.is_empty() => Some(PAUSE_MAX),
            CurrentCluster::Unavailable => Some(PAUSE_MAX),
            CurrentCluster::Unsupported => Some(UPGRADE_CHECK_PAUSE),
            CurrentCluster::Known(_) => None,
        };
        self.recheck_at = pause.map(|pause| Instant::now() + pause);
    }
}
