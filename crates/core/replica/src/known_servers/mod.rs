//! The servers that this one knows: members of its cluster, and others that want to join.
//!
//! A server *introduces* itself with a `Hello` message, which has its address and its cluster id
//! (the nil UUID if it has none). A server without a cluster introduces itself until a leader adds
//! it. Of several without a cluster, the one with the smallest Raft id starts the cluster alone,
//! once all of them know the same servers, and [`crate::bootstrap`] has no objection. Then it adds
//! the others.
//!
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

/// A server counts as gone if no message from it has arrived for this long.
pub(crate) const GONE_AFTER: Duration = Duration::from_secs(3);

/// This server tracks the servers that may take part in its cluster, and separately those that were
/// not allowed to join. Each of the two lists holds at most this many servers.
const OTHERS_MAX: usize = 64;

/// A new server with the name of an existing member may be that member after a restart, or a
/// duplicate. It counts as a duplicate if the member still sends messages this long after the new
/// server appeared.
const BOTH_RUN_AFTER: Duration = Duration::from_secs(1);

/// What this server knows about other servers: the members of its cluster, and those that want to
/// join. The module `replica::autopilot::members` updates the public fields.
///
/// Each record of other servers answers one question:
///
/// - `met`: which cluster does the server say that it belongs to?
/// - `processes`: which process may use the server's Raft id, and when was it last heard?
/// - `introductions`: where can an accepted server be reached, and does it want to join?
/// - `refused`: which servers were not allowed to join, and why?
#[derive(Debug, Default)]
pub(crate) struct Membership {
    /// The message in which this server describes itself to other servers. `None` in tests whose
    /// list of members is fixed.
    own_hello: Option<Hello>,
    /// The recent `Hello` messages of servers that may take part in this cluster, by Raft id. They
    /// show the addresses of those servers, and which of them want to be added.
    introductions: SortedMap<u64, Introduction>,
    /// The servers that were recently not allowed to join the cluster.
    pub refused: RefusedServers,
    /// The last `Hello` message that each server has sent directly, used to recognize servers of
    /// other clusters and ignore their Raft messages. Unlike `introductions`, this has no time
    /// limit, and includes servers that were not allowed to join.
    pub met: MetServers,
    /// Tracks which process may send messages under each Raft id. Two processes use the same id if
    /// a data directory was copied.
    pub processes: Processes,
    /// The reason that another server last gave for refusing to let this server into the cluster,
    /// if any.
    pub refused_by: Option<Refusal>,
    /// When another server last refused to let this server join the cluster. The reason is in
    /// `refused_by`.
    pub refused_at: Duration,
    /// The membership facts, such as the servers to connect to, that were last passed to this
    /// server's I/O layer. They are kept so that only changes are passed on.
    pub published: DriverState,
    /// When `members::introduce_to_known_servers` last sent this server's own `Hello` message.
    pub introduced_at: Duration,
    /// When this server last checked its own registration in the catalog as a follower.
    pub registered_at: Option<Duration>,
    /// True if this server is about to stop.
    pub is_leaving: bool,
    /// True if an operator has removed this server from the cluster.
    pub is_removed: bool,
}

/// The latest `Hello` message of another server.
#[derive(Debug)]
struct Introduction {
    hello: Hello,
    received_at: Duration,
    /// When the first `Hello` message arrived from the other server since its last start. If that
    /// server has the same name as a member, this time helps to tell whether the two have been
    /// running at once, or whether one has replaced the other.
    first_received_at: Duration,
}

impl Membership {
    pub fn new(own_hello: Option<Hello>) -> Membership {
        Membership {
            own_hello,
            ..Membership::default()
        }
    }

    /// Records that a message has arrived from another server. Returns false if the message must be
    /// ignored, because a different process already uses the sender's Raft id.
    ///
    /// Tests with a fixed list of members leave `own_hello` unset, which turns this check off.
    pub fn hear(&mut self, message: &ServerMessage, now: Duration) -> bool {
        let is_accepted = self.processes.hear(message.from, message.process, now);
        is_accepted || self.own_hello.is_none()
    }

    /// True if the last `Hello` message of the server `id` shows that it does not belong to this
    /// cluster.
    pub fn is_foreign(&self, id: u64, view: &View, members: &Members) -> bool {
        self.announces_other_cluster(id) || self.is_from_unformed_cluster(id, view, members)
    }

    /// True if this server and the server `id` both announce a cluster id, and the two differ. This
    /// applies even to a Raft member, which a leader may have added before learning its cluster.
    fn announces_other_cluster(&self, id: u64) -> bool {
        match (self.own_announced_cluster(), self.announced_cluster(id)) {
            (Some(ours), Some(theirs)) => ours != theirs,
            _ => false,
        }
    }

