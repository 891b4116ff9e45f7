//! The exchanges by TCP. Gossip carries only recent news, so a node that is new or was cut off
//! would never learn the rest. Two nodes therefore send each other their whole state and merge it:
//! at a join, and regularly with a random partner. Probes use TCP too, in case UDP is blocked.
//!
//! A partner's claim that a node has failed counts only as a suspicion, so that the node can
//! object.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tribune_sorted::SortedMap;

use crate::broadcasts::Topic;
use crate::effect::{Effect, ExchangeId, JoinId, JoinResult, Notice};
use crate::member::NodeName;
use crate::nodes::below;
use crate::state::{Conflict, Join, Purpose, State};
use crate::tags::Tags;
use crate::timers::Timer;
use crate::wire::WireError;
use crate::wire::message::{Accusation, Ping};
use crate::wire::serf::SerfState;
use crate::wire::stream::{NodeState, PushPull, State as Liveness, StreamMessage};
use crate::{liveness, members, messages, probes};

/// Contacts nodes to join their pool. All are tried, up to [`JOIN_ADDRESSES_MAX`], since some may
/// be in another part of it.
pub(crate) fn join(state: &mut State, id: JoinId, mut addresses: Vec<SocketAddr>) {
    addresses.retain(|address| *address != state.local.address);
    addresses.truncate(JOIN_ADDRESSES_MAX);
    let not_in = format!("is not in {}", state.allowed_networks.setting);
    let refused = addresses.extract_if(.., |address| !state.allows(address.ip()));
    let failures = refused
        .map(|address| (address.to_string(), format!("it {not_in} of this agent")))
        .collect();
    let result = JoinResult {
        reached: Vec::new(),
        failures,
    };
    let join = Join {
        waiting: addresses.len(),
        result,
    };
    state.exchanges.joins.insert(id, join);
    for address in addresses {
        push_pull(state, address, true, Purpose::Join(id, address));
    }
    finish_join(state, id);
}

/// Compares the state with one random node.
pub(crate) fn on_push_pull_due(state: &mut State) {
    state.start_timer(Timer::PushPull, push_pull_interval(state));
    let partner = state
        .nodes
        .sample(1, &mut state.rng, |_, node| liveness::is_alive(node))
        .pop();
    if let Some((_, address)) = partner {
        push_pull(state, address, false, Purpose::Compare);
    }
}

/// True if this node has no state of another one, and does not ask for one.
pub(crate) fn needs_pool(state: &State) -> bool {
    !state.exchanges.has_joined && state.exchanges.open.len() == open_conflicts(state).count()
}

/// Compares the state with a node that has failed, in case it is back.
pub(crate) fn reconnect(state: &mut State, address: SocketAddr) {
    push_pull(state, address, false, Purpose::Compare);
}

pub(crate) fn ping(state: &mut State, to: SocketAddr, ping: &Ping<'_>) {
    open(
        state,
        to,
        StreamMessage::Ping(*ping).encode(),
        Purpose::Probe,
    );
}

/// Reports a conflict if both addresses answer to the name. Usually only one does, because the
/// node has restarted with a new address.
pub(crate) fn check_conflict(state: &mut State, conflict: Conflict) {
    let is_new = open_conflicts(state).all(|open| *open != conflict);
    let has_room = open_conflicts(state).count() < CONFLICT_CHECKS_MAX;
    if is_new && has_room && state.allows(conflict.other.ip()) {
        ping_namesake(state, conflict.other, conflict);
    }
}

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

fn push_pull(state: &mut State, to: SocketAddr, is_join: bool, purpose: Purpose) {
    let message = describe(state, is_join);
    open(state, to, message, purpose);
}

