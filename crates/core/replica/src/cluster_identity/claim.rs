//! Decides which Tribune cluster acts as the servers of Consul's agents, if several share a gossip
//! pool. Each cluster has a priority for that, its *claim*, and the strongest claim wins. Each
//! server stores the claim on disk and announces it in a gossip tag from its start, so the claim
//! does not depend on who serves right now.
//!
//! Invariant: a claim only grows stronger, until Consul's servers have taken the agents back.

use std::cmp::Reverse;
use std::fmt;

use tribune_gossip::Member;
use tribune_state::cluster_settings::Mode;
use uuid::Uuid;

use crate::agents::{ROLE, ROLE_SERVER, SERVES_CONSUL};
use crate::consul_members::{ConsulQuorum, ServingPolicy};

/// A Tribune cluster's priority for acting as the servers of Consul's client agents. A gossip pool
/// can contain several Tribune clusters, for example if one was started by mistake. Consul's agents
/// cannot tell them apart, so only the cluster with the highest priority may serve them.
///
/// The variants are listed from the lowest priority to the highest. Some hold the time at which the
/// cluster reached that priority. The earlier time wins a tie, which is why it is wrapped in
/// `Reverse`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// The lowest priority: the cluster has shown no intention of serving Consul's client agents,
    /// so it gives way to any Tribune cluster in the gossip pool that has. It has not begun a
    /// migration from Consul, and has never announced its servers to those agents.
    #[default]
    None,
    /// The cluster is waiting to take over from Consul in a migration. While it waits, it rejects
    /// writes and hides its servers from Consul's agents.
    Reserved,
    /// The cluster is ready to serve Consul's client agents. It becomes ready when it announces its
    /// servers to those agents by gossip, or when an operator tells it to replace Consul's servers.
    ///
    /// The value is the wall time at which it first became ready, in milliseconds. If two clusters
    /// in a gossip pool are ready, only one may serve the agents, and `Reverse` makes the earlier
    /// one win.
    Ready(Reverse<u64>),
    /// Consul's client agents may already be using this cluster, because it has announced its
    /// servers to them by gossip while one of them was in the pool. This is the highest priority,
    /// so that another Tribune cluster in the same pool cannot take those agents over.
    ///
    /// The value is the wall time at which this first happened, in milliseconds. If two clusters
    /// have this priority, the earlier one keeps the agents.
    Held(Reverse<u64>),
}

/// The highest possible priority for serving Consul's client agents. It is assigned to a server
/// that already serves those agents but runs an older version of Tribune, which announces no
/// priority. That server cannot give way to another cluster, so all other clusters must give way to
/// it.
const STRONGEST_CLAIM: Claim = Claim::Held(Reverse(0));

/// The facts from which `Claim::next` works out whether Consul's agents may be using this Tribune
/// cluster as their servers. A server collects them only once it has caught up with the Raft log,
/// because `policy` comes from the replicated state and could be outdated until then.
#[derive(Clone, Copy, Debug)]
pub struct ServingState {
    pub policy: ServingPolicy,
    /// True if this server advertises itself to Consul's agents as one of their servers.
    pub is_offered: bool,
    pub has_consul_clients: bool,
}

impl Claim {
    /// Returns this cluster's updated `Claim`, its priority for serving Consul's client agents. If
    /// a gossip pool contains several Tribune clusters, only the one with the highest priority
    /// serves those agents.
    ///
    /// The priority rises to `Ready` when the cluster can serve the agents. It rises to `Held` once
    /// they may be using the cluster, so that no other cluster takes them over. It falls only when
    /// the agents have been handed back to Consul's servers.
    ///
    /// `self` is the priority so far. Pass the highest one that any server of this cluster
    /// announces by gossip, so that a server which has just joined does not start from the lowest.
    #[must_use]
    pub fn next(self, serving: ServingState, wall_ms: u64) -> Claim {
        let consul_can_elect = serving.policy.consul_quorum == ConsulQuorum::Electable;
        let earned = match serving.policy.mode {
            // Consul's agents are using Consul's own servers, which can elect a leader. Lower this
            // cluster's priority for serving those agents, or no other Tribune cluster could take
            // them over later. This is the only decrease, so it returns before the `max` below.
            Some(Mode::Withdrawn) if consul_can_elect => return Claim::Reserved,
            // This cluster is still waiting to replace Consul's servers. It gets the low priority
            // `Reserved`, so that another Tribune cluster that is ready can serve Consul's agents
            // instead.
            Some(Mode::Withdrawn) => Claim::Reserved,
            // This server advertises itself to Consul's agents, and the pool contains some, so they
            // may already be using this cluster. `Held` is the highest priority, and keeps other
            // Tribune clusters from taking them over.
            _ if serving.is_offered && serving.has_consul_clients => Claim::Held(Reverse(wall_ms)),
            // If several Tribune clusters share a gossip pool, the one with the highest `Claim`
            // serves Consul's agents. Nothing suggests that this cluster is meant to serve them: no
            // migration from Consul has set a `mode`, and this server does not advertise itself to
            // them. So it earns only the lowest claim.
            None if !serving.is_offered => Claim::None,
            // This cluster is able to serve Consul's agents, but there is no sign that any of them
            // uses it yet. A cluster in the mode `Standby` counts as able too, because it still
            // answers reads, although it refuses writes.
            None | Some(Mode::Serving | Mode::Standby) => Claim::Ready(Reverse(wall_ms)),
        };
        self.max(earned)
    }
}

