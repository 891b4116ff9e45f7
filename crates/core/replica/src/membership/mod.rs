//! The servers that this one knows: members of its cluster, and others that want to join.
//!
//! A server without a cluster introduces itself until a leader adds it. Of several without a
//! cluster, the one with the smallest Raft id starts the cluster alone, once all of them know the
//! same servers, and [`crate::bootstrap`] has no objection. Then it adds the others.
//! Invariant: no server stays ignored because of an introduction that is out of date.

mod met;
mod published;
mod refused;

use std::time::Duration;

use tribune_ordering::CollectOrdered;
use tribune_sorted::SortedMap;
use tribune_state::View;
use uuid::Uuid;

use self::met::MetServers;
use self::published::DriverState;
use self::refused::RefusedServers;
use crate::bootstrap::WantedCluster;
use crate::consensus::members::Members;
use crate::foreign_servers::Refusal;
use crate::message::{Hello, ServerMessage};
use crate::processes::Processes;

/// A server that was not heard for this time counts as gone.
pub(crate) const GONE_AFTER: Duration = Duration::from_secs(3);

/// The maximum number of servers that are known without being members.
const OTHERS_MAX: usize = 64;

/// If a server is still heard this time after one that shares its name, both run. What an ended
/// process has sent arrives earlier.
const BOTH_RUN_AFTER: Duration = Duration::from_secs(1);

/// The servers that this one knows.
#[derive(Debug, Default)]
pub(crate) struct Membership {
    /// The introduction of this server; none in tests with fixed members.
    own: Option<Hello>,
    /// The last introduction of each server that is not a member.
    others: SortedMap<u64, Introduction>,
    pub refused: RefusedServers,
    pub met: MetServers,
    /// The process that speaks for each server.
    pub processes: Processes,
    /// Why the cluster does not accept this server, as far as it was reported.
    pub refused_by: Option<Refusal>,
    /// When it last said so.
    pub refused_at: Duration,
    pub published: DriverState,
    /// When this server last introduced itself, and when it last compared its registration.
    pub introduced_at: Duration,
    pub registered_at: Option<Duration>,
    /// True if this server is about to stop.
    pub is_leaving: bool,
    /// True if an operator has removed this server from the cluster.
    pub is_removed: bool,
}

#[derive(Debug)]
struct Introduction {
    hello: Hello,
    /// When it came, and when the first one of the same process did.
    at: Duration,
    since: Duration,
}

impl Membership {
    pub fn new(own_hello: Option<Hello>) -> Membership {
        Membership {
            own: own_hello,
            ..Membership::default()
        }
    }

    /// To be called for each message of another server. False if it must be ignored. With fixed
    /// members, servers do not introduce themselves.
    pub fn hear(&mut self, message: &ServerMessage, now: Duration) -> bool {
        self.processes.hear(message.from, message.process, now) || self.own.is_none()
    }

    /// True if the last introduction of a server says that it is not of this cluster.
    pub fn is_foreign(&self, id: u64, view: &View, members: &Members) -> bool {
        // A leader may have added this server before it knew that it belongs to another cluster.
        let own_cluster = self
            .own
            .as_ref()
            .map_or(Uuid::nil(), |hello| hello.cluster_id);
        let theirs = self.known_cluster(id).unwrap_or(own_cluster);
        (!own_cluster.is_nil() && own_cluster != theirs) || self.is_outsider(id, view, members)
    }

    /// To be called for each message of a foreign server. Returns the introductions to send to it
    /// now. A server without data names a cluster from gossip, which may be gone, and a member that
    /// has a leader does not repeat its introduction. So either side may be wrong about the other.
    /// The server gets the introduction of this one, and its own back, which asks for a new one.
    pub fn ignore(&mut self, id: u64, now: Duration) -> Option<[Hello; 2]> {
        let own_hello = self.own.as_ref()?;
        Some([own_hello.clone(), self.met.ignore(id, now)?.clone()])
    }

