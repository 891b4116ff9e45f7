//! Decides how a Tribune server behaves in a gossip pool that it shares with Consul's agents, as
//! during a migration. `PoolCensus` summarises the members of the pool. From that, `ServingPolicy`
//! decides whether the cluster accepts writes, and `Candidate` whether a server *offers itself* to
//! Consul's agents by setting the tag `role=consul`.
//!
//! Consul's agents send requests to every member with that role, and Consul's leader adds such a
//! member to Raft. So in a pool that they can join, a server has the role only while it is needed.
//!
//! Invariant: a cluster accepts no write while its leader sees Consul servers that could elect
//! a leader.

use std::net::SocketAddr;

use tribune_gossip::{Member, Members};
use tribune_state::catalog::{Catalog, SERVER_SERVICE};
use tribune_state::cluster_settings::Mode;
use tribune_state::{Caller, Query, Source, View};

use crate::agents::{ROLE, ROLE_SERVER, TRIBUNE_ROLE, is_of, port_address, status};
use crate::leader::node_reconciliation::PoolStatus;
use crate::request_types::{Consistency, Read};

/// The suffix of the `build` tag that identifies a Tribune agent.
pub(crate) const TRIBUNE_BUILD: &str = ":tribune";

/// The program that a member of the pool runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Tribune,
    ConsulClient,
    ConsulServer {
        /// True if the Consul server can elect itself without any other server.
        leads_alone: bool,
    },
}

impl Program {
    pub fn of(member: &Member) -> Program {
        let tag = |name| member.tags.get(name);
        // Consul's agents announce a `build` tag, so a member without one is not taken for Consul.
        if tag("build").is_none_or(|build| build.ends_with(TRIBUNE_BUILD)) {
            Program::Tribune
        } else if tag(ROLE) == Some(ROLE_SERVER) {
            let leads_alone = tag("bootstrap") == Some("1") || tag("expect") == Some("1");
            Program::ConsulServer { leads_alone }
        } else {
            Program::ConsulClient
        }
    }

    pub fn is_consul_server(self) -> bool {
        matches!(self, Program::ConsulServer { .. })
    }
}

/// True for a client agent or a server of Consul.
pub fn is_consul(member: &Member) -> bool {
    Program::of(member) != Program::Tribune
}

/// One of Consul's servers that has not left the pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsulServer {
    pub name: String,
    /// The address of the Consul server's RPC port.
    pub address: Option<SocketAddr>,
    pub is_alive: bool,
}

/// Whether the live Consul servers in the pool could elect a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsulQuorum {
    /// No Consul server is alive.
    #[default]
    None,
    /// One Consul server is alive, and it needs others for a quorum.
    WithoutQuorum,
    /// Enough Consul servers are alive that they may have a leader, or be able to elect one.
    Electable,
}

impl ConsulQuorum {
    /// Determines whether the Consul servers among `programs` could elect a leader. `programs` has
    /// one item for each live member of the gossip pool.
    pub(crate) fn among(programs: impl Iterator<Item = Program>) -> ConsulQuorum {
        programs.fold(ConsulQuorum::None, ConsulQuorum::with_member)
    }

    /// Returns the state of Consul's quorum after counting one more live gossip member, which runs
    /// `program`.
    fn with_member(self, program: Program) -> ConsulQuorum {
        match (self, program) {
            (_, Program::Tribune | Program::ConsulClient) => self,
            (ConsulQuorum::None, Program::ConsulServer { leads_alone: false }) => {
                ConsulQuorum::WithoutQuorum
            }
            // Either this Consul server can lead alone, or at least two are alive. The size of
            // Consul's cluster is unknown, so assume that two are a majority. Otherwise, Tribune
            // and Consul might both accept writes.
            (_, Program::ConsulServer { .. }) => ConsulQuorum::Electable,
        }
    }
}