fn open(state: &mut State, to: SocketAddr, message: Vec<u8>, purpose: Purpose) {
    state.exchanges.last_id += 1;
    let id = ExchangeId(state.exchanges.last_id);
    let nonce = state.nonce();
    let request = state.envelope.seal_stream(message, nonce, true);
    let time_max = match purpose {
        // Later than the end of the probe, an answer is of no use.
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

/// An exchange has an answer, or failed for a reason.
pub(crate) fn on_reply(state: &mut State, id: ExchangeId, reply: Result<&[u8], String>) {
    let Some(purpose) = state.exchanges.open.remove(&id) else {
        return;
    };
    let mut partner = None;
    let result = reply.and_then(|bytes| {
        let message = state.envelope.open_stream(bytes, false);
        let message = message.map_err(|error| error.to_string())?;
        match StreamMessage::decode(&message).map_err(|error| error.to_string())? {
            StreamMessage::Error(text) => return Err(format!("the node refuses: {text}")),
            StreamMessage::Ack(sequence) => probes::on_stream_ack(state, sequence),
            StreamMessage::PushPull(reply) => {
                partner = partner_of(state, &reply);
                if matches!(purpose, Purpose::Join(..)) {
                    check_tags(state, &reply).map_err(|error| error.to_string())?;
                }
                pass_own_name(state, &reply);
                merge(state, &reply, Topic::OldLiveness).map_err(|error| error.to_string())?;
                if partner.is_some() {
                    note_pool(state);
                }
            }
            StreamMessage::Ping(_) | StreamMessage::User(_) => {}
        }
        Ok(())
    });
    let (id, address) = match purpose {
        Purpose::Join(id, address) => (id, address),
        Purpose::CheckConflict(conflict, from) if result.is_ok() => {
            return on_namesake_answer(state, from, conflict);
        }
        _ => return,
    };
    if result.is_ok() && partner.is_some() {
        members::spread_join_intent(state);
        state.start_timer(Timer::PushPull, COMPARE_AFTER_JOIN);
    }
    if let Some(join) = state.exchanges.joins.get_mut(&id) {
        join.waiting -= 1;
        match result {
            Ok(()) => join.result.reached.extend(partner),
            Err(reason) => join.result.failures.push((address.to_string(), reason)),
        }
    }
    finish_join(state, id);
}

fn finish_join(state: &mut State, id: JoinId) {
    let joins = &mut state.exchanges.joins;
    if joins.get(&id).is_some_and(|join| join.waiting == 0)
        && let Some(join) = joins.remove(&id)
    {
        state.effects.push(Effect::Joined(id, join.result));
    }
}

/// Tells a node that its address is not allowed.
pub(crate) fn refuse_address(state: &mut State, address: IpAddr) -> Vec<u8> {
    let reason = StreamMessage::Error(&not_allowed(state, address)).encode();
    let nonce = state.nonce();
    state.envelope.seal_stream(reason, nonce, false)
}

/// Answers a request of another node. None closes the connection.
pub(crate) fn on_request(state: &mut State, from: SocketAddr, request: &[u8]) -> Option<Vec<u8>> {
    let reply = answer(state, request).unwrap_or_else(|error| {
        state.notice(Notice::Refused { from, error });
        // A node of another pool learns nothing.
        let needs_reason = matches!(
            error,
            WireError::NoKey | WireError::NotEncrypted | WireError::OtherKey
        );
        needs_reason.then(|| StreamMessage::Error(&error.to_string()).encode())
    })?;
    let nonce = state.nonce();
    Some(state.envelope.seal_stream(reply, nonce, false))
}

fn answer(state: &mut State, request: &[u8]) -> Result<Option<Vec<u8>>, WireError> {
    let message = state.envelope.open_stream(request, true)?.into_owned();
    match StreamMessage::decode(&message)? {
        StreamMessage::PushPull(request) => {
            if let Some(address) = forbidden_address(state, &request) {
                return Ok(Some(
                    StreamMessage::Error(&not_allowed(state, address)).encode(),
                ));
            }
            if request.is_join
                && let Err(reason) = check_tags(state, &request)
            {
                return Ok(Some(StreamMessage::Error(&reason.to_string()).encode()));
            }
            let reply = describe(state, request.is_join);
            merge(state, &request, Topic::Liveness)?;
            // A newcomer that knows only itself says nothing about the pool. Its first packet makes
            // this node ask for what it has learned by then.
            if request.nodes.len() > 1 && partner_of(state, &request).is_some() {
                note_pool(state);
            }
            Ok(Some(reply))
        }
        StreamMessage::Ping(ping) => {
            let is_for_self = probes::is_for_self(state, &ping);
            Ok(is_for_self.then(|| StreamMessage::Ack(ping.sequence).encode()))
        }
        StreamMessage::User(bytes) => messages::on_message(state, bytes).map(|()| None),
        StreamMessage::Ack(_) | StreamMessage::Error(_) => Ok(None),
    }
}

/// All that this node knows, encoded. Of a pool that does not fit into a message, a part: each time
/// another one.
fn describe(state: &State, is_join: bool) -> Vec<u8> {
    let own_state = if state.local.stage.is_over() {
        Liveness::Left
    } else {
        Liveness::Alive
    };
    let own_node = NodeState {
        node: state.local.describe(),
        state: own_state,
    };
    let others = state.nodes.in_order();
    let others = others.map(|(_, node)| NodeState {
        node: node.describe(),
        state: node.state,
    });
    let mut free = NODES_BYTES_MAX;
    let fits = |node: &NodeState<'_>| {
        free = free.saturating_sub(NODE_BYTES + node.node.node.len() + node.node.meta.len());
        free > 0
    };
    let nodes = [own_node]
        .into_iter()
        .chain(others)
        .take_while(fits)
        .collect();
    let user_state = state.members.describe().encode();
    StreamMessage::PushPull(PushPull {
        is_join,
        nodes,
        user_state: &user_state,
    })
    .encode()
}

/// The address of a node that is not allowed here, if the other node knows no one else: it may
/// reach this one from an address other than its own, and must not learn of the pool.
fn forbidden_address(state: &mut State, other: &PushPull<'_>) -> Option<IpAddr> {
    let address = |node: &NodeState<'_>| node.node.address.ip();
    let has_allowed = other.nodes.iter().any(|node| state.allows(address(node)));
    other.nodes.first().map(address).filter(|_| !has_allowed)
}

fn not_allowed(state: &State, address: IpAddr) -> String {
    format!("{address} is not in its {}", state.allowed_networks.setting)
}

fn is_present(state: Liveness) -> bool {
    matches!(state, Liveness::Alive | Liveness::Suspect)
}

/// Why a node of another pool may not join this one.
#[derive(Debug, thiserror::Error)]
enum JoinConflict {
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

/// Checks the rules for names and tags between the new nodes of another pool and this pool's nodes.
/// A pool whose nodes already break them stays as it is.
fn check_tags(state: &State, other: &PushPull<'_>) -> Result<(), JoinConflict> {
    let is_known = |name: &str| name == &*state.local.name || state.nodes.get(name).is_some();
    let new = other
        .nodes
        .iter()
        .filter(|node| is_present(node.state) && !is_known(node.node.node));
    let new: Vec<(&str, Tags)> = new
        .map(|node| (node.node.node, Tags::from_meta(node.node.meta)))
        .collect();
    if new.is_empty() {
        return Ok(());
    }
    if let Some(tag) = state.tag_rules.same
        && let Some(own_value) = state.local.tags.get(tag)
    {
        let value = |tags: &Tags| {
            tags.get(tag)
                .filter(|value| *value != own_value)
                .map(str::to_owned)
        };
        if let Some((name, value)) = new
            .iter()
            .find_map(|(name, tags)| Some((name, value(tags)?)))
        {
            return Err(JoinConflict::OtherValue {
                name: (*name).to_owned(),
                tag,
                value,
                own_name: state.local.name.to_string(),
                own_value: own_value.to_owned(),
            });
        }
    }
    let others = state.nodes.in_order().filter(|(_, node)| !node.is_gone());
    let others = others.map(|(name, node)| (name, &node.description.tags));
    let known: Vec<(&NodeName, &Tags)> = others
        .chain([(&state.local.name, &state.local.tags)])
        .collect();
    // Everything above the pool ignores the case of names.
    let names: SortedMap<String, &NodeName> = known
        .iter()
        .map(|(name, _)| (name.to_lowercase(), *name))
        .collect();
    if let Some((name, known)) = new
        .iter()
        .find_map(|(name, _)| Some((name, names.get(&name.to_lowercase())?)))
    {
        return Err(JoinConflict::SameName {
            name: (*name).to_owned(),
            known: known.to_string(),
        });
    }
    if let Some(tag) = state.tag_rules.unique {
        let known: SortedMap<&str, &NodeName> = known
            .iter()
            .filter_map(|(name, tags)| Some((tags.get(tag)?, *name)))
            .collect();
        let holder = |tags: &Tags| known.get(tags.get(tag)?);
        if let Some((name, holder)) = new
            .iter()
            .find_map(|(name, tags)| Some((name, holder(tags)?)))
        {
            return Err(JoinConflict::SameValue {
                name: (*name).to_owned(),
                tag,
                holder: holder.to_string(),
            });
        }
    }
    Ok(())
}

/// If the pool knows this node's name at an earlier address, continues its incarnations, so that
/// the pool prefers the new address once the earlier one has failed. That may be another node,
/// which is alive.
fn pass_own_name(state: &mut State, reply: &PushPull<'_>) {
    let namesake = reply
        .nodes
        .iter()
        .find(|known| *known.node.node == *state.local.name);
    let holder = namesake.filter(|namesake| {
        is_present(namesake.state) && namesake.node.address != state.local.address
    });
    state.set_name_holder(holder.map(|holder| holder.node.address));
    let Some(namesake) = namesake else { return };
    let known = namesake.node.incarnation;
    let is_old = liveness::is_later(state.local.incarnation, known);
    if namesake.node.address != state.local.address && !is_old {
        state.local.incarnation = liveness::next_incarnation(known);
        liveness::announce(state);
    }
}

/// The node that sent its state; none if that is this node: a name or an address of this machine
/// may lead back to it.
fn partner_of(state: &State, sent: &PushPull<'_>) -> Option<NodeName> {
    let own_description = state.local.describe();
    let is_own = |known: &NodeState<'_>| {
        (known.node.node, known.node.address) == (own_description.node, own_description.address)
    };
    let first = sent
        .nodes
        .first()
        .filter(|_| !sent.nodes.iter().all(is_own));
    // Each node of Tribune begins with itself.
    first.map(|known| known.node.node.into())
}

/// Takes over what another node knows. `topic` tells whether the rest of the pool knows it.
fn merge(state: &mut State, other: &PushPull<'_>, topic: Topic) -> Result<(), WireError> {
    let user_state = match other.user_state {
        // A node of memberlist alone.
        [] => SerfState::default(),
        bytes => SerfState::decode(bytes)?,
    };
    let own_name = state.local.name.clone();
    for NodeState {
        node,
        state: liveness,
    } in &other.nodes
    {
        let accusation = |from| Accusation {
            incarnation: node.incarnation,
            node: node.node,
            from,
        };
        match liveness {
            Liveness::Alive => liveness::on_alive(state, node, topic),
            Liveness::Left => liveness::on_dead(state, &accusation(node.node)),
            // It may be alive for this node: it gets the chance to contradict.
            Liveness::Suspect | Liveness::Dead => {
                liveness::on_suspect(state, &accusation(&own_name));
            }
        }
    }
    members::merge(state, &user_state)
}

/// This node has the state of another one.
fn note_pool(state: &mut State) {
    if !std::mem::replace(&mut state.exchanges.has_joined, true) {
        state.effects.push(Effect::KnowsPool);
    }
}

/// In a large pool each exchange is larger, so there are fewer: the interval grows with each
/// doubling above 32 nodes.
pub(crate) fn push_pull_interval(state: &State) -> Duration {
    let doublings = (state.nodes.len() + 1).next_power_of_two().ilog2();
    state.timing.push_pull_interval * (doublings.saturating_sub(5) + 1)
}

/// The first exchange comes after a random part of the interval.
pub(crate) fn first_push_pull(state: &mut State) -> Duration {
    let millis = state.timing.push_pull_interval.as_millis();
    let millis = usize::try_from(millis).unwrap_or(usize::MAX);
    let after = below(&mut state.rng, millis);
    Duration::from_millis(u64::try_from(after).unwrap_or(u64::MAX))
}

/// When many nodes join at once, one may miss the news of another. It soon asks a second node.
const COMPARE_AFTER_JOIN: Duration = Duration::from_secs(2);
/// One that answers is enough. Each needs memory for the whole state.
const JOIN_ADDRESSES_MAX: usize = 64;
/// Together with the state of serf, at most 5 MiB, it fits into a message of 20 MiB.
const NODES_BYTES_MAX: usize = 14 << 20;
/// The bytes of an encoded node besides its name and its tags.
const NODE_BYTES: usize = 90;
/// Each check holds a connection, and the checks only lead to a warning.
const CONFLICT_CHECKS_MAX: usize = 4;
