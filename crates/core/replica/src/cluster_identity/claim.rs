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

/// The priority of a Tribune cluster for acting as the servers of Consul's client agents. If
/// several Tribune clusters share one gossip pool, only the cluster with the highest priority may
/// do so.
///
/// The variants are listed from the lowest priority to the highest. If two clusters have the same
/// variant, the earlier timestamp wins, which is why the timestamps are wrapped in `Reverse`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// The cluster does not compete with other Tribune clusters for serving Consul's client agents.
    /// It has not begun a migration from Consul, and its servers have never advertised themselves
    /// to those agents by gossip. Every other variant outranks this one.
    #[default]
    None,
    /// The cluster is waiting to take over from Consul in a migration. While it waits, it rejects
    /// writes and hides its servers from Consul's agents.
    Reserved,
    /// The cluster is ready to serve Consul's client agents. It becomes ready when its servers
    /// advertise themselves to those agents by gossip, or when an operator tells it to replace
    /// Consul's servers. The value is the wall time at which it first became ready, in
    /// milliseconds.
    Ready(Reverse<u64>),
    /// The highest priority for serving Consul's client agents: those agents may already be using
    /// this cluster, because its servers have advertised themselves while one of the agents was in
    /// the gossip pool.
    ///
    /// The value is the wall time at which this first happened, in milliseconds. If two clusters
    /// have this priority, the one with the earlier time wins.
    Held(Reverse<u64>),
}

/// The highest possible priority for serving Consul's client agents. It is assigned to a server
/// that already serves those agents but runs an older version of Tribune, which announces no
/// priority. That server cannot give way to another cluster, so all other clusters must give way to
/// it.
const STRONGEST_CLAIM: Claim = Claim::Held(Reverse(0));

/// Describes how a Tribune server currently relates to the Consul agents in its gossip pool, for
/// example whether it advertises itself to them. It is only determined once the server has caught
/// up with the Raft log.
#[derive(Clone, Copy, Debug)]
pub struct ServingState {
    pub policy: ServingPolicy,
    /// True if this server advertises itself to Consul's agents as one of their servers.
    pub is_offered: bool,
    pub has_consul_clients: bool,
}

impl Claim {
    /// Returns this cluster's updated priority for serving Consul's client agents. If several
    /// Tribune clusters share a gossip pool, only the one with the highest priority serves those
    /// agents.
    ///
    /// The priority rises when the cluster becomes ready for the agents, and again when they may
    /// have begun to use it. It falls only when the agents have been handed back to Consul's
    /// servers.
    ///
    /// As `self`, pass the highest priority that any server of this cluster announces by gossip.
    /// Otherwise a server that has just joined would not take over the priority that its cluster
    /// already has.
    #[must_use]
    pub fn next(self, serving: ServingState, wall_ms: u64) -> Claim {
        let consul_can_elect = serving.policy.consul_quorum == ConsulQuorum::Electable;
        let earned = match serving.policy.mode {
            // This cluster hides from Consul's agents, and Consul's own servers can elect a leader,
            // so the agents use those servers. The cluster must then not keep a priority that says
            // the agents use it. Reset the priority to `Reserved`, which only says that the cluster
            // waits to take over from Consul.
            //
            // Return early, because the `max` at the end of this function would prevent the
            // decrease.
            Some(Mode::Withdrawn) if consul_can_elect => return Claim::Reserved,
            // This cluster hides from Consul's agents while it waits to replace Consul's servers.
            // If several Tribune clusters compete to serve those agents, `Reserved` makes this one
            // lose to any cluster that is ready to serve them.
            Some(Mode::Withdrawn) => Claim::Reserved,
            _ if serving.is_offered && serving.has_consul_clients => Claim::Held(Reverse(wall_ms)),
            // No migration from Consul has begun, so the cluster has no mode. This server does not
            // advertise itself to Consul's agents either. The cluster thus has no reason to compete
            // with other Tribune clusters for serving those agents.
            None if !serving.is_offered => Claim::None,
            // This cluster can answer Consul's agents, but this server has no sign that any of them
            // uses it. So the cluster gets the priority `Ready`. That includes the mode `Standby`,
            // in which the cluster refuses writes but still answers reads.
            None | Some(Mode::Serving | Mode::Standby) => Claim::Ready(Reverse(wall_ms)),
        };
        self.max(earned)
    }
}

/// The value of the gossip tag [`SERVES_CONSUL`]. If several Tribune clusters share a gossip pool,
/// only one of them may serve Consul's agents. Each server announces its cluster's priority in this
/// tag, and the highest priority wins.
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
