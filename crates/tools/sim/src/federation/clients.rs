//! The clients of all datacenters. They write tokens, policies, roles, entries and keys wherever
//! they are, also into copies, and the servers pass their writes on.

use std::time::Duration;

use tribune_federation::ServerContext;
use tribune_federation::route::{
    EntryRoute, Route, absent_deletion, earlier_outcome, entry_route, may_send_on, route,
};
use tribune_federation::token_lookup::{self, Lookup};
use tribune_mesh_model::kind;
use tribune_mesh_rules::write::{EntryWrite, IntentionWrite, plan};
use tribune_state::acl::{AclCommand, AclKind, AclRow};
use tribune_state::kv::{KvCommand, KvSet};
use tribune_state::replication::{CopyDetail, CopyQuery, CopyScope, RowId};
use tribune_state::stamp::Origin;
use tribune_state::{Caller, Command, Key, Outcome, Permissions, Refusal};

use super::calls::{Call, Reply, Sender, Write};
use super::datacenter::{NAMES, Process, place_of};
use super::ledger::Cause;
use super::link::SERVER_WAIT;
use super::network::{self, LINKS};
use super::rows::{self, COPIED};
use super::world::World;
use crate::simulated::Simulated as _;
use crate::violation::{RuleResult, Violation, hold};

const RETRY_PAUSE: Duration = Duration::from_millis(250);
const ROWS_OF_KIND_MAX: usize = 5;
const LOOKUPS_MAX: usize = 3;

pub fn operate(world: &mut World) -> RuleResult {
    if world.now() > world.scale.duration {
        return Ok(());
    }
    let operations = u32::try_from(world.scale.operations.max(1)).unwrap_or(u32::MAX);
    let pause = world.rng.around(world.scale.duration / operations);
    world.after(pause, operate);
    let place = world.rng.place(NAMES.len());
    let process = world.any_server(place);
    match world.rng.below(20) {
        0..8 => plain_write(world),
        8..15 => {
            use_token(world, process)?;
            world.stats.done("token shown");
            Ok(())
        }
        _ => {
            let write = choose(world, place);
            let began = world.now();
            submit(world, process, write, began)
        }
    }
}

fn plain_write(world: &mut World) -> RuleResult {
    let ends = LINKS[world.rng.place(LINKS.len())];
    let number = world.network.next_number();
    network::call(world, ends, Call::PlainWrite, move |world, reply| {
        if reply.is_err() {
            world.stats.count("requests with an unknown outcome", 1);
            return Ok(());
        }
        world.stats.done("write forwarded");
        hold(
            "no write is lost",
            world.promises.has_plain_write(number),
            || format!("{number}"),
        )
    })
}

/// Shows a token of any datacenter.
fn use_token(world: &mut World, process: Process) -> RuleResult {
    let view = &world.datacenters[world.rng.place(NAMES.len())].view;
    let tokens: Vec<_> = view
        .acl()
        .list(AclKind::Token)
        .filter_map(|row| row.token())
        .collect();
    let caller = world
        .rng
        .pick(&tokens)
        .map(|token| Caller::Token(token.secret.clone()));
    look_up(world, process, caller.unwrap_or_default(), 0)
}

pub fn look_up(world: &mut World, process: Process, caller: Caller, round: usize) -> RuleResult {
    let (is_needed, primary) = world.ask(process, |context| {
        (
            token_lookup::is_needed(context, &caller),
            place_of(context.primary()),
        )
    });
    if !is_needed || round == LOOKUPS_MAX {
        return Ok(());
    }
    let query = CopyQuery {
        scope: CopyScope::Access,
        after: None,
        detail: CopyDetail::OwnToken,
    };
    let call = Call::Copies(query, caller.clone(), None);
    network::call(
        world,
        (process.datacenter, primary),
        call,
        move |world, reply| {
            let (Ok(Reply::Changes(Some(answer), _)), true) = (reply, world.runs(process)) else {
                return Ok(());
            };
            match world.ask(process, |context| token_lookup::step(context, &answer)) {
                Lookup::Done => {}
                Lookup::Wait | Lookup::AskAgain => {
                    world.resume(process, RETRY_PAUSE, move |world| {
                        look_up(world, process, caller, round + 1)
                    })
                }
                Lookup::Store(command) => {
                    world.stats.done("token looked up");
                    world.store(
                        process,
                        (vec![command], Cause::Server),
                        Box::new(|_, _| Ok(())),
                    );
                }
            }
            Ok(())
        },
    )
}

