//! Decides which of Consul's agents a server reports as lacking a valid certificate. It does no IO.
//!
//! A server that refuses an agent's certificate or signing request reports the agent to operators,
//! in the gossip tag `UNCERTIFIED_AGENT`. A broken agent tries every server, so all of them report
//! it. Once repaired, it connects to only one. That server stores a *proof* that the agent works,
//! and announces it in the tag `CERTIFIED_AGENT` until the others have stopped reporting the agent.
//!
//! `refuse` and `prove` record what happens, and `update` computes both tags from that.
//!
//! Invariant: when a server refuses an agent, it discards any earlier proof that the agent works.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;
use tribune_gossip::{MemberStatus, Members};
use tribune_replica::agents::{CERTIFIED_AGENT, UNCERTIFIED_AGENT};
use tribune_replica::consul_members::is_consul;
use tribune_sorted::{SortedMap, SortedSet};

/// After a server has refused an agent, it lists the agent's name in its gossip tags for this long.
/// An agent that is still broken tries again well within this time, and so stays listed.
pub(crate) const AGENT_SHOWN_FOR: Duration = Duration::from_secs(120);
/// The maximum number of refused Consul agents that a server names in one gossip tag, because the
/// size of tags is limited. The server's log still mentions every refused agent.
pub(crate) const NAMES_MAX: usize = 32;
/// The maximum number of Consul agents for which a server remembers a valid certificate. It equals
/// the number of connections that a server accepts from Consul's agents.
///
/// The server uses these records to tell other servers that an agent's certificate works again.
/// Without a record, they may list the agent as lacking a valid certificate until `AGENT_SHOWN_FOR`
/// has passed.
const PROOFS_MAX: usize = 8192;

/// Proof that a Consul agent's certificate works, so that servers can stop showing operators that
/// the agent lacks a valid one. The variants are ordered from weaker to stronger, and a stronger
/// proof is accepted wherever a weaker one is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Proof {
    /// The agent has connected with a valid certificate.
    Connected,
    /// A server has signed a new certificate for the agent. This is the only proof that a failed
    /// renewal has been fixed. A successful connection would not prove that, because the agent's
    /// old certificate works until it expires.
    Signed,
}