/// A summary of which programs the members of a pool run: Consul, or some version of Tribune.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolCensus {
    /// The Consul servers that have not left the pool, sorted by name.
    pub consul_servers: Vec<ConsulServer>,
    pub consul_quorum: ConsulQuorum,
    /// The gossip addresses of Consul's live client agents.
    pub consul_clients: Vec<SocketAddr>,
    /// The gossip addresses of the live agents that run an older version of Tribune. Those agents
    /// recognise a server only by the tag `role=consul`, so servers normally set that tag while
    /// this list is not empty.
    pub earlier_agents: Vec<SocketAddr>,
    /// The names of Tribune's agents that have not left.
    pub tribune_agents: Vec<String>,
}

impl PoolCensus {
    pub fn of(members: &Members, datacenter: &str) -> PoolCensus {
        let mut census = PoolCensus::default();
        for member in members.values().filter(|member| is_of(member, datacenter)) {
            let program = Program::of(member);
            let status = status(member);
            let is_alive = status == PoolStatus::Alive;
            let has_left = status == PoolStatus::Left;
            if program.is_consul_server() && !has_left {
                census.consul_servers.push(ConsulServer {
                    name: member.name.to_string(),
                    address: port_address(member),
                    is_alive,
                });
            }
            if program == Program::Tribune && !has_left {
                census.tribune_agents.push(member.name.to_string());
            }
            if !is_alive {
                continue;
            }
            census.consul_quorum = census.consul_quorum.with_member(program);
            let is_older_tribune =
                program == Program::Tribune && member.tags.get(TRIBUNE_ROLE).is_none();
            if program == Program::ConsulClient {
                census.consul_clients.push(member.address);
            } else if is_older_tribune {
                census.earlier_agents.push(member.address);
            }
        }
        census
    }

    /// The names of Consul's live servers.
    pub fn living_servers(&self) -> impl Iterator<Item = &str> {
        let live = self.consul_servers.iter().filter(|server| server.is_alive);
        live.map(|server| server.name.as_str())
    }
}

/// Decides whether a Tribune cluster accepts writes, answers reads, and handles requests from
/// Consul's agents. This depends on the Consul servers in its gossip pool, and on the cluster's
/// mode:
///
/// - `None`: no mode was ever set.
/// - `Serving`: the cluster was set to work normally.
/// - `Standby`: writes are paused.
/// - `Withdrawn`: writes are paused, and the cluster hides from Consul's agents. This is the mode
///   both while it waits to take over from Consul, and after a rollback to Consul.
///
/// The cluster is *superseded* if clients may be using Consul's servers instead. Consul may then
/// have newer data, so the cluster refuses reads that must not be stale.
///
/// While enough Consul servers are alive to elect a leader, the cluster is superseded in every
/// mode, accepts no writes, and answers no Consul agent. Otherwise, this table applies:
///
/// | Mode        | Accepts writes | Superseded | Answers Consul's agents         |
/// |-------------|----------------|------------|---------------------------------|
/// | `None`      | yes            | no         | unless a Consul server is alive |
/// | `Serving`   | yes            | no         | yes                             |
/// | `Standby`   | no             | no         | yes                             |
/// | `Withdrawn` | no             | yes        | no                              |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServingPolicy {
    /// Whether the cluster was set to serve normally or to stand by and refuse writes. `None` if no
    /// mode was ever set, as before any migration. The cluster then serves normally.
    pub mode: Option<Mode>,
    pub consul_quorum: ConsulQuorum,
}

impl ServingPolicy {
    pub fn accepts_writes(self) -> bool {
        matches!(self.mode, None | Some(Mode::Serving))
            && self.consul_quorum != ConsulQuorum::Electable
    }

    /// True if clients may currently be using Consul's servers instead of this Tribune cluster.
    /// That is the case if this cluster hides its servers from Consul's agents (`Mode::Withdrawn`),
    /// or if Consul's servers could elect a leader. Consul's servers may then have newer data, and
    /// may grant locks that this cluster still shows as held.
    pub fn is_superseded(self) -> bool {
        self.mode == Some(Mode::Withdrawn) || self.consul_quorum == ConsulQuorum::Electable
    }