/// A write of a client that knows the rows of this datacenter.
pub fn choose(world: &mut World, place: usize) -> Write {
    let serial = world.ledger.next_serial();
    let rng = &mut world.rng;
    let service = ["web", "db"][rng.place(2)];
    let caller = ["a", "b", "c"][rng.place(3)];
    let intention = |write| Write::Entry(rows::intention(write, (caller, service), serial));
    let delete = |kind: &str| {
        Write::Entry(EntryWrite::Delete {
            kind: kind.into(),
            name: service.into(),
            cas: None,
        })
    };
    let key = Key::from(format!("{COPIED}{}", rng.below(5)).as_str());
    match rng.below(40) {
        0..6 => intention(IntentionWrite::Put),
        6..9 => intention(IntentionWrite::Delete),
        9 => delete(kind::INTENTIONS),
        10..12 => Write::Entry(rows::defaults(service, serial)),
        12 => delete(kind::DEFAULTS),
        13..22 => {
            let set = KvSet {
                key,
                value: serial.to_string().into(),
                flags: 0,
            };
            Write::Command(Command::Kv(KvCommand::Set(set)))
        }
        22..26 => Write::Command(Command::Kv(KvCommand::Delete(key))),
        26..28 => choose_access(world, place, AclKind::Policy, serial),
        28..30 => choose_access(world, place, AclKind::Role, serial),
        _ => choose_access(world, place, AclKind::Token, serial),
    }
}

/// Policies and roles have few names, so that rows of different datacenters compete for them.
fn choose_access(world: &mut World, place: usize, kind: AclKind, serial: u64) -> Write {
    let all = world.datacenters[place].view.acl().list(kind);
    let all: Vec<_> = all
        .filter(|row| row.description.parse::<u64>().is_ok())
        .collect();
    let name = format!("name-{}", world.rng.below(4));
    let command = match (world.rng.pick(&all), world.rng.below(3)) {
        (Some(row), 0) => {
            let row = AclRow {
                description: serial.to_string(),
                ..AclRow::clone(row)
            };
            AclCommand::Update(row.into())
        }
        (Some(row), _) if world.rng.place(ROWS_OF_KIND_MAX) + 1 < all.len() => {
            AclCommand::Delete(kind, row.id.clone())
        }
        _ => AclCommand::Create(rows::access_row(kind, serial, name).into()),
    };
    Write::Command(Command::Acl(command))
}

/// A server gets a write from a client.
pub fn submit(
    world: &mut World,
    process: Process,
    mut write: Write,
    began: Duration,
) -> RuleResult {
    if must_wait(world, process, &write, began) {
        world.resume(process, RETRY_PAUSE, move |world| {
            submit(world, process, write, began)
        });
        return Ok(());
    }
    let (way, primary) = world.ask(process, |context| {
        (way_of(context, &mut write), place_of(context.primary()))
    });
    let Some(way) = way else {
        world.stats.count("writes into a copy refused", 1);
        return Ok(());
    };
    let forwarding = Forwarding {
        process,
        write,
        began,
        hops: 1,
        way,
    };
    match way {
        EntryRoute::Here => write_here(world, forwarding),
        _ => forward(world, primary, forwarding)?,
    }
    Ok(())
}

/// None if the write is refused.
fn way_of(context: ServerContext<'_>, write: &mut Write) -> Option<EntryRoute> {
    let is_own = |id: &RowId| context.view.copies().is_only_here(id);
    match write {
        Write::Entry(write) => Some(entry_route(context, write, &is_own)),
        Write::Command(command) => {
            match route(context, command, &rows::management_token(0), &is_own) {
                Route::Refuse(_) => None,
                Route::Here => Some(EntryRoute::Here),
                Route::Primary => Some(EntryRoute::Primary),
                Route::PrimaryAndHere => Some(EntryRoute::PrimaryAndHere),
            }
        }
    }
}

/// A write in the hands of the server that got it from the client.
struct Forwarding {
    process: Process,
    write: Write,
    began: Duration,
    hops: usize,
    way: EntryRoute,
}

fn write_here(world: &mut World, forwarding: Forwarding) {
    let delay = world.commit_time();
    world.resume(forwarding.process, delay, move |world| {
        let outcome = apply(
            world,
            forwarding.process.datacenter,
            &forwarding.write,
            None,
        )?;
        end(world, forwarding, &outcome);
        Ok(())
    });
}

/// The primary's deletion from an entry may have arrived meanwhile.
fn write_here_too(world: &mut World, mut forwarding: Forwarding) {
    let context = world.datacenters[forwarding.process.datacenter].lead();
    let is_entry = matches!(forwarding.write, Write::Entry(_));
    if is_entry && way_of(context, &mut forwarding.write) == Some(EntryRoute::Primary) {
        world.stats.done("copied row written")
    } else {
        write_here(world, forwarding)
    }
}

