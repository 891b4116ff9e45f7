//! The exchanges over TCP. Gossip carries only recent changes, so a node that is new or was cut off
//! would never learn the rest. In a push/pull exchange, two nodes therefore send each other their
//! whole state and merge it. That happens at a join, and regularly with a random partner. Probes
//! use TCP too, in case UDP is blocked.
//!
//! `open` sends a request, the partner handles it in `on_request`, and `on_reply` gets the outcome.
//!
//! A partner's claim that a node has failed counts only as a suspicion, so that the node can refute
//! it. An incarnation is the counter that a node raises to refute such claims. A namesake is a node
//! with the same name as another.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tribune_sorted::SortedMap;

use crate::broadcasts::Topic;
use crate::effect::{
    ContactError, ContactErrorKind, Effect, ExchangeId, JoinId, JoinResult, Notice,
};
use crate::member::NodeName;
use crate::nodes::random_below;
use crate::state::{Conflict, Join, Purpose, State};
use crate::tags::Tags;
use crate::timers::Timer;
use crate::wire::WireError;
use crate::wire::message::{Accusation, Ping};
use crate::wire::serf::SerfState;
use crate::wire::stream::{NodeState, PushPull, State as Liveness, StreamMessage};
use crate::{liveness, members, messages, probes};

/// The delay between a join and the next push/pull exchange. When many nodes join at once, one of
/// them may miss the broadcast about another. The exchange fills such gaps, so it should follow
/// soon.
const COMPARE_AFTER_JOIN: Duration = Duration::from_secs(2);
/// The maximum number of addresses that one join contacts. They are all contacted at once, and each
/// sends back a whole member list, so this limits the memory that a join needs.
const JOIN_ADDRESSES_MAX: usize = 64;
/// The maximum size of the node list in a push/pull message. Together with the serf state, which
/// takes at most 5 MiB, it stays below the message limit of 20 MiB.
const NODES_BYTES_MAX: usize = 14 << 20;
/// The size of an encoded node, not counting its name and its tags.
const NODE_BYTES: usize = 90;
/// The maximum number of checks for a duplicate node name at a time. It is low because each check
/// holds a connection open, and can at most lead to a warning.
const CONFLICT_CHECKS_MAX: usize = 4;

/// Contacts nodes in order to join their pool. Every address is tried, up to
/// [`JOIN_ADDRESSES_MAX`], because the nodes may be in different partitions of the pool.
pub(crate) fn join(state: &mut State, id: JoinId, mut addresses: Vec<SocketAddr>) {
    addresses.retain(|address| *address != state.local.address);
    addresses.truncate(JOIN_ADDRESSES_MAX);

    let mut allowed = Vec::new();
    let mut result = JoinResult::default();
    for address in addresses {
        if state.allows(address.ip()) {
            allowed.push(address);
        } else {
            let reason = format!(
                "it is not in {} of this agent",
                state.allowed_networks.setting
            );
            let error = ContactError::new(ContactErrorKind::NotAllowed, reason);
            result.failures.push((address.to_string(), error));
        }
    }

    let join = Join {
        waiting: allowed.len(),
        result,
    };
    state.exchanges.joins.insert(id, join);
    for address in allowed {
        push_pull(state, address, Purpose::Join(id, address));
    }
    finish_join(state, id);
}

/// Starts the periodic push/pull exchange with one random live node.
pub(crate) fn on_push_pull_due(state: &mut State) {
    state.start_timer(Timer::PushPull, push_pull_interval(state));
    let partner = state
        .nodes
        .sample(1, &mut state.rng, |_, node| liveness::is_alive(node))
        .pop();
    if let Some((_, address)) = partner {
        push_pull(state, address, Purpose::Compare);
    }
}

/// Returns true if this node has not received a member list yet, and should ask for one now.
///
/// Each incoming packet can trigger that request. So this returns false while a push/pull exchange
/// or a TCP probe is open, which keeps the requests from piling up.
pub(crate) fn needs_pool(state: &State) -> bool {
    if state.exchanges.has_joined {
        return false;
    }
    let conflict_checks = open_conflicts(state).count();
    state.exchanges.open.len() == conflict_checks
}

/// Starts a push/pull exchange with a node that was out of contact, in case it is back.
pub(crate) fn reconnect(state: &mut State, address: SocketAddr) {
    push_pull(state, address, Purpose::Compare);
}

