//! When two Tribune clusters share a gossip pool, only one may serve Consul's agents: the one with
//! the higher priority, which the code calls its claim. This module keeps a server's claim in its
//! gossip tag and on disk, together with the cluster that it has yielded to.
//! `tribune_replica::clusters` decides which claim wins.

use std::path::Path;

use tribune_base::clock::wall_ms;
use tribune_gossip_driver::{Stopped, known_agents};
use tribune_replica::agents::SERVES_CONSUL;
use tribune_replica::clusters::{ClaimTag, OtherServers, ServingState};
use tribune_state::system::Mode;

use crate::LanPool;
use crate::remembered_agents::use_disk;

const FILE: &str = "claim-to-consul-agents.json";

/// Reads the priority of this server's cluster that was saved on disk before the restart. If
/// several Tribune clusters share a gossip pool, the one with the highest priority serves Consul's
/// agents. The server announces the priority in its initial gossip tags.
pub(crate) fn recall(data_dir: Option<&Path>) -> ClaimTag {
    let stored = data_dir.and_then(|dir| known_agents::read_list::<String>(dir, FILE).ok());
    // The file shares the list format of `known_agents`, but holds only one item.
    ClaimTag::parse(&stored.unwrap_or_default().concat())
}

/// If several Tribune clusters share a gossip pool, only the one with the highest priority may act
/// as the servers of Consul's agents. This type tracks the priority of this server's cluster, and
/// whether another cluster has precedence.
pub(crate) struct ClaimTracker<'a> {
    pool: &'a LanPool,
    /// A copy of what this server last saved on disk. When several Tribune clusters share a gossip
    /// pool, only the one with the highest priority serves Consul's agents. The saved data is the
    /// priority of this server's own cluster and, if a different cluster has won, the id of that
    /// cluster.
    stored: ClaimTag,
    /// The `serving` argument of the previous call to `update`. Among other things, it says whether
    /// this cluster accepted writes, and whether this server advertised itself to Consul's agents.
    /// It is `None` if the server had not yet caught up with the Raft log.
    last_serving: Option<ServingState>,
}

impl<'a> ClaimTracker<'a> {
    pub fn new(pool: &'a LanPool) -> Self {
        // We need the value that this server saved on disk before it restarted. At startup,
        // `recall` has already copied that value into the server's gossip tag `SERVES_CONSUL`. So
        // read the tag instead of reading the file again.
        let stored = pool
            .members
            .borrow()
            .get(&*pool.name)
            .and_then(ClaimTag::of);
        let stored = stored.unwrap_or_default();
        if let Some(cluster) = stored.awaited {
            tracing::warn!(
                %cluster,
                "another cluster had Consul's agents before this restart, so this server waits to \
                 hear of it. If it is gone for good, run `tribune operator mode` with \
                 -set=standby, and then with -set=serving"
            );
        }
        ClaimTracker {
            pool,
            stored,
            last_serving: None,
        }
    }

    /// Recomputes this cluster's priority, announces it in a gossip tag, and saves it on disk. The
    /// priority decides which Tribune cluster in the pool serves Consul's agents.
    ///
    /// `serving` describes whether this server currently serves them. It is `None` until the server
    /// has caught up with the Raft log, and the priority then stays unchanged.
    pub async fn update(
        &mut self,
        others: &OtherServers,
        serving: Option<ServingState>,
    ) -> Result<(), Stopped> {
        // When several Tribune clusters share a gossip pool, the one with the highest priority (its
        // "claim") serves Consul's agents. Compute our cluster's new priority from `own_claim`, the
        // highest value that any of our cluster's servers has published by gossip. That value may
        // differ from the one that this server has saved on disk.
        let claim = match serving {
            Some(serving) => others.own_claim.next(serving, wall_ms()),
            None => self.stored.claim,
        };
        // Before this server restarted, Consul's agents may have been using a different Tribune
        // cluster. If that cluster is missing from the gossip pool, it may only be down for a
        // moment. So this server waits for it, instead of serving the agents itself.
        //
        // An operator can end the wait with `tribune operator mode -set=serving`. Detect that
        // command here, by checking whether the mode has just changed to `Serving`.
        let is_ordered_to_serve = match (self.last_serving, serving) {
            (Some(before), Some(now)) => {
                before.policy.mode != Some(Mode::Serving) && now.policy.mode == Some(Mode::Serving)
            }
            _ => false,
        };
        self.last_serving = serving;
        // Build the value of this server's gossip tag `SERVES_CONSUL`. Its `awaited` field is
        // normally `None`. It is set only after a restart, if Consul's agents were using a
        // different Tribune cluster, and that cluster has not reappeared in the gossip pool yet.
        // The field then holds the id of that cluster.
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

        // If a different Tribune cluster has won the right to serve Consul's agents, save its id on
        // disk. Do so whether or not that cluster is in the gossip pool right now. After a restart,
        // the saved id keeps this server from serving those agents in that cluster's place.
        //
        // If the operator has just told this server to stop waiting for a missing cluster,
        // `others.winner` still names that cluster. Its id is then removed from the disk by the
        // next call.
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