fn forward(world: &mut World, owner: usize, forwarding: Forwarding) -> RuleResult {
    let place = forwarding.process.datacenter;
    let call = Call::Forward(forwarding.write.clone());
    network::call(world, (place, owner), call, move |world, reply| {
        match reply {
            _ if forwarding.way == EntryRoute::PrimaryAndHere => write_here_too(world, forwarding),
            Ok(Reply::Written(Outcome::Refused(Refusal::NotOwner(next))))
                if may_send_on(NAMES[place], forwarding.hops, &next) =>
            {
                let hops = forwarding.hops + 1;
                return forward(world, place_of(&next), Forwarding { hops, ..forwarding });
            }
            Ok(Reply::Written(outcome))
                if forwarding.way == EntryRoute::PrimaryThenHere
                    && !matches!(outcome, Outcome::Refused(Refusal::NotOwner(_))) =>
            {
                write_here_too(world, forwarding)
            }
            Ok(Reply::Written(outcome)) => end(world, forwarding, &outcome),
            _ => world.stats.count("requests with an unknown outcome", 1),
        }
        Ok(())
    })
}

fn end(
    world: &mut World,
    Forwarding {
        process,
        write,
        began,
        ..
    }: Forwarding,
    outcome: &Outcome,
) {
    match outcome {
        Outcome::Refused(Refusal::NotOwner(_)) if world.now() < began + 4 * RETRY_PAUSE => {
            world.resume(process, RETRY_PAUSE, move |world| {
                submit(world, process, write, began)
            });
        }
        Outcome::Refused(_) => world.stats.count("writes refused", 1),
        _ => world.stats.done("copied row written"),
    }
}

/// A server gets a write from another datacenter.
pub fn receive(world: &mut World, process: Process, write: Write, sender: Sender) -> RuleResult {
    let began = world.now();
    receive_since(world, process, (write, sender), began)
}

fn receive_since(
    world: &mut World,
    process: Process,
    (write, sender): (Write, Sender),
    began: Duration,
) -> RuleResult {
    if must_wait(world, process, &write, began) {
        let again = move |world: &mut World| receive_since(world, process, (write, sender), began);
        keep_request(world, (process, sender), RETRY_PAUSE, again);
        return Ok(());
    }
    // Entries are sent only once, and carry no origin.
    let origin = matches!(write, Write::Command(_)).then_some(sender.origin);
    let context = world.datacenters[process.datacenter].context(process.server, world.now(), 0);
    if !context.is_primary() {
        let refusal = Outcome::Refused(Refusal::NotOwner(context.primary().to_owned()));
        let outcome = origin
            .and_then(|it| earlier_outcome(context.view, &it))
            .unwrap_or(refusal);
        network::answer(world, &sender, Reply::Written(outcome));
        return Ok(());
    }
    let delay = world.commit_time();
    keep_request(world, (process, sender), delay, move |world| {
        let outcome = apply(world, process.datacenter, &write, origin)?;
        network::answer(world, &sender, Reply::Written(outcome));
        Ok(())
    });
    Ok(())
}

/// If the server ends while it has the request, so does the connection.
fn keep_request(
    world: &mut World,
    (process, sender): (Process, Sender),
    delay: Duration,
    action: impl FnOnce(&mut World) -> RuleResult + 'static,
) {
    world.after(delay, move |world| {
        if world.runs(process) {
            action(world)
        } else {
            network::reset(world, sender.link)
        }
    });
}

fn must_wait(world: &World, process: Process, write: &Write, began: Duration) -> bool {
    let now = world.now();
    let own = &world.datacenters[process.datacenter];
    !matches!(write, Write::Command(Command::Kv(_)))
        && now < began + SERVER_WAIT
        && own.servers[process.server]
            .reconciler
            .is_moving(own.context(process.server, now, 0))
}

pub fn apply(
    world: &mut World,
    place: usize,
    write: &Write,
    origin: Option<Origin>,
) -> Result<Outcome, Violation> {
    let command = match write {
        Write::Command(command) => command.clone(),
        Write::Entry(write) => {
            let entries = world.datacenters[place].view.entries();
            let planned = plan(entries, &Permissions::All, NAMES[place], write);
            let Ok(Some(command)) = planned else {
                return Err(Violation {
                    rule: "an entry is valid",
                    what: format!("{planned:?}"),
                });
            };
            let is_primary = world.datacenters[place].lead().is_primary();
            let absent = if is_primary {
                absent_deletion(write, &command)
            } else {
                None
            };
            absent.unwrap_or(Command::Entries(command.into()))
        }
    };
    world.commit(place, command, Cause::Client, origin)
}