    /// True if the cluster's mode suggests that it has taken over from Consul in a migration.
    /// Consul servers that are started again on their former machines must then be kept out of the
    /// gossip pool.
    ///
    /// `mode` is `None` until a mode is first set, and `Withdrawn` before the takeover or after a
    /// rollback. The takeover sets it to `Serving`. `Standby`, which pauses writes, counts as well,
    /// because a withdrawn cluster can reach it only by way of `Serving`.
    pub fn has_replaced_consul(self) -> bool {
        matches!(self.mode, Some(Mode::Serving | Mode::Standby))
    }

    /// True if this cluster may handle requests from Consul's agents. False if those agents should
    /// use Consul's own servers, which are either running or about to take over.
    pub fn answers_consul_agents(self) -> bool {
        match self.mode {
            None => self.consul_quorum == ConsulQuorum::None,
            // If the old Consul servers are started again and can elect a leader, stop answering,
            // or Consul's agents would use two clusters with different data. Otherwise keep
            // answering, or those agents would have no working server.
            Some(Mode::Serving | Mode::Standby) => self.consul_quorum != ConsulQuorum::Electable,
            Some(Mode::Withdrawn) => false,
        }
    }
}

/// True for a cluster that is waiting to take over from Consul (`Mode::Withdrawn`), but is still
/// empty because no snapshot of Consul's data has been restored into it. If it began to serve
/// Consul's agents, they would find all keys, locks and services gone.
pub fn awaits_data(view: &View) -> bool {
    view.mode_row()
        .is_some_and(|row| row.mode == Mode::Withdrawn && row.restored_backup.is_none())
        && view.kv().is_empty()
        && view
            .catalog()
            .all_instances()
            .all(|service| service.id.as_str() == SERVER_SERVICE)
}

/// True if a user reads data such as keys or services, and does not accept a stale answer.
///
/// During a migration from Consul, Consul's servers may still be accepting writes that this cluster
/// never sees. The cluster refuses these reads during that time. Reads of tokens, snapshots and
/// cluster state stay allowed, because the migration needs them.
pub fn needs_current_data(query: &Query, read: &Read) -> bool {
    let is_user_data = match query {
        Query::Catalog(query) => query.what != Catalog::Census,
        Query::Kv(_) | Query::Session(_) | Query::Txn(_) | Query::Coordinate(_) => true,
        Query::Feed(_) | Query::History(_) | Query::Push(_) => true,
        Query::List(_) | Query::Prepared(_) | Query::Entries(_) => true,
        Query::System | Query::Autopilot | Query::FeatureGates | Query::BackupSchedule => false,
        Query::Acl(_) | Query::SignOnMethods | Query::ConnectRoots | Query::Trust => false,
        Query::Mutes | Query::WarningMutes => false,
        Query::Summary | Query::TxnBytes(_) | Query::ListIndex(_) | Query::Copies(_) => false,
    };
    // `Source::Agent` marks reads that an agent makes for itself, such as for anti-entropy.
    let is_internal = read.source == Source::Agent || read.caller == Caller::Server;
    is_user_data && !is_internal && read.consistency != Consistency::Stale
}

/// The facts from which a server decides whether to set the gossip tag `role=consul`, which makes
/// Consul's agents send it their requests.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The cluster's mode, which a migration normally sets: the cluster accepts writes (`Serving`),
    /// refuses them (`Standby`), or refuses them and hides from Consul's agents (`Withdrawn`).
    /// `None` if no mode was ever set.
    pub mode: Option<Mode>,
    /// True once this server has caught up with the leader's log. Until then, it may not know that
    /// an operator has begun or reversed a migration from Consul, so the `mode` field may be
    /// outdated.
    pub is_current: bool,
    /// True if this server is set up to handle the requests of Consul's agents.
    pub serves_consul_agents: bool,
}

