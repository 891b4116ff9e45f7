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
    /// The values that were last saved on disk: this cluster's priority for serving Consul's
    /// agents, and the id of the cluster that serves them instead, if any.
    stored: ClaimTag,
    /// Whether and how this server was serving Consul's agents at the previous call to `update`. It
    /// is `None` if the server had not yet caught up with the Raft log.
    last_serving: Option<ServingState>,
}

impl<'a> ClaimTracker<'a> {
    pub fn new(pool: &'a LanPool) -> Self {
        // The server's initial gossip tag was filled from the disk by `recall`, so it equals the
        // saved value.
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
        // `own_claim` is the highest priority that any server of this cluster announces, so it can
        // differ from the one that this server has saved.
        let claim = match serving {
            Some(serving) => others.own_claim.next(serving, wall_ms()),
            None => self.stored.claim,
        };
        // If another Tribune cluster served Consul's agents before this server restarted, this
        // server does not take over from it, even while that cluster is missing from the gossip
        // pool. An operator can override this with `tribune operator mode -set=serving`.
        let is_ordered_to_serve = match (self.last_serving, serving) {
            (Some(before), Some(now)) => {
                before.policy.mode != Some(Mode::Serving) && now.policy.mode == Some(Mode::Serving)
            }
            _ => false,
        };
        self.last_serving = serving;
        // The tag names another cluster only while that cluster is missing from the pool after this
        // server's restart.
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

        // Save the id of the cluster that this server yields to, whether it is in the pool or still
        // missing. After a restart, this server then knows that it must not take over Consul's
        // agents. An order to serve ends the wait for a missing cluster in the tag first, and on
        // disk at the next call.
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