    /// True if the replicated state has a cluster id, while the server `id` is not a
    /// member and has announced that it has no cluster id.
    ///
    /// The Raft messages of that server must be ignored. A cluster gets its id as soon as it has
    /// formed, so a server that has a log but no id was part of a failed attempt to form one. Raft
    /// could mistake that log for this cluster's, because both start in the first term.
    fn is_from_unformed_cluster(&self, id: u64, view: &View, members: &Members) -> bool {
        !members.contains(id)
            && !view.system().cluster_id.is_nil()
            && self
                .met
                .named_cluster(id)
                .is_some_and(|cluster| cluster.is_nil())
    }

    /// Records that a message from the server `id` was dropped, because the sender seems to belong
    /// to another cluster.
    ///
    /// Either server may hold an outdated `Hello` of the other. So from time to time, this returns
    /// two messages to send to the server `id`: our current `Hello`, and its own last one. Sending
    /// a server its own `Hello` is the protocol's way to ask it for a fresh one.
    pub fn ignore(&mut self, id: u64, now: Duration) -> Option<[Hello; 2]> {
        let own_hello = self.own_hello.as_ref()?;
        let their_hello = self.met.ignore(id, now)?;
        Some([own_hello.clone(), their_hello.clone()])
    }

    /// Looks for a working cluster that has formed without this server, so that this server can
    /// give up its own attempt to form one and join that cluster instead.
    ///
    /// Returns the `Hello` message of one of that cluster's members. The member
    /// must have the same `bootstrap_expect` as this server, which suggests that they were meant to
    /// form a cluster together.
    pub fn formed_elsewhere(&self) -> Option<&Hello> {
        let expected = self.own_hello.as_ref()?.bootstrap_expect;
        self.introduced().find(|other| {
            let is_in_working_cluster =
                other.is_member && other.has_leader && !other.cluster_id.is_nil();
            is_in_working_cluster && other.bootstrap_expect == expected
        })
    }

    /// Returns the cluster id that this server announces to other servers, if it announces one.
    /// Until the replicated state has a cluster id, this is only the cluster that it wants to join.
    fn own_announced_cluster(&self) -> Option<Uuid> {
        self.own_hello
            .as_ref()
            .map(|hello| hello.cluster_id)
            .filter(|id| !id.is_nil())
    }

    /// Returns the cluster id in another server's last `Hello` message, unless it is the nil id, by
    /// which a server says that it has none.
    fn announced_cluster(&self, id: u64) -> Option<Uuid> {
        self.met
            .named_cluster(id)
            .filter(|cluster| !cluster.is_nil())
    }

    /// Guesses the cluster id that this server should announce while it is joining a cluster, and
    /// has not received the id through Raft yet. The caller passes the guess to `tick` as
    /// `wanted.id`. It matters because servers that announce different ids ignore each other.
    ///
    /// The guess is based on the ids that the leader, the voters and this server have announced.
    /// Returns `None` if there is no suitable id to go by.
    pub fn cluster_to_name(&self, leader: u64, members: &Members, now: Duration) -> Option<Uuid> {
        let current_guess = self
            .announced_cluster(leader)
            .or(self.own_announced_cluster())?;
        if self.is_alive(leader, now) {
            return Some(current_guess);
        }
        // The leader has gone silent, so guess the cluster id again, from the ids that the voters
        // and the leader have announced. If this server kept a wrong id, it would ignore the next
        // leader, and never learn the right one. Learners are not consulted, because they may have
        // joined another cluster.
        let voters_and_leader = members.voters.iter().copied().chain([leader]);
        self.met.cluster_named_by(voters_and_leader, now)
    }

    /// True if the existing server `member` and the joining server `new` are running at the same
    /// time. Call this when they share a name, address or node id. If the result is false, `new`
    /// may simply be `member`, restarted without its data.
    pub fn runs_beside(&self, member: u64, new: u64) -> bool {
        let new_appeared_at = self
            .introductions
            .get(&new)
            .map_or(Duration::ZERO, |other| other.first_received_at);
        // A server sends no messages to itself, so `heard_at` is `None` if `member` is this very
        // server. A member without any received message therefore counts as running.
        self.heard_at(member)
            .is_none_or(|heard_at| heard_at >= new_appeared_at + BOTH_RUN_AFTER)
    }

    /// When a server was last heard.
    pub fn heard_at(&self, id: u64) -> Option<Duration> {
        self.processes.heard_at(id)
    }

    /// True if a server was heard a short time ago.
    pub fn is_alive(&self, id: u64, now: Duration) -> bool {
        self.heard_at(id).is_some_and(|at| now < at + GONE_AFTER)
    }