impl Candidate {
    /// True if this server should have the gossip tag `role=consul`, by which Consul's agents and
    /// older versions of Tribune recognise a server. `census` must describe every member of the
    /// gossip pool.
    pub fn offers_itself(self, census: &PoolCensus) -> bool {
        let policy = ServingPolicy {
            mode: self.mode,
            consul_quorum: census.consul_quorum,
        };
        if !policy.answers_consul_agents() {
            return false;
        }
        let has_begun_migration = self.mode.is_some();
        if has_begun_migration {
            self.offers_itself_after_migration_began(census)
        } else {
            self.offers_itself_without_migration(census)
        }
    }

    /// True if this server should set the gossip tag `role=consul`, in a cluster for which a
    /// migration from Consul has begun.
    fn offers_itself_after_migration_began(self, census: &PoolCensus) -> bool {
        let has_older_tribune_agents = !census.earlier_agents.is_empty();
        let is_needed = self.serves_consul_agents || has_older_tribune_agents;
        // Do not set the tag `role=consul` until this server has caught up with the leader. Until
        // then, this server may not know that an operator has moved the agents back to Consul's
        // servers.
        is_needed && self.is_current
    }

    /// True if this server should set the gossip tag `role=consul`, in a cluster for which no
    /// migration from Consul has begun. The caller has checked that no Consul server is alive, so
    /// any Consul servers in `census` have failed.
    fn offers_itself_without_migration(self, census: &PoolCensus) -> bool {
        // The tag `role=consul` lets Consul's agents find this server, but setting it has a risk. A
        // failed Consul server may come back until an operator removes it, and may then add any
        // member with that tag to its own Raft cluster.
        let may_consul_return = !census.consul_servers.is_empty();
        let has_older_tribune_agents = !census.earlier_agents.is_empty();
        if has_older_tribune_agents {
            // Agents of older Tribune versions find a server only by the tag `role=consul`, and
            // older servers may need this server's vote to elect a leader. So set the tag even at
            // the risk that a failed Consul server returns and adds this server to its own cluster.
            // If there is that risk, wait until this server has caught up and knows whether a
            // migration has begun.
            let must_catch_up_first = may_consul_return && !self.is_current;
            return !must_catch_up_first;
        }

        // Only Consul's client agents may still need the tag `role=consul`, which lets them find
        // this server. Do not set the tag if a failed Consul server may return and add this server
        // to its own cluster. Also wait until this server has caught up and knows whether a
        // migration has begun.
        let is_needed = self.serves_consul_agents && !census.consul_clients.is_empty();
        is_needed && !may_consul_return && self.is_current
    }
}

#[cfg(test)]
mod tests {
    use tribune_gossip::MemberStatus::{Alive, Failed, Left};
    use tribune_gossip::{MemberStatus, NodeDescription, NodeName, Tags};
    use tribune_state::cluster_settings::Mode::{Serving, Standby, Withdrawn};

    use super::*;
    use crate::agents;

