//! What a datacenter answers to the others. A read with an index waits for a higher one, and only
//! the events of its topics wake it.

use std::rc::Rc;
use std::time::Duration;

use tribune_federation::{FederationStatus, promotion};
use tribune_state::acl::may_ask;
use tribune_state::kv::KvCommand;
use tribune_state::replication::CopyDetail;
use tribune_state::{Body, Command, Event, Outcome, Query, Topic, watch};

use super::calls::{Call, ParkedRead, Reply, Sender};
use super::ledger::Cause;
use super::world::World;
use super::{clients, network, rules};
use crate::push::model::kv_set;
use crate::simulated::Simulated as _;
use crate::violation::{RuleResult, Violation, hold};

const READ_WAIT_MAX: Duration = Duration::from_secs(30);

pub fn serve(world: &mut World, place: usize, sender: Sender, call: Rc<Call>) -> RuleResult {
    let process = world.any_server(place);
    let reply = match &*call {
        Call::PlainWrite => plain_write(world, place, sender)?,
        Call::Forward(write) => return clients::receive(world, process, write.clone(), sender),
        Call::Adopt(command) => {
            let origin = Some(sender.origin);
            Reply::Written(world.commit(place, command.clone(), Cause::Settlement, origin)?)
        }
        Call::HandOver(claim) => {
            let outcome = match world.ask(process, |context| promotion::follow(context, claim)) {
                Some(command) => world.commit(place, command, Cause::Server, None)?,
                None => Outcome::Flag(world.datacenters[place].lead().claim() == Some(claim)),
            };
            rules::note_handover(world, place, claim);
            Reply::Written(outcome)
        }
        Call::FederationStatus => Reply::FederationStatus(world.ask(process, FederationStatus::of)),
        Call::Copies(..) => {
            let ends_at = world.now() + READ_WAIT_MAX;
            return read(
                world,
                place,
                ParkedRead {
                    sender,
                    call,
                    topics: Vec::new(),
                    ends_at,
                },
            );
        }
    };
    network::answer(world, &sender, reply);
    Ok(())
}

fn plain_write(
    world: &mut World,
    place: usize,
    Sender {
        link,
        number,
        origin,
        ..
    }: Sender,
) -> Result<Reply, Violation> {
    let write = Command::Kv(KvCommand::Set(kv_set("plain".into(), number as u64)));
    let outcome = world.commit(place, write, Cause::Client, Some(origin))?;
    let view = &world.datacenters[place].view;
    if view
        .kv()
        .get(&"plain".into())
        .is_some_and(|row| row.modify_index == view.index())
    {
        let is_first = world.promises.note_plain_write(place, number);
        let is_sent = !world.network.unsent.contains(&number);
        hold("a write is applied once", is_first && is_sent, || {
            format!("write {number} on link {link}")
        })?;
    } else {
        world.stats.count("repeated writes recognised", 1);
    }
    Ok(Reply::Written(outcome))
}

fn read(world: &mut World, place: usize, mut parked: ParkedRead) -> RuleResult {
    let now = world.now();
    let call = parked.call.clone();
    let Call::Copies(query, caller, wait) = &*call else {
        return Ok(());
    };
    let own = &mut world.datacenters[place];
    let query = Query::Copies(query.clone().into());
    let permissions = own.permissions(caller);
    let reply = match permissions.and_then(|it| may_ask(own.access(), &it, &query).map(|()| it)) {
        Ok(permissions) => {
            let answer = own.view.answer(&query, &permissions);
            if wait.is_some_and(|index| answer.index <= index) && now < parked.ends_at {
                parked.topics = own.view.topics(&query);
                own.parked.push(parked);
                return Ok(());
            }
            let Body::Copies(changes) = answer.body else {
                return Ok(());
            };
            Reply::Changes(changes, now)
        }
        Err(denial) => {
            let process = world.any_server(place);
            // Two datacenters that follow each other would pass a lookup back and forth.
            if !matches!(&*call, Call::Copies(query, ..) if query.detail == CopyDetail::OwnToken) {
                clients::look_up(world, process, caller.clone(), 0)?;
            }
            Reply::Denied(denial)
        }
    };
    network::answer(world, &parked.sender, reply);
    Ok(())
}

/// Answers the reads that these events concern, and those whose time is over.
pub fn wake(world: &mut World, place: usize, events: &[Event]) -> RuleResult {
    let now = world.now();
    let mut touched = Vec::new();
    events
        .iter()
        .for_each(|event| watch::touched(event, |topic| touched.push(topic)));
    let is_touched = |waited: &Topic| {
        touched.iter().any(|topic| match (waited, topic) {
            (Topic::KvPrefix(prefix), Topic::KvKey(key)) => key.0.starts_with(&prefix.0),
            _ => waited == topic,
        })
    };
    let changes_permissions = events.contains(&Event::Acl {
        changes_permissions: true,
    });
    for parked in std::mem::take(&mut world.datacenters[place].parked) {
        let is_denied = || {
            matches!(&*parked.call, Call::Copies(_, caller, _)
                if world.datacenters[place].permissions(caller).is_err())
        };
        let is_woken = now >= parked.ends_at
            || events.contains(&Event::Reset)
            || parked.topics.iter().any(is_touched)
            || changes_permissions && is_denied();
        match is_woken {
            _ if !world.network.is_open(parked.sender.number) => {}
            true => read(world, place, parked)?,
            false => world.datacenters[place].parked.push(parked),
        }
    }
    Ok(())
}