/// The value of the gossip tag [`SERVES_CONSUL`]. If a gossip pool contains several Tribune
/// clusters, only one of them may act as the servers of Consul's agents. Each server announces its
/// cluster's `Claim` in this tag, which says whether the cluster is ready for those agents or
/// already in use by them. The strongest claim wins.
///
/// The server also saves the value on disk, so that it survives a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClaimTag {
    pub claim: Claim,
    /// The id of another Tribune cluster that was serving Consul's agents before this server
    /// restarted.
    ///
    /// After a restart, gossip does not list failed members, so a cluster that is briefly down
    /// looks as if it no longer existed. This server therefore waits for that cluster to reappear,
    /// instead of serving Consul's agents in its place.
    pub awaited: Option<Uuid>,
}

impl ClaimTag {
    /// Reads the gossip tag `SERVES_CONSUL` of `member`. Returns `None` if the tag is missing,
    /// which means that `member` is not a server with `serve_consul_agents`.
    pub fn of(member: &Member) -> Option<ClaimTag> {
        Some(match member.tags.get(SERVES_CONSUL)? {
            // Older versions of Tribune set this tag to "1", instead of to their cluster's priority
            // for serving Consul's agents. If such a server also has the tag `role=consul`,
            // Consul's agents already send it requests. Give it the highest priority, so that no
            // second Tribune cluster in the gossip pool starts to serve the same agents.
            "1" if member.tags.get(ROLE) == Some(ROLE_SERVER) => ClaimTag {
                claim: STRONGEST_CLAIM,
                awaited: None,
            },
            text => ClaimTag::parse(text),
        })
    }

    /// Parses the gossip tag `SERVES_CONSUL`. For example, `held=1700000000000` says that the
    /// sender's cluster has served Consul's agents since that Unix time in milliseconds. Unknown
    /// words are ignored, because newer versions of Tribune may add some.
    pub fn parse(text: &str) -> ClaimTag {
        let mut tag = ClaimTag::default();
        for word in text.split_whitespace() {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            match (name, value.parse().map(Reverse)) {
                ("reserved", _) => tag.claim = Claim::Reserved,
                ("ready", Ok(since)) => tag.claim = Claim::Ready(since),
                ("held", Ok(since)) => tag.claim = Claim::Held(since),
                ("awaits", _) => tag.awaited = Uuid::try_parse(value).ok(),
                _ => {}
            }
        }
        tag
    }
}

impl fmt::Display for ClaimTag {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.claim {
            Claim::None => write!(out, "none")?,
            Claim::Reserved => write!(out, "reserved")?,
            Claim::Ready(Reverse(since)) => write!(out, "ready={since}")?,
            Claim::Held(Reverse(since)) => write!(out, "held={since}")?,
        }
        if let Some(cluster) = self.awaited {
            write!(out, " awaits={}", cluster.simple())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_claim_weakens_only_once_consul_has_the_agents_again() {
        use Mode::{Serving, Withdrawn};
        // The letters stand for offered, Consul's clients and Consul's electable servers.
        for (before, mode, letters, after) in [
            ("none", None, "c", "none"),
            ("none", None, "o", "ready=9"),
            ("none", Some(Withdrawn), "c", "reserved"),
            ("reserved", Some(Serving), "c", "ready=9"),
            ("ready=5", Some(Serving), "oc", "held=9"),
            ("held=5", Some(Serving), "oc", "held=5"),
            ("held=5", None, "", "held=5"),
            ("held=5", Some(Serving), "ce", "held=5"),
            ("held=5", Some(Withdrawn), "c", "held=5"),
            ("held=5", Some(Withdrawn), "ce", "reserved"),
        ] {
            let consul_quorum = if letters.contains('e') {
                ConsulQuorum::Electable
            } else {
                ConsulQuorum::None
            };
            let serving = ServingState {
                policy: ServingPolicy {
                    mode,
                    consul_quorum,
                },
                is_offered: letters.contains('o'),
                has_consul_clients: letters.contains('c'),
            };
            let claim = ClaimTag::parse(before).claim.next(serving, 9);
            assert_eq!(
                ClaimTag {
                    claim,
                    awaited: None
                }
                .to_string(),
                after,
                "{serving:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn a_tag_reads_as_it_was_written(since: u64, awaited: Option<u128>, later in "[x-z= ]*") {
            let since = Reverse(since);
            for claim in [Claim::None, Claim::Reserved, Claim::Ready(since), Claim::Held(since)] {
                let tag = ClaimTag { claim, awaited: awaited.map(Uuid::from_u128) };
                prop_assert_eq!(ClaimTag::parse(&format!("{tag} {later}")), tag);
            }
        }
    }
}
