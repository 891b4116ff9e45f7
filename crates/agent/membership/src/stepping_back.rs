//! Keeps a server's `ClaimTag` in its gossip tags and on disk.
//!
//! If several Tribune clusters share a gossip pool, only one may serve Consul's agents, because
//! each has its own data. The cluster with the strongest *claim* wins, normally the one that began
//! to serve first, and the others *yield*. `tribune_replica::cluster_identity` picks the winner.
//!
//! A server that yields saves the winner's id. After a restart, `recall` puts that id into the
//! server's own gossip tag as the *awaited* cluster. The server reads its tag back from gossip, and
//! keeps yielding while that cluster is missing from the pool, since it may be down only briefly.
//! The wait ends when gossip has news of that cluster, or an operator orders ours to serve.

use std::path::Path;

use tribune_base::clock::wall_ms;
use tribune_gossip_driver::{Stopped, known_agents};
use tribune_replica::agents::SERVES_CONSUL;
use tribune_replica::cluster_identity::{ClaimTag, OtherServers, ServingState};
use tribune_state::cluster_settings::Mode;

use crate::LanPool;
use crate::remembered_agents::use_disk;

const FILE: &str = "claim-to-consul-agents.json";

/// Reads what this server saved before its restart: whether its cluster serves Consul's agents, and
/// which other cluster in the gossip pool serves them instead, if any. The server announces the
/// result in its initial gossip tags.
pub(crate) fn recall(data_dir: Option<&Path>) -> ClaimTag {
    let stored = data_dir.and_then(|dir| known_agents::read_list::<String>(dir, FILE).ok());
    // The file holds a JSON list with a single string. It is a list only so that we can reuse the
    // file functions of `known_agents`.
    ClaimTag::parse(&stored.unwrap_or_default().concat())
}

/// Tracks whether this server's cluster serves Consul's agents, or leaves them to another Tribune
/// cluster in the same gossip pool.
pub(crate) struct ClaimTracker<'a> {
    pool: &'a LanPool,
    /// What this server last saved on disk: whether and since when its cluster serves Consul's
    /// agents, and the id of the other cluster that serves them instead, if there is one.
    stored: ClaimTag,
    /// The `serving` argument of the previous call to `update`, or `None` until the server has
    /// caught up with the Raft log. `update` compares it with the new argument, to detect that an
    /// operator has just run `tribune operator mode -set=serving`.
    last_serving: Option<ServingState>,
}

impl<'a> ClaimTracker<'a> {
    pub fn new(pool: &'a LanPool) -> Self {
        // A file records which cluster served Consul's agents before the restart. Its content was
        // copied into this server's gossip tag `SERVES_CONSUL` at startup, so read the tag instead
        // of the file.
        let stored = pool
            .members
            .borrow()
            .get(&*pool.name)
            .and_then(ClaimTag::of);
        let stored = stored.unwrap_or_default();
        if let Some(cluster) = stored.awaited {
            tracing::warn!(
                %cluster,
                "another cluster served Consul's agents before this restart, so this server does \
                 not serve them until it learns what became of that cluster. If it is gone for \
                 good, run `tribune operator mode` with -set=standby, and then with -set=serving"
            );
        }
        ClaimTracker {
            pool,
            stored,
            last_serving: None,
        }
    }

    /// Recomputes this cluster's claim to serve Consul's agents, announces it in a gossip tag, and
    /// saves it on disk. `pool_view` is what gossip shows of the servers, including our own tags.
    ///
    /// `serving` says whether this server currently serves the agents. It is `None` until the
    /// server has caught up with the Raft log, and the claim then stays unchanged.
    pub async fn update(
        &mut self,
        pool_view: &OtherServers,
        serving: Option<ServingState>,
    ) -> Result<(), Stopped> {
        // The claim says whether and since when our cluster serves Consul's agents. Compute it from
        // what all of the cluster's servers announce by gossip, because a server that has just
        // joined would not find that information on its own disk.
        let claim = match serving {
            Some(serving) => pool_view.own_claim.next(serving, wall_ms()),
            None => self.stored.claim,
        };
        // After a restart, this server leaves Consul's agents to the cluster that served them
        // before (`awaited`), even while that cluster is missing from the gossip pool. An operator
        // ends this wait by setting our cluster's mode to `serving`. This call then removes the
        // awaited cluster from our gossip tag, and a later call removes it from the disk.
        let awaited = if self.is_ordered_to_serve(serving) {
            None
        } else {
            pool_view.awaited
        };
        self.last_serving = serving;
        let announced = ClaimTag { claim, awaited };
        self.pool
            .set_tags([(SERVES_CONSUL, Some(&announced.to_string()))])
            .await?;

        // If another cluster serves Consul's agents instead of ours, save its id (`winner`). After
        // a restart, this server may not see that cluster in the gossip pool at first. Without the
        // saved id, it would then begin to serve the same agents too.
        let for_restart = ClaimTag {
            claim,
            awaited: pool_view.winner,
        };
        self.store(for_restart).await;
        Ok(())
    }

    /// True if this cluster's mode has changed to `Serving` since the last `update`. An operator
    /// does that with `tribune operator mode -set=serving`, so that this cluster takes over
    /// Consul's agents from another cluster that is gone.
    fn is_ordered_to_serve(&self, serving: Option<ServingState>) -> bool {
        let (Some(before), Some(now)) = (self.last_serving, serving) else {
            return false;
        };
        before.policy.mode != Some(Mode::Serving) && now.policy.mode == Some(Mode::Serving)
    }

    /// If several Tribune clusters share a gossip pool, only one may act as the servers for
    /// Consul's agents. `to_store` holds our cluster's claim to that role, and the id of the
    /// cluster that has the role instead, if any. This saves `to_store` on disk if it has changed,
    /// and logs a warning when our cluster begins to give way to another one.
    async fn store(&mut self, to_store: ClaimTag) {
        let has_just_yielded = to_store.awaited.is_some() && self.stored.awaited.is_none();
        if has_just_yielded {
            tracing::warn!(
                "this server leaves Consul's agents to another cluster in its gossip pool, until \
                 all servers of that cluster have left: `tribune force-leave` removes a stopped one"
            );
        }
        if to_store != self.stored {
            self.stored = to_store;
            let write = move |dir: &Path| known_agents::write(dir, FILE, &[to_store.to_string()]);
            use_disk(self.pool.data_dir.clone(), write).await;
        }
    }
}