    /// True for a server that is no member and names no cluster, while this one has one. If it has
    /// a log, that is of a cluster which never formed. Raft could not tell the two logs apart,
    /// because both begin in the first term.
    fn is_outsider(&self, id: u64, view: &View, members: &Members) -> bool {
        !members.contains(id)
            && !view.system().cluster_id.is_nil()
            && self
                .met
                .named_cluster(id)
                .is_some_and(|cluster| cluster.is_nil())
    }

    /// A server that has formed a cluster of the size that this one expects, and has its leader.
    pub fn formed_elsewhere(&self) -> Option<&Hello> {
        let expected = self.own.as_ref()?.bootstrap_expect;
        self.introduced().find(|other| {
            let is_formed = other.is_member && other.has_leader && !other.cluster_id.is_nil();
            is_formed && other.bootstrap_expect == expected
        })
    }

    fn known_cluster(&self, id: u64) -> Option<Uuid> {
        self.met
            .named_cluster(id)
            .filter(|cluster| !cluster.is_nil())
    }

    /// The cluster that this server names while its state has no id: that of its leader, or else
    /// the one that it has named before. That may be a wrong guess from gossip, which keeps it from
    /// hearing the next leader. So without a leader that it hears, it names only what that leader
    /// or the voters confirm. Unlike a learner, they cannot have joined another cluster.
    pub fn cluster_to_name(&self, leader: u64, members: &Members, now: Duration) -> Option<Uuid> {
        let named = self
            .own
            .as_ref()
            .map(|hello| hello.cluster_id)
            .filter(|id| !id.is_nil());
        let named = self.known_cluster(leader).or(named)?;
        if self.is_alive(leader, now) {
            return Some(named);
        }
        self.met
            .cluster_named_by(members.voters.iter().copied().chain([leader]), now)
    }

    /// True if a member runs alongside a new server that shares its name, address or id. Otherwise
    /// the new one may be the member itself, which has just returned without its data.
    pub fn runs_beside(&self, member: u64, new: u64) -> bool {
        let since = self
            .others
            .get(&new)
            .map_or(Duration::ZERO, |other| other.since);
        // This server itself is not heard.
        self.heard_at(member)
            .is_none_or(|at| at >= since + BOTH_RUN_AFTER)
    }

    /// When a server was last heard.
    pub fn heard_at(&self, id: u64) -> Option<Duration> {
        self.processes.heard_at(id)
    }

    /// True if a server was heard a short time ago.
    pub fn is_alive(&self, id: u64, now: Duration) -> bool {
        self.heard_at(id).is_some_and(|at| now < at + GONE_AFTER)
    }

    /// Records the introduction of a server that belongs here.
    pub fn accept(&mut self, hello: Hello, now: Duration) {
        let id = hello.server.raft_id;
        let is_own = self
            .own
            .as_ref()
            .is_none_or(|hello| hello.server.raft_id == id);
        if !is_own && (self.others.len() < OTHERS_MAX || self.others.contains_key(&id)) {
            let earlier = self
                .others
                .get(&id)
                .filter(|peer| peer.hello.process == hello.process);
            let since = earlier.map_or(now, |earlier| earlier.since);
            self.others.insert(
                id,
                Introduction {
                    hello,
                    at: now,
                    since,
                },
            );
        }
    }

