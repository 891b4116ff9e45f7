//! A cluster's claim to serve the Consul agents in its pool. Each server stores the claim on disk
//! and announces it in a tag from its start, so the claim does not depend on who serves right now.
//!
//! Invariant: a claim only grows stronger, until Consul's servers have taken the agents back.

use std::cmp::Reverse;
use std::fmt;

use tribune_gossip::Member;
use tribune_state::system::Mode;
use uuid::Uuid;

use crate::agents::{ROLE, ROLE_SERVER, SERVES_CONSUL};
use crate::consul_members::{ConsulQuorum, ServingPolicy};

/// How strong a cluster's claim to serve Consul's agents is. The greater value wins. Between two
/// claims of the same variant, the older one is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    #[default]
    None,
    /// The cluster is withdrawn, and waits for a migration from Consul.
    Reserved,
    /// The cluster has offered to serve Consul's agents, or has been ordered to, since this wall
    /// time in milliseconds.
    Ready(Reverse<u64>),
    /// The cluster has offered to serve while a Consul client agent was in the pool, since this
    /// wall time in milliseconds.
    Held(Reverse<u64>),
}

/// How a server with an up-to-date state currently treats Consul's agents.
#[derive(Clone, Copy, Debug)]
pub struct ServingState {
    pub policy: ServingPolicy,
    pub is_offered: bool,
    pub has_consul_clients: bool,
}

impl Claim {
    /// Returns the claim that follows from how a server serves. `self` must be the strongest claim
    /// among the cluster's servers, so that new servers inherit it.
    #[must_use]
    pub fn next(self, serving: ServingState, wall_ms: u64) -> Claim {
        let earned = match serving.policy.mode {
            Some(Mode::Withdrawn) if serving.policy.consul_quorum == ConsulQuorum::Electable => {
                return Claim::Reserved;
            }
            Some(Mode::Withdrawn) => Claim::Reserved,
            _ if serving.is_offered && serving.has_consul_clients => Claim::Held(Reverse(wall_ms)),
            None if !serving.is_offered => Claim::None,
            None | Some(Mode::Serving | Mode::Standby) => Claim::Ready(Reverse(wall_ms)),
        };
        self.max(earned)
    }
}

/// The value of the tag [`SERVES_CONSUL`], and the form in which a server stores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClaimTag {
    pub claim: Claim,
    /// The cluster that served Consul's agents before this server restarted, until the pool lists
    /// it again. Gossip does not tell a newcomer of failed members, so it may merely be down.
    pub awaited: Option<Uuid>,
}

impl ClaimTag {
    /// Reads a member's claim. Returns `None` unless it is a server with `serve_consul_agents`.
    pub fn of(member: &Member) -> Option<ClaimTag> {
        Some(match member.tags.get(SERVES_CONSUL)? {
            // Older versions set the tag to "1" and keep no claim. If such a server offers to
            // serve, it must outrank every other claim.
            "1" if member.tags.get(ROLE) == Some(ROLE_SERVER) => ClaimTag {
                claim: Claim::Held(Reverse(0)),
                awaited: None,
            },
            text => ClaimTag::parse(text),
        })
    }

    /// Parses the value of the tag. Unknown words are ignored, because later versions may add some.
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