pub(crate) fn ping(state: &mut State, to: SocketAddr, ping: &Ping<'_>) {
    let message = StreamMessage::Ping(*ping).encode();
    open(state, to, message, Purpose::Probe);
}

/// Pings the two addresses that claim one name, and reports a conflict if both answer. Usually only
/// one of them does, because the node has simply restarted with a new address.
pub(crate) fn check_conflict(state: &mut State, conflict: Conflict) {
    let is_new = open_conflicts(state).all(|open| *open != conflict);
    let is_below_limit = open_conflicts(state).count() < CONFLICT_CHECKS_MAX;
    if is_new && is_below_limit && state.allows(conflict.other.ip()) {
        ping_namesake(state, conflict.other, conflict);
    }
}

/// Returns the name conflicts whose addresses this node is still pinging.
fn open_conflicts(state: &State) -> impl Iterator<Item = &Conflict> {
    state
        .exchanges
        .open
        .values()
        .filter_map(|purpose| match purpose {
            Purpose::CheckConflict(conflict, _) => Some(conflict),
            _ => None,
        })
}

fn ping_namesake(state: &mut State, to: SocketAddr, conflict: Conflict) {
    let sequence = state.probes.next_sequence();
    let ping = probes::ping(state, sequence, &conflict.name, &state.local.name);
    let message = StreamMessage::Ping(ping).encode();
    open(state, to, message, Purpose::CheckConflict(conflict, to));
}

/// Handles a ping reply while checking whether two running nodes have the same name. The newcomer
/// (`conflict.other`) is pinged first, and then the known holder of the name (`conflict.address`),
/// unless the holder is this node. If both are running, the conflict is reported.
fn on_namesake_answer(state: &mut State, from: SocketAddr, conflict: Conflict) {
    if from == conflict.address || conflict.name == state.local.name {
        let Conflict {
            name,
            address,
            other,
        } = conflict;
        state.notice(Notice::NameConflict {
            name,
            address,
            other,
        });
    } else {
        ping_namesake(state, conflict.address, conflict);
    }
}

/// Sends this node's whole state to another node, which replies with its own.
fn push_pull(state: &mut State, to: SocketAddr, purpose: Purpose) {
    let is_join = matches!(purpose, Purpose::Join(..));
    let message = encode_own_state(state, is_join);
    open(state, to, message, purpose);
}

/// Starts a TCP exchange with `message` as its request. `on_reply` later gets the outcome.
fn open(state: &mut State, to: SocketAddr, message: Vec<u8>, purpose: Purpose) {
    state.exchanges.last_id += 1;
    let id = ExchangeId(state.exchanges.last_id);
    let nonce = state.nonce();
    let is_request = true;
    let request = state.envelope.seal_stream(message, nonce, is_request);
    let time_max = match purpose {
        // An ack that arrives after the end of the probe is useless. A probe lasts longer if this
        // node seems to be slow itself, which `awareness` measures.
        Purpose::Probe => state.timing.probe_interval * (state.local.awareness + 1),
        _ => state.timing.stream_timeout,
    };
    state.exchanges.open.insert(id, purpose);
    state.effects.push(Effect::OpenStream {
        id,
        to,
        request,
        time_max,
    });
}

/// Handles the outcome of a TCP request that this node sent to another node: either the reply, or
/// the reason why there is none.
pub(crate) fn on_reply(state: &mut State, id: ExchangeId, reply: Result<&[u8], ContactError>) {
    let Some(purpose) = state.exchanges.open.remove(&id) else {
        return;
    };
    let result = reply
        .map_err(ExchangeError::NoReply)
        .and_then(|bytes| read_reply(state, &purpose, bytes));
    match purpose {
        Purpose::Join(id, address) => on_join_reply(state, id, address, result),
        // A node does not acknowledge a ping for another name. So a successful reply shows that a
        // node with the disputed name is running at the pinged address.
        Purpose::CheckConflict(conflict, from) if result.is_ok() => {
            on_namesake_answer(state, from, conflict);
        }
        _ => {}
    }
}

/// What a valid reply to one of this node's TCP requests contained.
enum Reply {
    /// The state of the other node with this name.
    StateOf(NodeName),
    /// A reply that carries no other node's state. It may be an ack, or this node's own state if
    /// the address led back to this node.
    Other,
}