    /// Forgets servers that are gone, and updates the introduction of this server. Returns it if it
    /// has changed. `wanted` is the cluster that a server without data wants to join.
    pub fn tick(
        &mut self,
        now: Duration,
        view: &View,
        members: &Members,
        has_leader: bool,
        wanted: WantedCluster,
    ) -> Option<&Hello> {
        // Until the state has the new address of a member, only its introduction does.
        let is_moving = |id: &u64, hello: &Hello| {
            let known = view.server(*id).filter(|_| members.contains(*id));
            known.is_some_and(|known| {
                *known != hello.server && known.boot_count <= hello.server.boot_count
            })
        };
        self.others
            .retain(|id, peer| now < peer.at + GONE_AFTER || is_moving(id, &peer.hello));
        self.refused.expire(now);
        // A leader repeats this. Without one, the other server may have been this one before.
        let is_repeated = matches!(self.refused_by, Some(Refusal::InUse { .. }));
        if is_repeated && now >= self.refused_at + GONE_AFTER * 2 {
            self.refused_by = None;
        }
        let own_hello = self.own.as_mut()?;
        let mut candidates = vec![own_hello.server.raft_id];
        for (id, Introduction { hello, .. }) in &self.others {
            if !hello.is_member && hello.bootstrap_expect == own_hello.bootstrap_expect {
                candidates.push(*id);
            }
        }
        let system = view.system();
        let cluster_id = if system.cluster_id.is_nil() {
            wanted.id.unwrap_or_default()
        } else {
            system.cluster_id
        };
        let is_member = !members.is_empty();
        // This compares the same five fields that are assigned below.
        let is_unchanged = own_hello.cluster_id == cluster_id
            && own_hello.recoveries == system.recoveries
            && own_hello.has_leader == has_leader
            && own_hello.is_member == is_member
            && own_hello.candidates.len() == candidates.len()
            && candidates
                .iter()
                .all(|id| own_hello.candidates.contains(id));
        if is_unchanged && self.published.is_introduced {
            return None;
        }
        self.published.is_introduced = !wanted.is_joining;
        own_hello.cluster_id = cluster_id;
        own_hello.recoveries = system.recoveries.clone();
        own_hello.has_leader = has_leader;
        own_hello.is_member = is_member;
        own_hello.candidates = candidates.into_iter().collect_set();
        (!wanted.is_joining).then_some(own_hello)
    }

    /// The introduction of this server.
    pub fn hello(&self) -> Option<&Hello> {
        self.own.as_ref()
    }

    /// True if this server must start the cluster alone: all that were expected are here, each
    /// knows the same servers, and this one has the smallest id. Only a server without an obstacle
    /// may do so.
    pub fn starts_cluster(&self) -> bool {
        let Some(own_hello) = &self.own else {
            return false;
        };
        let expected = usize::try_from(own_hello.bootstrap_expect).unwrap_or(usize::MAX);
        let agrees = |id: &u64| {
            *id == own_hello.server.raft_id
                || self
                    .others
                    .get(id)
                    .is_some_and(|other| other.hello.candidates == own_hello.candidates)
        };
        expected > 0
            && own_hello.candidates.len() >= expected
            && own_hello.candidates.first() == Some(&own_hello.server.raft_id)
            && !self.introduced().any(|other| other.is_member)
            && own_hello.candidates.iter().all(agrees)
    }

    /// True once the cluster has as many voters as expected, or had them before.
    pub fn is_formed(&self, view: &View, members: &Members) -> bool {
        let expected = self.own.as_ref().map_or(0, |hello| hello.bootstrap_expect);
        !view.system().cluster_id.is_nil() || members.voters.len() >= expected as usize
    }

    /// The Raft ids of the servers that introduced themselves a short time ago.
    pub fn known(&self) -> impl Iterator<Item = u64> {
        self.others.keys().copied()
    }

    /// Their introductions.
    pub fn introduced(&self) -> impl Iterator<Item = &Hello> + Clone {
        self.others.values().map(|peer| &peer.hello)
    }

    /// The introductions of servers that are not members.
    pub fn newcomers<'a>(&'a self, members: &'a Members) -> impl Iterator<Item = &'a Hello> {
        self.introduced()
            .filter(|hello| !members.contains(hello.server.raft_id))
    }

    /// The servers to keep connections to, if they have changed: the members, and those that want
    /// to be. Also the former address of this server, where a copy of its data may be in use.
    pub fn connections(
        &mut self,
        now: Duration,
        view: &View,
        members: &Members,
    ) -> Option<Vec<(u64, String)>> {
        let own_row = &self.own.as_ref()?.server;
        let mut wanted = self.addresses(now, view, members);
        wanted.retain(|id, address| *id != own_row.raft_id || *address != own_row.address);
        if self.published.is_connected_to(&wanted) {
            return None;
        }
        let wanted: Vec<_> = wanted
            .into_iter()
            .map(|(id, address)| (id, address.to_owned()))
            .collect();
        self.published.connected = wanted.clone();
        Some(wanted)
    }

