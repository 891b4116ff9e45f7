//! When two Tribune clusters share a gossip pool, only one may serve Consul's agents: the one with
//! the higher priority, which the code calls its claim. This module keeps a server's claim in its
//! gossip tag and on disk, together with the cluster that it has yielded to.
//! `tribune_replica::cluster_identity` decides which claim wins.

use std::path::Path;

use tribune_base::clock::wall_ms;
use tribune_gossip_driver::{Stopped, known_agents};
use tribune_replica::agents::SERVES_CONSUL;
use tribune_replica::cluster_identity::{ClaimTag, OtherServers, ServingState};
use tribune_state::cluster_settings::Mode;

use crate::LanPool;
use crate::remembered_agents::use_disk;

const FILE: &str = "claim-to-consul-agents.json";

/// Reads the priority of this server's cluster that was saved on disk before the restart. If
/// several Tribune clusters share a gossip pool, the one with the highest priority serves Consul's
/// agents. The server announces the priority in its initial gossip tags.
pub(crate) fn recall(data_dir: Option<&Path>) -> ClaimTag {
    let stored = data_dir.and_then(|dir| known_agents::read_list::<String>(dir, FILE).ok());
    // When several Tribune clusters share a gossip pool, the one with the highest priority serves
    // Consul's agents. `FILE` stores our cluster's priority as a JSON list with a single string. It
    // is a list only so that we can reuse the file functions of `known_agents`.
    ClaimTag::parse(&stored.unwrap_or_default().concat())
}

/// If several Tribune clusters share a gossip pool, only the one with the highest priority may
/// serve Consul's agents. That is normally the cluster that began to serve them first. This type
/// tracks the priority of this server's cluster, and whether another cluster outranks it.
pub(crate) struct ClaimTracker<'a> {
    pool: &'a LanPool,
    /// A copy of what this server last saved on disk. When several Tribune clusters share a gossip
    /// pool, only the one with the highest priority serves Consul's agents. The saved data is the
    /// priority of this server's own cluster and, if a different cluster has won, the id of that
    /// cluster.
    stored: ClaimTag,
    /// The `serving` argument of the previous call to `update`, or `None` until the server has
    /// caught up with the Raft log. `update` compares it with the new argument, to detect that an
    /// operator has just run `tribune operator mode -set=serving`.
    last_serving: Option<ServingState>,
}

impl<'a> ClaimTracker<'a> {
    pub fn new(pool: &'a LanPool) -> Self {
        // If several Tribune clusters share a gossip pool, the one with the highest priority serves
        // Consul's agents. Each server saves its cluster's priority on disk, so that it survives a
        // restart. Load that saved priority. It was already copied into this server's gossip tag
        // `SERVES_CONSUL` at startup, so read the tag instead of the file.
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

    /// Recomputes this cluster's priority for serving Consul's agents, announces it in a gossip
    /// tag, and saves it on disk. If two Tribune clusters end up in one gossip pool, the priority
    /// decides which of them serves those agents. Normally, the cluster that began to serve them
    /// first wins.
    ///
    /// `serving` says whether this server currently serves the agents. It is `None` until the
    /// server has caught up with the Raft log, and the priority then stays unchanged.
    pub async fn update(
        &mut self,
        others: &OtherServers,
        serving: Option<ServingState>,
    ) -> Result<(), Stopped> {
        // When several Tribune clusters share a gossip pool, the one with the highest priority (its
        // "claim") serves Consul's agents. A cluster's priority rises once it has begun to serve
        // them, so that a newer cluster cannot take them over. Update our priority accordingly.
        //
        // Start from `own_claim`, the highest priority that any server of our cluster has published
        // by gossip. If we started from the value on our own disk, a server that has just joined
        // would miss the priority that its cluster already has.
        let claim = match serving {
            Some(serving) => others.own_claim.next(serving, wall_ms()),
            None => self.stored.claim,
        };
        // During a migration, Consul's client agents use Tribune's servers. Their gossip pool may
        // contain several Tribune clusters, but only one may serve them, because each has its own
        // data. If this server left that job to another cluster before it restarted, it keeps doing
        // so even while that cluster is missing from the pool. The other cluster may only be down
        // for a moment.
        //
        // If it is gone for good, an operator can make our cluster take over with `tribune operator
        // mode -set=serving`. Detect that command here, by checking whether the mode has just
        // changed to `Serving`.
        let is_ordered_to_serve = match (self.last_serving, serving) {
            (Some(before), Some(now)) => {
                before.policy.mode != Some(Mode::Serving) && now.policy.mode == Some(Mode::Serving)
            }
            _ => false,
        };
        self.last_serving = serving;
        // If a gossip pool contains several Tribune clusters, only one may serve Consul's agents.
        // Build the gossip tag from which the servers work out which one. `claim` is our cluster's
        // rank in that choice.
        //
        // `awaited` names another cluster that served those agents before this server restarted,
        // and of which gossip has no news yet. That cluster may only be down for a moment. This
        // server reads its own tag back, and treats the named cluster as the winner. So clear
        // `awaited` if an operator has told our cluster to take over.
        let announced = ClaimTag {
            claim,
            awaited: if is_ordered_to_serve {
                None
            } else {
                others.awaited
            },
        };
        self.pool
            .set_tags([(SERVES_CONSUL, Some(&announced.to_string()))])
            .await?;

        // Only one Tribune cluster in a gossip pool may serve Consul's agents. If another cluster
        // has that role, `others.winner` is its id. Save the id on disk.
        //
        // After a restart, this server may not see the other cluster in the pool at first. Without
        // the saved id, it would start to serve the agents too, and they would use two clusters
        // with different data.
        let to_store = ClaimTag {
            claim,
            awaited: others.winner,
        };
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
        Ok(())
    }
}