impl Proof {
    /// Formats the line of the gossip tag [`CERTIFIED_AGENT`] that tells other servers that the
    /// agent `name` has connected with a valid certificate, or has received a new one.
    fn line(self, name: &str) -> String {
        match self {
            Proof::Connected => format!("c {name}"),
            Proof::Signed => format!("s {name}"),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct CertificateRefusals {
    /// The agents whose certificate or signing request this server has refused, by name.
    refused: SortedMap<String, LastRefusal>,
    /// The latest proof that each Consul agent's certificate works. The key is the agent's address,
    /// because looking up its name in the gossip pool for every connection would take too long.
    ///
    /// A proof is dropped when the agent is refused again (`refuse`), when it is too old
    /// (`update`), or when this server stops announcing it (`announce_repairs`).
    proofs: HashMap<IpAddr, StoredProof>,
    /// The agents whose certificate this server announced as working in the last `update`. It
    /// announces that while another server still lists the agent as lacking a valid certificate.
    announced: HashSet<IpAddr>,
}

#[derive(Clone, Copy, Debug)]
struct LastRefusal {
    at: Instant,
    /// The proof that ends the report of this agent's certificate problem. After a refused renewal,
    /// the agent must obtain a new certificate. After any other refusal, a successful connection is
    /// enough.
    needs: Proof,
}

#[derive(Clone, Copy, Debug)]
struct StoredProof {
    at: Instant,
    proof: Proof,
}

/// The contents of two gossip tags of a server, with one line per Consul agent. `UNCERTIFIED_AGENT`
/// lists the agents that lack a valid certificate, and `CERTIFIED_AGENT` lists those whose
/// certificate works again.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CertificateTags {
    pub uncertified: Vec<String>,
    pub certified: Vec<String>,
}

impl CertificateRefusals {
    pub fn is_empty(&self) -> bool {
        self.refused.is_empty() && self.proofs.is_empty() && self.announced.is_empty()
    }

    /// Records that this server has refused the certificate or the signing request of the Consul
    /// agent `name`. The server then reports the agent to operators as lacking a valid certificate.
    /// `needs` says what the agent must do to clear that report.
    pub fn refuse(&mut self, name: &str, address: IpAddr, needs: Proof, now: Instant) {
        self.proofs.remove(&address);
        if self.refused.len() < NAMES_MAX || self.refused.contains_key(name) {
            self.refused
                .insert(name.to_owned(), LastRefusal { at: now, needs });
        }
    }

    /// Records that the Consul agent at `address` has just connected with a valid certificate
    /// (`Proof::Connected`), or has just received a new certificate (`Proof::Signed`).
    ///
    /// `Connected` never replaces a stored `Signed`. Only `Signed` shows that the agent can renew
    /// its certificate, and that information would be lost.
    pub fn prove(&mut self, address: IpAddr, proof: Proof, now: Instant) {
        let should_store = match self.proofs.get(&address) {
            Some(stored) => proof >= stored.proof,
            None => self.proofs.len() < PROOFS_MAX,
        };
        if should_store {
            self.proofs.insert(address, StoredProof { at: now, proof });
        }
    }

    /// Computes this server's two gossip tags that say which of Consul's agents lack a valid
    /// certificate, and which have one again. First drops the outdated records of refused and
    /// accepted certificates. `own_name` is this server's name.
    pub fn update(&mut self, members: &Members, own_name: &str, now: Instant) -> CertificateTags {
        self.proofs.retain(|_, stored| is_recent(stored.at, now));
        self.drop_settled_refusals(members, own_name, now);
        let certified = self.announce_repairs(members, own_name);
        CertificateTags {
            uncertified: self.refused.keys().cloned().collect(),
            certified,
        }
    }

    /// Removes agents from the list of those that lack a valid certificate. An agent is removed if
    /// this server has not refused it recently, if it is missing from the gossip pool, or if any
    /// server has seen its certificate work again.
    fn drop_settled_refusals(&mut self, members: &Members, own_name: &str, now: Instant) {
        let announced_by_others = lines_of_others(members, own_name, CERTIFIED_AGENT);
        self.refused.retain(|name, refusal| {
            let Some(address) = consul_agent_address(members, name) else {
                return false;
            };
            let is_proven_here = self
                .proofs
                .get(&address)
                .is_some_and(|stored| stored.proof >= refusal.needs);
            // Another server may have announced by gossip that the agent's certificate works again.
            // `refusal.needs` says what evidence we require: a successful connection, or a newly
            // signed certificate. A newly signed certificate is enough in either case.
            let is_announced =
                |proof: Proof| announced_by_others.contains(proof.line(name).as_str());
            let is_repaired =
                is_proven_here || is_announced(refusal.needs) || is_announced(Proof::Signed);
            is_recent(refusal.at, now) && !is_repaired
        });
    }

    /// Returns the lines of the gossip tag `CERTIFIED_AGENT`: one for each Consul agent that
    /// another server reports as lacking a valid certificate, although this server has proof that
    /// it works.
    ///
    /// Also discards an agent's proof once the other servers have withdrawn their reports.
    fn announce_repairs(&mut self, members: &Members, own_name: &str) -> Vec<String> {
        let mut certified = Vec::new();
        let mut announced = HashSet::new();
        for name in lines_of_others(members, own_name, UNCERTIFIED_AGENT) {
            if let Some(address) = consul_agent_address(members, name)
                && let Some(stored) = self.proofs.get(&address)
            {
                certified.push(stored.proof.line(name));
                announced.insert(address);
            }
        }
        // Once no other server lists an agent as lacking a valid certificate, forget the proof that
        // its certificate works. If the certificate broke again, this server would otherwise use
        // the old proof to tell the other servers that it still works.
        for address in self.announced.difference(&announced) {
            self.proofs.remove(address);
        }
        self.announced = announced;
        certified
    }
}

fn is_recent(at: Instant, now: Instant) -> bool {
    now.duration_since(at) < AGENT_SHOWN_FOR
}

/// Returns the IP address of the member `name`, if that member is one of Consul's agents.
fn consul_agent_address(members: &Members, name: &str) -> Option<IpAddr> {
    let agent = members.get(name).filter(|member| is_consul(member))?;
    Some(agent.address.ip().to_canonical())
}

/// Reads the gossip tag named `tag` from all living members except this server, and merges the
/// values. Each value lists Consul agents, one per line.
fn lines_of_others<'a>(members: &'a Members, own_name: &str, tag: &str) -> SortedSet<&'a str> {
    let others = members.values().filter(|member| &*member.name != own_name);
    let living = others.filter(|member| member.status == MemberStatus::Alive);
    living
        .filter_map(|member| member.tags.get(tag))
        .flat_map(str::lines)
        .collect()
}