/// Why a TCP request to another node has failed.
#[derive(Debug, thiserror::Error)]
enum ExchangeError {
    /// The connection failed or timed out, for the reason that the driver gives.
    #[error("{0}")]
    NoReply(ContactError),
    #[error(transparent)]
    InvalidReply(#[from] WireError),
    #[error("the node refuses: {0}")]
    RefusedByPartner(String),
    /// This node does not accept the pool that the other node belongs to.
    #[error(transparent)]
    PartnerRefused(#[from] JoinRefusal),
}

/// Decodes and applies the reply to a TCP request.
fn read_reply(state: &mut State, purpose: &Purpose, bytes: &[u8]) -> Result<Reply, ExchangeError> {
    let is_request = false;
    let message = state.envelope.open_stream(bytes, is_request)?;
    match StreamMessage::decode(&message)? {
        StreamMessage::Error(text) => Err(ExchangeError::RefusedByPartner(text.to_string())),
        StreamMessage::Ack(sequence) => {
            probes::on_stream_ack(state, sequence);
            Ok(Reply::Other)
        }
        StreamMessage::PushPull(reply) => {
            let partner = partner_of(state, &reply);
            if matches!(purpose, Purpose::Join(..)) {
                check_names_and_tags(state, &reply)?;
            }
            reclaim_own_name(state, &reply);
            merge(state, &reply, Topic::OldLiveness)?;
            if partner.is_some() {
                mark_pool_known(state);
            }
            Ok(partner.map_or(Reply::Other, Reply::StateOf))
        }
        StreamMessage::Ping(_) | StreamMessage::User(_) => Ok(Reply::Other),
    }
}

/// Records the result for one address of a join.
fn on_join_reply(
    state: &mut State,
    id: JoinId,
    address: SocketAddr,
    result: Result<Reply, ExchangeError>,
) {
    let has_reached_partner = matches!(result, Ok(Reply::StateOf(_)));
    if has_reached_partner {
        members::spread_join_intent(state);
        state.start_timer(Timer::PushPull, COMPARE_AFTER_JOIN);
    }
    if let Some(join) = state.exchanges.joins.get_mut(&id) {
        join.waiting -= 1;
        match result {
            Ok(Reply::StateOf(partner)) => join.result.reached.push(partner),
            Ok(Reply::Other) => {}
            Err(error) => {
                let error = match error {
                    ExchangeError::NoReply(error) => error,
                    other => ContactError::other(other),
                };
                join.result.failures.push((address.to_string(), error));
            }
        }
    }
    finish_join(state, id);
}

/// Reports the result of a join once every address has answered or failed.
fn finish_join(state: &mut State, id: JoinId) {
    let joins = &mut state.exchanges.joins;
    if joins.get(&id).is_none_or(|join| join.waiting > 0) {
        return;
    }
    if let Some(join) = joins.remove(&id) {
        state.effects.push(Effect::Joined(id, join.result));
    }
}

/// Returns the reply that tells a node that its address is not allowed.
pub(crate) fn refuse_address(state: &mut State, address: IpAddr) -> Vec<u8> {
    let reason = StreamMessage::Error(&not_allowed(state, address)).encode();
    seal_reply(state, reason)
}

/// Wraps an encoded reply for the TCP stream, and encrypts it if the pool uses encryption.
fn seal_reply(state: &mut State, reply: Vec<u8>) -> Vec<u8> {
    let nonce = state.nonce();
    let is_request = false;
    state.envelope.seal_stream(reply, nonce, is_request)
}

/// Returns the reply to another node's TCP request, or `None` to close the connection without one.
pub(crate) fn on_request(state: &mut State, from: SocketAddr, request: &[u8]) -> Option<Vec<u8>> {
    let reply = match answer(state, request) {
        Ok(reply) => reply?,
        Err(error) => {
            state.notice(Notice::Refused { from, error });
            // If the sender's encryption settings do not match ours, send a reply, so that the
            // sender notices the mismatch too. Other invalid requests, such as one that is meant
            // for another pool, get no reply.
            let is_key_mismatch = matches!(
                error,
                WireError::NoKey | WireError::NotEncrypted | WireError::OtherKey
            );
            if !is_key_mismatch {
                return None;
            }
            StreamMessage::Error(&error.to_string()).encode()
        }
    };
    Some(seal_reply(state, reply))
}

/// Handles a TCP request, and returns its encoded reply, or `None` if it gets none. The error is
/// for an invalid request, such as one that cannot be decrypted or decoded. Refusing a valid
/// request is an ordinary reply.
fn answer(state: &mut State, bytes: &[u8]) -> Result<Option<Vec<u8>>, WireError> {
    let is_request = true;
    let message = state.envelope.open_stream(bytes, is_request)?.into_owned();
    match StreamMessage::decode(&message)? {
        StreamMessage::PushPull(request) => answer_push_pull(state, &request).map(Some),
        StreamMessage::Ping(ping) => {
            if !probes::is_for_self(state, &ping) {
                return Ok(None);
            }
            Ok(Some(StreamMessage::Ack(ping.sequence).encode()))
        }
        StreamMessage::User(serf_message) => {
            messages::on_message(state, serf_message)?;
            Ok(None)
        }
        StreamMessage::Ack(_) | StreamMessage::Error(_) => Ok(None),
    }
}

/// Merges the sender's state, and returns this node's state from before the merge. If the sender is
/// refused, returns an error message for it instead.
fn answer_push_pull(state: &mut State, request: &PushPull<'_>) -> Result<Vec<u8>, WireError> {
    if let Some(address) = forbidden_address(state, request) {
        return Ok(StreamMessage::Error(&not_allowed(state, address)).encode());
    }
    if request.is_join
        && let Err(reason) = check_names_and_tags(state, request)
    {
        return Ok(StreamMessage::Error(&reason.to_string()).encode());
    }
    let reply = encode_own_state(state, request.is_join);
    merge(state, request, Topic::Liveness)?;
    // A sender that lists only itself has probably just started, so its list tells us nothing about
    // the other members of the pool. In that case, do not record that we know the pool. A later UDP
    // packet can then still make us ask for a member list (see `needs_pool`).
    let sender_knows_others = request.nodes.len() > 1;
    if sender_knows_others && partner_of(state, request).is_some() {
        mark_pool_known(state);
    }
    Ok(reply)
}

/// Encodes this node's state as a push/pull message. If the pool is too large for one message, the
/// message contains a different subset of the nodes each time.
fn encode_own_state(state: &State, is_join: bool) -> Vec<u8> {
    let own_liveness = if state.local.stage.has_left() {
        Liveness::Left
    } else {
        Liveness::Alive
    };
    let own_node = NodeState {
        node: state.local.describe(),
        state: own_liveness,
    };
    // A message may be too small for all nodes. `in_order` starts at the node that we will probe
    // next, which keeps changing, so it is not always the same nodes that are left out.
    let others = state.nodes.in_order().map(|(_, node)| NodeState {
        node: node.describe(),
        state: node.state,
    });

    let mut nodes = Vec::new();
    let mut free_bytes = NODES_BYTES_MAX;
    for entry in std::iter::once(own_node).chain(others) {
        let name = entry.node.node;
        let entry_bytes = NODE_BYTES + name.len() + entry.node.meta.len();
        free_bytes = free_bytes.saturating_sub(entry_bytes);
        if free_bytes == 0 {
            break;
        }
        nodes.push(entry);
    }

    let user_state = state.members.describe().encode();
    StreamMessage::PushPull(PushPull {
        is_join,
        nodes,
        user_state: &user_state,
    })
    .encode()
}

/// If no node in a push/pull message has an address in the allowed networks, returns the first
/// address, so that the request can be refused.
///
/// Checking the connection's address is not enough, because a forbidden node may connect from an
/// address other than the one that it advertises. The reply would then reveal the pool's members to
/// it.
fn forbidden_address(state: &mut State, other: &PushPull<'_>) -> Option<IpAddr> {
    for entry in &other.nodes {
        if state.allows(entry.node.address.ip()) {
            return None;
        }
    }
    other.nodes.first().map(|entry| entry.node.address.ip())
}

fn not_allowed(state: &State, address: IpAddr) -> String {
    format!("{address} is not in its {}", state.allowed_networks.setting)
}

fn is_present(reported: Liveness) -> bool {
    matches!(reported, Liveness::Alive | Liveness::Suspect)
}

/// Why a join was refused: a node in the other member list conflicts with one that we already know.
#[derive(Debug, thiserror::Error)]
enum JoinRefusal {
    #[error("{name} has {tag}={value}, and {own_name} has {own_value}")]
    OtherValue {
        name: String,
        tag: &'static str,
        value: String,
        own_name: String,
        own_value: String,
    },
    #[error("{name} has the same name as {known}, apart from case")]
    SameName { name: String, known: String },
    #[error("{name} has the same {tag} as {holder}")]
    SameValue {
        name: String,
        tag: &'static str,
        holder: String,
    },
}

/// Checks that the new nodes in a join can be added to this pool. Their names must be unique, and
/// their tags must satisfy `state.tag_rules`. Nodes that are already known are not checked.
fn check_names_and_tags(state: &State, other: &PushPull<'_>) -> Result<(), JoinRefusal> {
    let is_known = |name: &str| name == &*state.local.name || state.nodes.get(name).is_some();
    let new_nodes: Vec<(&str, Tags)> = other
        .nodes
        .iter()
        .filter(|entry| is_present(entry.state) && !is_known(entry.node.node))
        .map(|entry| (entry.node.node, Tags::from_meta(entry.node.meta)))
        .collect();
    if new_nodes.is_empty() {
        return Ok(());
    }

    if let Some(tag) = state.tag_rules.same {
        check_shared_tag(state, tag, &new_nodes)?;
    }

    let mut known_nodes: Vec<(&NodeName, &Tags)> = state
        .nodes
        .in_order()
        .filter(|(_, node)| !node.is_gone())
        .map(|(name, node)| (name, &node.description.tags))
        .collect();
    known_nodes.push((&state.local.name, &state.local.tags));
    check_unique_names(&known_nodes, &new_nodes)?;
    if let Some(tag) = state.tag_rules.unique {
        check_unique_tag(tag, &known_nodes, &new_nodes)?;
    }
    Ok(())
}

/// Checks that the nodes which a join would add to the pool agree with this node on the value of
/// `tag`. A node that lacks the tag passes.
fn check_shared_tag(
    state: &State,
    tag: &'static str,
    new_nodes: &[(&str, Tags)],
) -> Result<(), JoinRefusal> {
    let Some(own_value) = state.local.tags.get(tag) else {
        return Ok(());
    };
    for (name, tags) in new_nodes {
        if let Some(value) = tags.get(tag)
            && value != own_value
        {
            return Err(JoinRefusal::OtherValue {
                name: (*name).to_owned(),
                tag,
                value: value.to_owned(),
                own_name: state.local.name.to_string(),
                own_value: own_value.to_owned(),
            });
        }
    }
    Ok(())
}

/// Checks that no new node has the name of a known node in a different case. Gossip tells such
/// names apart, but the rest of Tribune does not.
fn check_unique_names(
    known_nodes: &[(&NodeName, &Tags)],
    new_nodes: &[(&str, Tags)],
) -> Result<(), JoinRefusal> {
    let known_names: SortedMap<String, &NodeName> = known_nodes
        .iter()
        .map(|(name, _)| (name.to_lowercase(), *name))
        .collect();
    for (name, _) in new_nodes {
        if let Some(known) = known_names.get(&name.to_lowercase()) {
            return Err(JoinRefusal::SameName {
                name: (*name).to_owned(),
                known: known.to_string(),
            });
        }
    }
    Ok(())
}

/// Checks that none of the nodes that a join would add has the same value for `tag` as a node that
/// we already know. This is for tags that identify a node, such as its node id.
fn check_unique_tag(
    tag: &'static str,
    known_nodes: &[(&NodeName, &Tags)],
    new_nodes: &[(&str, Tags)],
) -> Result<(), JoinRefusal> {
    let holders: SortedMap<&str, &NodeName> = known_nodes
        .iter()
        .filter_map(|(name, tags)| Some((tags.get(tag)?, *name)))
        .collect();
    for (name, tags) in new_nodes {
        if let Some(value) = tags.get(tag)
            && let Some(holder) = holders.get(value)
        {
            return Err(JoinRefusal::SameValue {
                name: (*name).to_owned(),
                tag,
                holder: holder.to_string(),
            });
        }
    }
    Ok(())
}

/// Handles a push/pull reply that lists our own name with an address that is not ours. That may be
/// our address from before a restart, or belong to a different node with the same name.
///
/// Unless our incarnation is already later than the listed one, we raise it and announce ourselves.
/// The other members accept our address once they see that nothing answers at the listed address.
/// As long as a node does answer there, they ignore us. We emit `Effect::NameHolder`, so that the
/// agent can warn about that.
fn reclaim_own_name(state: &mut State, reply: &PushPull<'_>) {
    let own_entry = reply
        .nodes
        .iter()
        .find(|entry| *entry.node.node == *state.local.name);
    let namesake = own_entry.filter(|entry| entry.node.address != state.local.address);
    let live_namesake = namesake.filter(|entry| is_present(entry.state));
    state.set_name_holder(live_namesake.map(|entry| entry.node.address));
    let Some(namesake) = namesake else { return };
    let listed_incarnation = namesake.node.incarnation;
    let is_own_incarnation_later = liveness::is_later(state.local.incarnation, listed_incarnation);
    if !is_own_incarnation_later {
        state.local.incarnation = liveness::next_incarnation(listed_incarnation);
        liveness::announce(state);
    }
}

/// Returns the name of the node that sent a push/pull message. Returns `None` if the sender is this
/// node itself, which happens when a host name or an address leads back to this machine.
fn partner_of(state: &State, sent: &PushPull<'_>) -> Option<NodeName> {
    let local = state.local.describe();
    let lists_only_this_node = sent
        .nodes
        .iter()
        .all(|entry| entry.node.node == local.node && entry.node.address == local.address);
    if lists_only_this_node {
        return None;
    }
    // Tribune puts the sender first in the member list of a push/pull message. Other programs need
    // not, so we may get the name of another member instead. The name ends up in the list of nodes
    // that a join has reached.
    sent.nodes.first().map(|entry| entry.node.node.into())
}

/// Merges the member list from a push/pull message into this node's state. News of live nodes is
/// broadcast under `topic`, which determines how early and how often it is sent.
///
/// For the reply to our own request, pass `Topic::OldLiveness`, a low priority. The replying node
/// has probably spread that news already.
fn merge(state: &mut State, other: &PushPull<'_>, topic: Topic) -> Result<(), WireError> {
    let user_state = match other.user_state {
        // A node that runs memberlist without serf sends no user state.
        [] => SerfState::default(),
        bytes => SerfState::decode(bytes)?,
    };
    let own_name = state.local.name.clone();
    for entry in &other.nodes {
        let node = &entry.node;
        let accusation = |from| Accusation {
            incarnation: node.incarnation,
            node: node.node,
            from,
        };
        match entry.state {
            Liveness::Alive => liveness::on_alive(state, node, topic),
            // In memberlist's protocol, a dead message from the node itself means that it has left,
            // rather than failed.
            Liveness::Left => liveness::on_dead(state, &accusation(node.node)),
            // The sender considers the listed node suspect or dead, but that node may still be
            // reachable from here. So it is only suspected, which gives it a chance to refute the
            // accusation.
            Liveness::Suspect | Liveness::Dead => {
                liveness::on_suspect(state, &accusation(&own_name));
            }
        }
    }
    members::merge(state, &user_state)
}

/// Records that this node has received another node's member list, through a join or some other
/// exchange. The first call emits `Effect::KnowsPool`. This is independent of `Effect::Joined`,
/// which reports the end of one call of `join`, even a failed one.
fn mark_pool_known(state: &mut State) {
    if !state.exchanges.has_joined {
        state.exchanges.has_joined = true;
        state.effects.push(Effect::KnowsPool);
    }
}

/// Returns the time between two push/pull exchanges. Exchanges are larger in a large pool, so the
/// interval grows with each doubling of the pool above 32 nodes.
pub(crate) fn push_pull_interval(state: &State) -> Duration {
    const SMALL_POOL_NODES: usize = 32;
    let pool_nodes = state.nodes.len() + 1;
    let doublings = pool_nodes
        .next_power_of_two()
        .ilog2()
        .saturating_sub(SMALL_POOL_NODES.ilog2());
    state.timing.push_pull_interval * (doublings + 1)
}

/// Returns the delay before the first push/pull exchange, which is a random part of the interval.
pub(crate) fn first_push_pull(state: &mut State) -> Duration {
    let interval = state.timing.push_pull_interval;
    let interval_ms = usize::try_from(interval.as_millis()).unwrap_or(usize::MAX);
    let delay_ms = random_below(&mut state.rng, interval_ms);
    Duration::from_millis(u64::try_from(delay_ms).unwrap_or(u64::MAX))
}
