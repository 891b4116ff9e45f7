//! Decides which of Consul's agents a server reports as lacking a valid certificate. It does no IO.
//!
//! A broken agent tries every server, so all of them report it. Once repaired, it connects to only
//! one. That server therefore announces the repair in a gossip tag, until the others have stopped
//! reporting the agent.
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
/// A server remembers which Consul agents have shown it a valid certificate, so that it can correct
/// other servers that still list them as lacking one. This is the maximum number of agents that it
/// remembers. It equals the number of connections that a server accepts.
///
/// Beyond this limit, a repaired agent may stay on the other servers' lists until `AGENT_SHOWN_FOR`
/// has passed.
const PROOFS_MAX: usize = 8192;

/// Evidence that a Consul agent's certificate works. Servers keep a list, for operators, of the
/// agents that had a certificate problem. This evidence takes an agent off that list.
///
/// The variants are ordered from weaker to stronger evidence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Proof {
    /// The agent has connected with a valid certificate.
    Connected,
    /// A server has signed a new certificate for the agent. This is the only evidence that a failed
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
    /// For each Consul agent, the latest evidence that its certificate is valid. If another server
    /// reports by gossip that the agent has no valid certificate, this server uses the evidence to
    /// correct that report.
    ///
    /// The key is the agent's address, because looking up its name in the gossip pool for every
    /// connection would take too long.
    ///
    /// An entry is removed in three cases:
    /// - This server refuses the agent's certificate or signing request.
    /// - The entry is older than `AGENT_SHOWN_FOR`.
    /// - All servers that had reported the agent have withdrawn their reports. The entry has then
    ///   served its purpose, and could wrongly contradict a later report.
    proofs: HashMap<IpAddr, StoredProof>,
    /// The agents that another server reports as lacking a valid certificate, but that have shown a
    /// valid one to this server. This server lists them in its gossip tag `CERTIFIED_AGENT`, so
    /// that the other server stops reporting them.
    announced: HashSet<IpAddr>,
}

#[derive(Clone, Copy, Debug)]
struct LastRefusal {
    at: Instant,
    /// The evidence that this server needs before it stops reporting that a Consul agent has a
    /// certificate problem. If the server has refused to renew the agent's certificate, this is
    /// `Proof::Signed`: the agent must obtain a new one. After any other refusal, a successful
    /// connection is enough.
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
    /// agent `name`. The server then lists the agent in a gossip tag, so that an operator can learn
    /// of the problem.
    ///
    /// `needs` says what the agent must do to get off that list: connect successfully, or obtain a
    /// new certificate.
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

    /// Computes two lists of Consul agents, which this server publishes as gossip tags. `own_name`
    /// is this server's name.
    ///
    /// The first list is for operators. It has the agents whose TLS certificate or signing request
    /// this server has recently refused.
    ///
    /// The second list has the agents that another server still reports in that way, but whose
    /// certificates have since worked with this server. A repaired agent connects to only one
    /// server, so the other servers need this list to learn of the repair.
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
            // This server has refused a Consul agent because of a certificate problem. Check
            // whether another server has announced by gossip that the problem is solved.
            //
            // An announcement says either that the agent has connected successfully, or that it has
            // received a new certificate. A new certificate solves any problem. A successful
            // connection counts only if `refusal.needs` asks for no more than that.
            let is_announced =
                |proof: Proof| announced_by_others.contains(proof.line(name).as_str());
            let is_repaired =
                is_proven_here || is_announced(refusal.needs) || is_announced(Proof::Signed);
            is_recent(refusal.at, now) && !is_repaired
        });
    }

    /// Another server may list a Consul agent as lacking a valid certificate, although the agent
    /// has since presented a valid one to this server, or received one from it. This function finds
    /// those agents, and returns one line for each. The lines go into the gossip tag
    /// `CERTIFIED_AGENT`, which tells the other server to take the agents off its list.
    ///
    /// Once an agent is off the lists of all other servers, this function also removes its entry
    /// from `self.proofs`.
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
        // If another server wrongly reports that a Consul agent lacks a valid certificate, we
        // correct it by gossip, using our evidence in `self.proofs`. `self.announced` holds the
        // agents for which we did so last time, and `announced` those for which we still do.
        //
        // Once a correction has worked, delete the evidence for it. Otherwise, if the agent's
        // certificate broke again, we would use the old evidence to contradict a true report.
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