#[cfg(test)]
mod tests {
    use tribune_gossip::{Member, NodeDescription, NodeName, Tags};

    use super::Proof::{Connected, Signed};
    use super::*;

    const AGENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const SERVERS: [&str; 2] = ["s0", "s1"];

    /// Two servers, and Consul's agent `web`.
    struct World {
        servers: [CertificateRefusals; 2],
        members: Members,
        now: Instant,
    }

    impl World {
        fn new() -> World {
            let (servers, members) = Default::default();
            let mut world = World {
                servers,
                members,
                now: Instant::now(),
            };
            world.set_tags("web", [("build", "1.8.7:".to_owned())]);
            world
        }

        fn set_tags<const N: usize>(&mut self, name: &str, tags: [(&str, String); N]) {
            let tags = tags
                .into_iter()
                .map(|(tag, value)| (tag.to_owned(), value))
                .collect();
            let name = NodeName::from(name);
            let description = NodeDescription {
                name: name.clone(),
                address: (AGENT, 8301).into(),
                tags: Tags::new(&tags).unwrap(),
                versions: [1, 5, 2, 2, 5, 4],
            };
            let status = MemberStatus::Alive;
            self.members.insert(
                name,
                Member {
                    description: description.into(),
                    status,
                },
            );
        }

        /// Whether any server names the agent once their tags have settled.
        fn is_named(&mut self) -> bool {
            let mut named = [false; 2];
            for server in [0, 1].repeat(3) {
                let tags = self.servers[server].update(&self.members, SERVERS[server], self.now);
                named[server] = tags.uncertified == ["web"];
                let [refused, certified] = [tags.uncertified, tags.certified].map(|l| l.join("\n"));
                let tags = [(UNCERTIFIED_AGENT, refused), (CERTIFIED_AGENT, certified)];
                self.set_tags(SERVERS[server], tags);
            }
            named.contains(&true)
        }
    }

    #[test]
    fn a_proof_on_any_server_ends_a_refusal_but_not_the_next_one() {
        for (needs, proof, stays) in [
            (Connected, Connected, false),
            (Connected, Signed, false),
            (Signed, Connected, true),
            (Signed, Signed, false),
        ] {
            for server in [0, 1] {
                let mut world = World::new();
                world.servers[0].refuse("web", AGENT, needs, world.now);
                assert!(world.is_named());
                world.servers[server].prove(AGENT, proof, world.now);
                world.servers[server].prove(AGENT, Connected, world.now);
                assert_eq!(world.is_named(), stays, "{needs:?} {proof:?} {server}");
                world.servers[0].refuse("web", AGENT, needs, world.now);
                assert!(world.is_named(), "{needs:?} {proof:?} {server}");
            }
        }
    }

    #[test]
    fn everything_expires() {
        let mut world = World::new();
        world.servers[0].refuse("web", AGENT, Signed, world.now);
        world.servers[1].prove(AGENT, Connected, world.now);
        assert!(world.is_named());
        world.now += AGENT_SHOWN_FOR;
        assert!(!world.is_named());
        assert!(world.servers.iter().all(CertificateRefusals::is_empty));
    }

    #[test]
    fn an_agent_that_tribune_has_replaced_is_not_named() {
        let mut world = World::new();
        world.servers[0].refuse("web", AGENT, Connected, world.now);
        world.set_tags("web", [("build", "2.1.0:v0.5.0:tribune".to_owned())]);
        assert!(!world.is_named());
    }
}