    /// Stores the `Hello` message of a server that has passed the checks for taking part in this
    /// cluster.
    pub fn accept(&mut self, hello: Hello, now: Duration) {
        let id = hello.server.raft_id;
        // `own_hello` is the `Hello` message that describes this server. It is `None` in tests with
        // a fixed list of members, and the `Hello` messages of other servers are then not stored.
        let is_other_server = self
            .own_hello
            .as_ref()
            .is_some_and(|own_hello| own_hello.server.raft_id != id);
        let has_room =
            self.introductions.len() < OTHERS_MAX || self.introductions.contains_key(&id);
        if !is_other_server || !has_room {
            return;
        }
        let first_received_at = match self.introductions.get(&id) {
            Some(earlier) if earlier.hello.process == hello.process => earlier.first_received_at,
            _ => now,
        };
        let introduction = Introduction {
            hello,
            received_at: now,
            first_received_at,
        };
        self.introductions.insert(id, introduction);
    }

    /// Forgets servers that have gone silent, and updates the `Hello` message in which this server
    /// describes itself. `wanted` names the cluster to announce while the replicated state has no
    /// cluster id.
    ///
    /// Returns that `Hello` if it must be passed to the network layer, because it has changed or
    /// has not been passed on yet (`published.is_introduced` is false). While this server is
    /// joining the gossip pool, the `Hello` is updated but held back.
    pub fn tick(
        &mut self,
        now: Duration,
        view: &View,
        members: &Members,
        has_leader: bool,
        wanted: WantedCluster,
    ) -> Option<&Hello> {
        self.expire(now, view, members);

        let own_hello = self.own_hello.as_mut()?;
        let candidates = bootstrap_candidates(own_hello, &self.introductions);
        let system = view.system();
        let cluster_id = if system.cluster_id.is_nil() {
            wanted.id.unwrap_or_default()
        } else {
            system.cluster_id
        };
        // This server tells other servers that it belongs to a cluster as soon as it has a list of
        // Raft members, even before the cluster has a leader or an id. That keeps the other servers
        // from starting a second cluster in the meantime.
        let is_member = !members.is_empty();

        let has_same_candidates = own_hello.candidates.len() == candidates.len()
            && candidates
                .iter()
                .all(|id| own_hello.candidates.contains(id));
        // Compare every field of `own_hello` that is assigned below, or other servers would not
        // learn of a change to that field alone.
        let is_unchanged = own_hello.cluster_id == cluster_id
            && own_hello.recoveries == system.recoveries
            && own_hello.has_leader == has_leader
            && own_hello.is_member == is_member
            && has_same_candidates;
        if is_unchanged && self.published.is_introduced {
            return None;
        }

        own_hello.cluster_id = cluster_id;
        own_hello.recoveries = system.recoveries.clone();
        own_hello.has_leader = has_leader;
        own_hello.is_member = is_member;
        own_hello.candidates = candidates.into_iter().collect_set();

        // Send no `Hello` while this server is still joining the gossip pool. It does not know yet
        // which clusters exist, so the wrong cluster could add it as a member.
        if wanted.is_joining {
            self.published.is_introduced = false;
            return None;
        }
        self.published.is_introduced = true;
        Some(own_hello)
    }

    /// Forgets the `Hello` messages that other servers have not repeated recently. Also forgets old
    /// records of servers that were denied entry to the cluster.
    fn expire(&mut self, now: Duration, view: &View, members: &Members) {
        // Keep the `Hello` message of a member whose address has changed. It is the only source of
        // the new address until that address is written to the replicated state.
        self.introductions.retain(|id, other| {
            now < other.received_at + GONE_AFTER
                || is_newer_than_state(*id, &other.hello, view, members)
        });
        self.refused.expire(now);

        // While the leader believes that another running server has this server's name, address or
        // node id, it keeps sending this server `InUse` refusals. If none has arrived for a while,
        // the conflict is over, so forget the refusal.
        let is_in_use = matches!(self.refused_by, Some(Refusal::InUse { .. }));
        if is_in_use && now >= self.refused_at + GONE_AFTER * 2 {
            self.refused_by = None;
        }
    }

    /// Returns the message in which this server describes itself to other servers.
    pub fn hello(&self) -> Option<&Hello> {
        self.own_hello.as_ref()
    }

    /// True if this server should start the cluster: it knows at least `bootstrap_expect` servers,
    /// all of them know the same servers, and it has the smallest Raft id. The caller must also ask
    /// [`crate::bootstrap`] whether a cluster may already exist.
    pub fn starts_cluster(&self) -> bool {
        let Some(own_hello) = &self.own_hello else {
            return false;
        };
        let expected = usize::try_from(own_hello.bootstrap_expect).unwrap_or(usize::MAX);
        let knows_same_servers = |id: &u64| {
            *id == own_hello.server.raft_id
                || self
                    .introductions
                    .get(id)
                    .is_some_and(|other| other.hello.candidates == own_hello.candidates)
        };
        let knows_enough_servers = expected > 0 && own_hello.candidates.len() >= expected;
        let has_smallest_id = own_hello.candidates.first() == Some(&own_hello.server.raft_id);
        knows_enough_servers
            && has_smallest_id
            && !self.introduced().any(|other| other.is_member)
            && own_hello.candidates.iter().all(knows_same_servers)
    }