    type Tagged = (&'static [(&'static str, &'static str)], MemberStatus);

    const CONSUL: (&str, &str) = ("build", "1.8.7:");
    const TRIBUNE: (&str, &str) = ("build", "2.1.0:v0.5.0:tribune");
    const SERVER: &[(&str, &str)] = &[CONSUL, ("role", "consul"), ("expect", "3")];
    const SINGLE: &[(&str, &str)] = &[CONSUL, ("role", "consul"), ("bootstrap", "1")];
    const CLIENT: Tagged = (&[CONSUL, ("role", "node")], Alive);
    const EARLIER: Tagged = (&[TRIBUNE, ("role", "node")], Alive);
    const HIDDEN: Tagged = (
        &[TRIBUNE, ("role", "node"), (TRIBUNE_ROLE, "server")],
        Alive,
    );

    fn pool(members: &[Tagged]) -> Members {
        let member = |((tags, status), number): (&Tagged, u8)| {
            let tags = tags.iter().chain(&[("dc", "dc1"), ("port", "8300")]);
            let tags = tags
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect();
            let name = NodeName::from(format!("n{number}").as_str());
            let description = NodeDescription {
                name: name.clone(),
                address: ([10, 0, 0, number], 8301).into(),
                tags: Tags::new(&tags).unwrap(),
                versions: [1, 5, 2, 2, 5, 4],
            };
            (
                name,
                Member {
                    description: description.into(),
                    status: *status,
                },
            )
        };
        members.iter().zip(1..).map(member).collect()
    }

    #[test]
    fn a_hidden_server_is_ours_and_one_of_consul_is_not() {
        let members = pool(&[(SERVER, Alive), HIDDEN, CLIENT]);
        assert_eq!(
            agents::servers(&members, "dc1"),
            [([10, 0, 0, 2], 8300).into()].into()
        );
        assert!(agents::has_server(&members, "dc1", "n3"));
        assert!(!agents::has_server(&members, "dc1", "n2"));
        let is_server = agents::agents(&members, "dc1")
            .into_values()
            .map(|agent| agent.is_server);
        assert_eq!(Vec::from_iter(is_server), [false, true, false]);
    }

    #[test]
    fn writes_stop_while_consul_could_elect_a_leader() {
        for (members, expected) in [
            (&[CLIENT][..], true),
            (&[(SERVER, Alive), (SERVER, Failed), (SERVER, Left)], true),
            (&[(SERVER, Alive), (SERVER, Alive)], false),
            (&[(SINGLE, Alive)], false),
            (&[(SINGLE, Failed)], true),
        ] {
            let consul_quorum = PoolCensus::of(&pool(members), "dc1").consul_quorum;
            for mode in [None, Some(Serving)] {
                assert_eq!(
                    ServingPolicy {
                        mode,
                        consul_quorum
                    }
                    .accepts_writes(),
                    expected,
                    "{members:?}"
                );
            }
            for mode in [Some(Standby), Some(Withdrawn)] {
                assert!(
                    !ServingPolicy {
                        mode,
                        consul_quorum
                    }
                    .accepts_writes()
                );
            }
        }
    }

    #[test]
    fn a_server_offers_itself_only_when_that_is_needed_and_harmless() {
        // The last two: whether it offers itself before it is current, and after.
        for (mode, serves_consul_agents, members, expected) in [
            (None, true, &[HIDDEN][..], [false, false]),
            (None, true, &[CLIENT], [false, true]),
            (None, false, &[CLIENT], [false, false]),
            (None, true, &[CLIENT, (SERVER, Alive)], [false, false]),
            (None, true, &[CLIENT, (SERVER, Failed)], [false, false]),
            (None, false, &[EARLIER], [true, true]),
            (None, false, &[EARLIER, (SERVER, Alive)], [false, false]),
            (Some(Withdrawn), true, &[CLIENT, EARLIER], [false, false]),
            (Some(Standby), true, &[CLIENT], [false, true]),
            (Some(Serving), false, &[CLIENT], [false, false]),
            (
                Some(Serving),
                true,
                &[CLIENT, (SERVER, Alive)],
                [false, true],
            ),
            (
                Some(Serving),
                true,
                &[CLIENT, (SERVER, Alive), (SERVER, Alive)],
                [false, false],
            ),
            (
                Some(Serving),
                true,
                &[CLIENT, (SINGLE, Alive)],
                [false, false],
            ),
        ] {
            let census = PoolCensus::of(&pool(members), "dc1");
            let offers = [false, true].map(|is_current| {
                Candidate {
                    mode,
                    is_current,
                    serves_consul_agents,
                }
                .offers_itself(&census)
            });
            assert_eq!(
                offers, expected,
                "{mode:?} {serves_consul_agents} {members:?}"
            );
        }
    }
}
