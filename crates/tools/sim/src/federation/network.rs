//! The calls between datacenters. Each goes through the shipped requests of its link.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use tribune_agent_core::server_failover::{
    AnsweredRequest, ConnectionId, Failure, ServerEffect, Ticket,
};
use tribune_replica::RequestId;
use tribune_sorted::SortedMap;

use super::calls::{Call, Reply, Sender};
use super::link::{Link, Packet, SERVER_WAIT};
use super::world::World;
use crate::rng::Rng;
use crate::simulated::Simulated as _;
use crate::violation::{RuleResult, hold};

/// From one datacenter to another.
pub const LINKS: [(usize, usize); 6] = [(1, 0), (2, 0), (0, 1), (2, 1), (0, 2), (1, 2)];
/// So long after its last fault, a link is fast again and the copies behind it are current.
pub const RECOVERY_TIME: Duration = Duration::from_secs(15);

type Continuation = Box<dyn FnOnce(&mut World, Result<Reply, Failure>) -> RuleResult>;

pub struct Network {
    pub links: Vec<Link>,
    /// The calls without an end, by their number.
    open: SortedMap<usize, OpenCall>,
    next_number: usize,
    /// The calls whose sender was told that nothing was written.
    pub unsent: BTreeSet<usize>,
}

struct OpenCall {
    call: Rc<Call>,
    link: usize,
    began: Duration,
    ticket: Ticket,
    then: Continuation,
}

impl Network {
    pub fn new(rng: &mut Rng) -> Network {
        let links = LINKS.map(|(from, to)| Link::new(from, to, rng)).into();
        Network {
            links,
            open: SortedMap::new(),
            next_number: 0,
            unsent: BTreeSet::new(),
        }
    }

    pub fn link(&self, from: usize, to: usize) -> &Link {
        &self.links[link_between(from, to)]
    }

    pub fn is_open(&self, number: usize) -> bool {
        self.open.contains_key(&number)
    }

    pub fn has_write_under_way(&self) -> bool {
        self.open.values().any(|open| open.call.is_write())
    }

    /// The number of the next call.
    pub fn next_number(&self) -> usize {
        self.next_number
    }
}

fn link_between(from: usize, to: usize) -> usize {
    let link = LINKS.iter().position(|ends| *ends == (from, to));
    assert!(link.is_some(), "a datacenter calls itself");
    link.unwrap_or_default()
}

pub fn connect(world: &mut World) -> RuleResult {
    (0..LINKS.len()).try_for_each(|link| carry_out(world, link))
}

pub fn call(
    world: &mut World,
    (from, to): (usize, usize),
    call: Call,
    then: impl FnOnce(&mut World, Result<Reply, Failure>) -> RuleResult + 'static,
) -> RuleResult {
    let began = world.now();
    let link = link_between(from, to);
    let network = &mut world.network;
    let number = network.next_number;
    let call = Rc::new(call);
    network.next_number += 1;
    let caller = RequestId(number as u64);
    let body = Bytes::copy_from_slice(&caller.0.to_be_bytes());
    let ticket = network.links[link]
        .requests
        .begin(began, call.kind(), body, caller);
    network.open.insert(
        number,
        OpenCall {
            call,
            link,
            began,
            ticket,
            then: Box::new(then),
        },
    );
    carry_out(world, link)
}

/// The caller has gone.
pub fn cancel(world: &mut World, number: usize) -> RuleResult {
    let Some(OpenCall { link, ticket, .. }) = world.network.open.remove(&number) else {
        return Ok(());
    };
    world.network.links[link].requests.leave(ticket);
    carry_out(world, link)
}

pub fn reset(world: &mut World, link: usize) -> RuleResult {
    let now = world.now();
    let Link {
        paths,
        open,
        requests,
        ..
    } = &mut world.network.links[link];
    paths[0].slow_until = now.max(paths[0].slow_until);
    std::mem::take(open)
        .into_iter()
        .for_each(|connection| requests.closed(now, connection));
    carry_out(world, link)
}

pub fn answer(world: &mut World, sender: &Sender, reply: Reply) {
    send(
        world,
        sender.link,
        sender.connection,
        Packet::Answer(sender.origin.sequence, reply),
    );
}

fn send(world: &mut World, link: usize, connection: ConnectionId, packet: Packet) {
    let now = world.now();
    let at = world.network.links[link].arrival(now, (connection, &packet), &mut world.rng);
    world.after(at - now, move |world| {
        arrive(world, link, connection, packet)
    });
}