    /// The address of each known server, by its Raft id.
    fn addresses<'a>(
        &'a self,
        now: Duration,
        view: &'a View,
        members: &Members,
    ) -> SortedMap<u64, &'a str> {
        let mut addresses: SortedMap<u64, &'a str> = SortedMap::new();
        for row in view.servers() {
            if members.contains(row.raft_id) {
                addresses.insert(row.raft_id, row.address.as_str());
            }
        }
        // A server that was removed must learn that.
        for left in view.left_servers() {
            if self.is_alive(left.server.raft_id, now) {
                addresses.insert(left.server.raft_id, left.server.address.as_str());
            }
        }
        for hello in self.introduced() {
            let id = hello.server.raft_id;
            if !(addresses.contains_key(&id) && self.tries_former_address(id, now)) {
                addresses.insert(id, hello.server.address.as_str());
            }
        }
        addresses
    }

    /// Followers do not hear each other, so one takes a copy of another's data for a move. The copy
    /// then stops. Without a leader, the two addresses of a silent member therefore take turns.
    fn tries_former_address(&self, id: u64, now: Duration) -> bool {
        let silence = self
            .heard_at(id)
            .map(|at| now.saturating_sub(at))
            .unwrap_or_default();
        self.own.as_ref().is_some_and(|own| !own.has_leader)
            && silence.as_millis() / GONE_AFTER.as_millis() % 2 == 1
    }
}

#[cfg(test)]
mod tests {
    use tribune_state::system::{ServerRow, SystemCommand};
    use tribune_state::{Command, Entry, LogIndex, Stamp, Store};

    use super::*;

    #[test]
    fn the_refusal_for_a_running_server_ends_if_it_is_not_repeated() {
        let mut membership = Membership::new(Some(Hello::default()));
        let view = Store::default().view();
        let members = Members::default();
        let why = Refusal::in_use(&ServerRow::default(), &ServerRow::default());
        membership.refused_by = Some(why.clone());
        membership.refused_at = GONE_AFTER;
        for (now, expected) in [(GONE_AFTER * 2, Some(why)), (GONE_AFTER * 3, None)] {
            membership.tick(now, &view, &members, false, WantedCluster::default());
            assert_eq!(membership.refused_by, expected);
        }
    }

    #[test]
    fn a_member_keeps_its_new_address_until_the_state_has_it() {
        let hello = |raft_id: u64, address: &str, boot_count| {
            let address = address.to_owned();
            let server = ServerRow {
                raft_id,
                address,
                boot_count,
                ..ServerRow::default()
            };
            Hello {
                server,
                ..Hello::default()
            }
        };
        let mut store = Store::default();
        let mut put = |hello: Hello| {
            let command = Command::System(SystemCommand::PutServer(Box::new(hello.server)));
            let at = LogIndex(store.at().0 + 1);
            store.apply(&Entry {
                at,
                stamp: Stamp::default(),
                command,
            });
            store.view()
        };
        let members = Members::of_voters(&[1, 2]);
        let mut membership = Membership::new(Some(hello(1, "own", 1)));
        let connected = |membership: &mut Membership, view: &View, seconds| {
            let now = Duration::from_secs(seconds);
            membership.tick(now, view, &members, false, WantedCluster::default());
            membership.connections(now, view, &members);
            membership.published.connected.clone()
        };
        let old = put(hello(2, "old", 1));
        assert_eq!(connected(&mut membership, &old, 0), [(2, "old".to_owned())]);
        membership.accept(hello(2, "new", 2), Duration::ZERO);
        assert_eq!(
            connected(&mut membership, &old, 100),
            [(2, "new".to_owned())]
        );
        // It may have been a copy, which has stopped.
        membership
            .processes
            .introduce(&hello(2, "new", 2), true, Duration::from_secs(100));
        for (seconds, address) in [(102, "new"), (103, "old"), (106, "new"), (109, "old")] {
            assert_eq!(
                connected(&mut membership, &old, seconds),
                [(2, address.to_owned())]
            );
        }
        // An introduction from before the newest start does not count.
        let newest = put(hello(2, "newest", 3));
        assert_eq!(
            connected(&mut membership, &newest, 200),
            [(2, "newest".to_owned())]
        );
    }
}