    /// True once the cluster has as many voters as expected, or had them before.
    pub fn is_formed(&self, view: &View, members: &Members) -> bool {
        let expected = self
            .own_hello
            .as_ref()
            .map_or(0, |hello| hello.bootstrap_expect);
        !view.system().cluster_id.is_nil() || members.voters.len() >= expected as usize
    }

    /// Returns the Raft ids of the accepted servers that have recently sent a `Hello` message.
    /// `introduced` returns the messages of the same servers.
    pub fn known(&self) -> impl Iterator<Item = u64> {
        self.introductions.keys().copied()
    }

    /// Returns the `Hello` messages in which other servers have recently described themselves.
    pub fn introduced(&self) -> impl Iterator<Item = &Hello> + Clone {
        self.introductions.values().map(|other| &other.hello)
    }

    /// Returns the recent `Hello` messages of the servers that are not members of the cluster yet.
    pub fn newcomers<'a>(&'a self, members: &'a Members) -> impl Iterator<Item = &'a Hello> {
        self.introduced()
            .filter(|hello| !members.contains(hello.server.raft_id))
    }

    /// Returns the Raft ids and addresses of the servers to stay connected to, or `None` if the
    /// list has not changed. These are the members of the cluster, and the servers that want to
    /// join.
    ///
    /// If the cluster has recorded a different address for this server, that address is included
    /// too. Someone may have copied this server's data directory from there, and left the original
    /// running. Connecting to the address reveals such a duplicate.
    pub fn connections(
        &mut self,
        now: Duration,
        view: &View,
        members: &Members,
    ) -> Option<Vec<(u64, String)>> {
        let own_row = &self.own_hello.as_ref()?.server;
        let mut addresses = self.addresses(now, view, members);
        addresses.retain(|id, address| *id != own_row.raft_id || *address != own_row.address);
        if self.published.is_connected_to(&addresses) {
            return None;
        }
        let connections: Vec<_> = addresses
            .into_iter()
            .map(|(id, address)| (id, address.to_owned()))
            .collect();
        self.published.connected = connections.clone();
        Some(connections)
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
        // A removed server that still runs gets a connection, so that it can learn of its removal.
        for removed in view.left_servers() {
            if self.is_alive(removed.server.raft_id, now) {
                addresses.insert(removed.server.raft_id, removed.server.address.as_str());
            }
        }
        for hello in self.introduced() {
            let id = hello.server.raft_id;
            let keeps_stored_address =
                addresses.contains_key(&id) && self.tries_stored_address(id, now);
            if !keeps_stored_address {
                addresses.insert(id, hello.server.address.as_str());
            }
        }
        addresses
    }

    /// True if it is time to try a silent member at its address in the replicated state, instead of
    /// the address that it last announced. While there is no leader, this server alternates between
    /// the two addresses.
    ///
    /// The announced address may be wrong. For example, someone may briefly run a second process
    /// with a copy of the member's data. That process announces its own address in the member's
    /// name, and nothing answers there once it has stopped.
    fn tries_stored_address(&self, id: u64, now: Duration) -> bool {
        let silence = self
            .heard_at(id)
            .map(|at| now.saturating_sub(at))
            .unwrap_or_default();
        let has_no_leader = self
            .own_hello
            .as_ref()
            .is_some_and(|hello| !hello.has_leader);
        let silent_periods = silence.as_millis() / GONE_AFTER.as_millis();
        let is_stored_address_turn = silent_periods % 2 == 1;
        has_no_leader && is_stored_address_turn
    }
}

/// Returns the Raft ids of the servers that could start a cluster together: this one, and the
/// others that have no cluster and expect the same number of servers.
fn bootstrap_candidates(
    own_hello: &Hello,
    introductions: &SortedMap<u64, Introduction>,
) -> Vec<u64> {
    let mut candidates = vec![own_hello.server.raft_id];
    for (id, Introduction { hello, .. }) in introductions {
        if !hello.is_member && hello.bootstrap_expect == own_hello.bootstrap_expect {
            candidates.push(*id);
        }
    }
    candidates
}

/// True if the `Hello` message of a member has newer details, such as an address, than the
/// replicated state has for that member. A message from an earlier run of the member does not count
/// as newer.
fn is_newer_than_state(id: u64, hello: &Hello, view: &View, members: &Members) -> bool {
    let Some(row) = view.server(id) else {
        return false;
    };
    members.contains(id) && *row != hello.server && row.boot_count <= hello.server.boot_count
}

#[cfg(test)]
mod tests {
    use tribune_state::cluster_settings::{ServerRow, SystemCommand};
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