fn carry_out(world: &mut World, link: usize) -> RuleResult {
    for effect in world.network.links[link].requests.take_effects() {
        match effect {
            ServerEffect::Connect(connection, _) => {
                world.network.links[link].open.insert(connection);
                send(world, link, connection, Packet::Dial);
            }
            ServerEffect::Close(connection) => {
                _ = world.network.links[link].open.remove(&connection)
            }
            ServerEffect::Send(connection, request) => {
                if let Some(open) = world.network.open.get(&number_in(&request.body)) {
                    let packet = Packet::Request(request, open.call.clone());
                    send(world, link, connection, packet);
                }
            }
            ServerEffect::AskStatus(connection, number) => {
                send(world, link, connection, Packet::AskStatus(number))
            }
            ServerEffect::Cancel(..) => {}
            ServerEffect::Fail(caller, failure) => end(world, number_of(caller), Err(failure))?,
        }
    }
    let now = world.now();
    let Link {
        requests, wakes_at, ..
    } = &mut world.network.links[link];
    if let Some(next) = requests.next_deadline().map(|next| next.max(now))
        && wakes_at.is_none_or(|at| next < at)
    {
        *wakes_at = Some(next);
        world.after(next - now, move |world| tick(world, link));
    }
    Ok(())
}

fn number_in(body: &Bytes) -> usize {
    number_of(RequestId(body.clone().get_u64()))
}

fn number_of(caller: RequestId) -> usize {
    usize::try_from(caller.0).unwrap_or_default()
}

fn tick(world: &mut World, link: usize) -> RuleResult {
    let now = world.now();
    let Link {
        requests, wakes_at, ..
    } = &mut world.network.links[link];
    if wakes_at.take_if(|at| *at == now).is_none() {
        return Ok(());
    }
    requests.tick(now);
    carry_out(world, link)
}

fn arrive(world: &mut World, link: usize, connection: ConnectionId, packet: Packet) -> RuleResult {
    let now = world.now();
    let Link {
        requests, open, to, ..
    } = &mut world.network.links[link];
    match packet {
        Packet::Dial => send(world, link, connection, Packet::Accept),
        Packet::AskStatus(number) => send(world, link, connection, Packet::Status(number)),
        Packet::Request(request, call) => {
            let to = *to;
            let number = number_in(&request.body);
            (world.actors.serve)(
                world,
                to,
                Sender::new(link, connection, number, &request),
                call,
            )?;
        }
        _ if !open.contains(&connection) => {}
        Packet::Accept => requests.connected(now, connection),
        Packet::Status(number) => {
            requests.received(now, connection);
            requests.answered_status(now, number, true);
        }
        Packet::Answer(number, reply) => {
            requests.received(now, connection);
            let is_refusal = reply.names_owner();
            let answered = if is_refusal {
                requests.declined(connection, number)
            } else {
                requests.answered(connection, number)
            };
            if let Some(AnsweredRequest {
                callers,
                is_uncertain,
            }) = answered
                && let Some(caller) = callers.first()
            {
                let is_unknown = is_refusal && is_uncertain;
                let result = if is_unknown {
                    Err(Failure::Lost)
                } else {
                    Ok(reply)
                };
                end(world, number_of(*caller), result)?;
            }
        }
    }
    carry_out(world, link)
}

fn end(world: &mut World, number: usize, result: Result<Reply, Failure>) -> RuleResult {
    let Some(OpenCall {
        call,
        link,
        began,
        then,
        ..
    }) = world.network.open.remove(&number)
    else {
        return Ok(());
    };
    let took = world.now() - began;
    let good_since = world.network.links[link].good_since();
    let is_healthy = began > good_since + RECOVERY_TIME;
    // A refusal waits for the answer of a second server that has got the write meanwhile.
    let round_trips = if result.as_ref().is_ok_and(Reply::names_owner) {
        2
    } else {
        1
    };
    let limit = if is_healthy {
        round_trips * Duration::from_millis(100)
    } else {
        2 * SERVER_WAIT
    };
    let failure = result.as_ref().err();
    let is_in_time = call.may_wait() || took <= limit;
    // A datacenter holds a write back while it takes over.
    let asked = &world.datacenters[world.network.links[link].to];
    let is_taking_over = asked
        .view
        .copies()
        .ownership()
        .is_some_and(|it| it.is_taking_over);
    let has_moved = is_taking_over || asked.disturbed_at > began;
    let may_fail = !is_healthy || matches!(*call, Call::Forward(_)) && has_moved;
    hold(
        "only a broken link is slow",
        is_in_time && (failure.is_none() || may_fail),
        || format!("{failure:?} after {took:?} on link {link}, which is good since {good_since:?}"),
    )?;
    if call.is_write() && failure == Some(&Failure::Unreachable) {
        world.network.unsent.insert(number);
    }
    then(world, result)
}
