//! What an operator does to a datacenter: starts it, configures it, restores it, and settles its
//! differences. After the last fault, the operator repairs until all datacenters agree.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_api::operator::copies::{Difference, Settlement, Side};
use tribune_federation::settle::SettleError;
use tribune_federation::{Settings, differences, settle};
use tribune_ordering::CollectOrdered;
use tribune_state::acl::{AclCommand, AclSettings, AclTables};
use tribune_state::backup::tokens::{TokenUse, fingerprint, keep_needed};
use tribune_state::backup::{BackupCommand, RestoreScope, Row};
use tribune_state::cluster_settings::{ServerRow, SystemCommand};
use tribune_state::level::LEVEL_MAX;
use tribune_state::replication::{CopyScope, RowId};
use tribune_state::{Command, Outcome, Permissions, Store};
use uuid::Uuid;

use super::calls::{Call, Reply, Write};
use super::datacenter::{NAMES, Process, place_of, raft_id};
use super::ledger::Cause;
use super::network::{self, RECOVERY_TIME};
use super::world::World;
use super::{clients, promoting, rows, rules};
use crate::simulated::Simulated as _;
use crate::violation::{RuleResult, hold};

const REPAIR_INTERVAL: Duration = Duration::from_secs(4);
const REPAIRS_MAX: usize = 24;

/// Starts a new cluster. Somebody may write rows of its own before its first copy.
pub fn start_empty(world: &mut World, place: usize) -> RuleResult {
    replace_store(world, place, Store::default())?;
    let cluster = Uuid::from_u64_pair(world.rng.any(), world.rng.any());
    let mut commands = vec![
        SystemCommand::ClusterId(cluster),
        SystemCommand::Level(LEVEL_MAX),
    ];
    commands.extend((0..world.datacenters[place].servers.len()).map(|server| {
        SystemCommand::PutServer(Box::new(ServerRow {
            raft_id: raft_id(server),
            node_id: Uuid::from_u64_pair(1, raft_id(server)),
            name: format!("server-{server}").as_str().into(),
            address: format!("10.0.0.{}:8300", raft_id(server)),
            version: String::new(),
            level: LEVEL_MAX,
            boot_count: 1,
        }))
    }));
    let initial_management = world.datacenters[place]
        .lead()
        .settings
        .initial_management
        .clone();
    let settings = AclSettings {
        initial_management,
        ..AclSettings::default()
    };
    let accessor = rows::id(6, world.ledger.next_serial());
    let built_in = AclCommand::missing(&AclTables::default(), &settings, &accessor);
    let built_in = built_in.into_iter().map(Command::Acl);
    for command in commands.into_iter().map(Command::System).chain(built_in) {
        world.commit(place, command, Cause::Server, None)?;
    }
    let own_rows = if world.rng.chance(400) { 8 } else { 0 };
    (0..own_rows).try_for_each(|_| {
        let write = clients::choose(world, place);
        clients::apply(world, place, &write, None).map(drop)
    })
}

/// The cluster continues from a server that lacks the last entries.
pub fn recover(world: &mut World, place: usize) -> RuleResult {
    let Some(mut store) = earlier_store(world, place) else {
        return Ok(());
    };
    store.recover(Uuid::from_u64_pair(world.rng.any(), world.rng.any()));
    world.nemesis.earlier[place].clear();
    start_from(world, place, store)
}

/// All servers start from older copies of their disks, and do not know that.
pub fn roll_back(world: &mut World, place: usize) -> RuleResult {
    let Some(store) = earlier_store(world, place) else {
        return Ok(());
    };
    start_from(world, place, store)
}

/// An earlier state of the datacenter's present cluster.
fn earlier_store(world: &mut World, place: usize) -> Option<Store> {
    let cluster = world.datacenters[place].view.system().cluster_id;
    let earlier = world.rng.pick(&world.nemesis.earlier[place]);
    earlier
        .filter(|store| store.view().system().cluster_id == cluster)
        .cloned()
}

fn start_from(world: &mut World, place: usize, earlier: Store) -> RuleResult {
    world.note(place, format_args!("back at {:?}", earlier.view().index()));
    world.promises.logins.note_earlier_data(place);
    replace_store(world, place, earlier)?;
    let leader = world.any_server(place).server;
    world.elect(place, leader)
}

fn replace_store(world: &mut World, place: usize, store: Store) -> RuleResult {
    let now = world.now();
    world.ledger.reset(now, place, &store.view());
    world.datacenters[place].restart_with(store, now);
    world.promises.forget(place);
    world.promises.interrupt();
    reconnect(world, place)
}

/// All servers of a datacenter have restarted, so the others lose their connections.
pub fn reconnect(world: &mut World, place: usize) -> RuleResult {
    world.datacenters[place].parked.clear();
    let links = network::LINKS
        .iter()
        .enumerate()
        .filter(|(_, (_, to))| *to == place);
    links
        .into_iter()
        .try_for_each(|(link, _)| network::reset(world, link))
}

/// Restores a backup of `saved_in`, with the tokens that are needed at present.
pub fn restore(world: &mut World, place: usize, saved_in: usize, has_lineage: bool) -> RuleResult {
    let Some(saved) = world
        .rng
        .pick(&world.nemesis.earlier[saved_in])
        .map(Store::view)
    else {
        return Ok(());
    };
    let present = world.datacenters[place].view.acl();
    let mut tokens = saved.acl().clone();
    let of_caller = fingerprint(rows::management_token(0).expose());
    let usage = TokenUse {
        of_caller,
        ..TokenUse::default()
    };
    keep_needed(present, (&mut tokens, saved.index()), &usage);
    let others = saved.backup_rows().filter(|row| match row {
        Row::Lineage(_) => has_lineage,
        row => !matches!(row, Row::Acl(_)),
    });
    let mut bytes = Vec::new();
    others
        .chain(tokens.all().cloned().map(Row::Acl))
        .for_each(|row| row.put(&mut bytes));
    let id = world.rng.any();
    let length = bytes.len() as u64;
    let scope = RestoreScope::All(saved.index());
    let part = BackupCommand::Part {
        id,
        offset: 0,
        bytes: bytes.into(),
    };
    world.note(
        place,
        format_args!("backup of {} at {:?}", NAMES[saved_in], saved.index()),
    );
    world.promises.interrupt();
    if has_lineage && saved_in == place {
        world.promises.logins.note_earlier_data(place);
    } else {
        world.promises.logins.note_lost_lineage(place);
    }
    world.datacenters[place].disturbed_at = world.now();
    for command in [
        part,
        BackupCommand::Finish {
            id,
            bytes: length,
            scope,
        },
    ] {
        let outcome = world.commit(place, Command::Backup(command), Cause::Restore, None)?;
        hold("a backup can be restored", outcome == Outcome::Done, || {
            format!("{outcome:?}")
        })?;
    }
    let view = &world.datacenters[place].view;
    let is_unrecorded = view.has_acl_copies() && !view.copies().has_learned(&CopyScope::Access);
    if !has_lineage || is_unrecorded {
        world.ledger.mark_unrecorded(place);
    }
    Ok(())
}

/// Changes the settings of each server, and restarts one after the other.
pub fn configure(world: &mut World, place: usize, change: impl Fn(&mut Settings)) {
    let mut settings = world.datacenters[place].lead().settings.clone();
    change(&mut settings);
    let mut delay = Duration::ZERO;
    for server in 0..world.datacenters[place].servers.len() {
        let settings = settings.clone();
        world.after(delay, move |world| {
            let now = world.now();
            let own = &mut world.datacenters[place];
            own.servers[server].settings = settings;
            own.restart(server, now);
            let leader = world.rng.place(own.servers.len());
            world.elect(place, leader)?;
            world.promises.interrupt();
            world.look(place);
            Ok(())
        });
        delay += world.rng.between(Duration::ZERO, Duration::from_secs(1));
    }
}

/// `is_complete` is false if the operator changes only `primary_datacenter`.
pub fn name_primary(world: &mut World, place: usize, primary: usize, is_complete: bool) {
    world.note(
        place,
        format_args!("primary_datacenter = {}", NAMES[primary]),
    );
    configure(world, place, |settings| {
        NAMES[primary].clone_into(&mut settings.primary);
        if is_complete && settings.replication_token.is_anonymous() {
            settings.replication_token = rows::replication_token(place);
            settings.has_all_tokens = true;
        }
    });
}

/// Creates those that a datacenter lacks, if it is a primary.
pub fn create_replication_tokens(world: &mut World, owner: usize) -> RuleResult {
    for place in 0..NAMES.len() {
        let own = &world.datacenters[owner];
        if own.lead().is_primary() && own.permissions(&rows::replication_token(place)).is_err() {
            let row = rows::replication_row(place, world.ledger.next_serial());
            let write = Write::Command(Command::Acl(AclCommand::Create(row.into())));
            clients::apply(world, owner, &write, None)?;
        }
    }
    Ok(())
}

/// Settles all differences of a datacenter, or only one, in either direction.
pub fn settle(world: &mut World, place: usize, is_final: bool) -> RuleResult {
    let process = world.any_server(place);
    let keep = if world.rng.chance(if is_final { 300 } else { 500 }) {
        Side::Copy
    } else {
        Side::Source
    };
    let all = differences::list(&world.datacenters[place].view, &Permissions::All, &|_| true).rows;
    let one = world
        .rng
        .pick(&all)
        .filter(|_| !is_final && world.rng.chance(300));
    let name = |row: &Difference| format!("{}/{}", row.kind, row.name);
    let chosen = world.ask(process, |context| {
        let choose =
            |names| settle::choose(context, &Permissions::All, &Settlement { keep, names });
        match choose(one.map(name).into_iter().collect::<Vec<_>>()) {
            // A deleted row returns only if it is named.
            Err(SettleError::Deleted(_) | SettleError::Unrelated(_)) => {
                choose(all.iter().map(name).collect())
            }
            // A pending revocation ends by itself.
            Err(SettleError::Revoked(_)) => Ok(BTreeSet::new()),
            chosen => chosen,
        }
    });
    hold("a difference can be settled", chosen.is_ok(), || {
        format!("{chosen:?}")
    })?;
    let chosen = chosen.unwrap_or_default();
    for (scope, source) in world.datacenters[place].lead().sources() {
        let chosen = chosen
            .iter()
            .filter(|id| scope.has(id))
            .cloned()
            .collect_set();
        if chosen.is_empty() {
            continue;
        }
        world
            .stats
            .count("differences settled", chosen.len() as u64);
        let commands = match keep {
            Side::Copy => world.ask(process, |context| {
                settle::for_source(context, &scope, &chosen)
            }),
            Side::Source => Vec::new(),
        };
        let source = place_of(&source);
        send_kept_rows(
            world,
            Settling {
                process,
                source,
                scope,
                chosen,
                keep,
            },
            commands,
        )?;
    }
    Ok(())
}

struct Settling {
    process: Process,
    source: usize,
    scope: CopyScope,
    chosen: BTreeSet<RowId>,
    keep: Side,
}

fn send_kept_rows(world: &mut World, settling: Settling, mut commands: Vec<Command>) -> RuleResult {
    let Settling {
        process,
        source,
        scope,
        chosen,
        keep,
    } = &settling;
    if commands.is_empty() {
        let commands = world.ask(*process, |context| {
            settle::for_copy(context, scope, chosen, *keep)
        });
        world.store(
            *process,
            (commands, Cause::Settlement),
            Box::new(|_, _| Ok(())),
        );
        return Ok(());
    }
    let ends = (process.datacenter, *source);
    let call = Call::Adopt(commands.remove(0));
    network::call(world, ends, call, move |world, reply| match reply {
        Ok(Reply::Written(Outcome::Flag(true))) if world.runs(settling.process) => {
            send_kept_rows(world, settling, commands)
        }
        _ => Ok(()),
    })
}

/// The repairs begin once the links are good again.
pub fn end_faults(world: &mut World) -> RuleResult {
    let good_since = world
        .network
        .links
        .iter()
        .map(|link| link.good_since())
        .max();
    let calm_at = good_since.unwrap_or_default().max(world.scale.duration) + RECOVERY_TIME;
    match calm_at
        .checked_sub(world.now())
        .filter(|wait| !wait.is_zero())
    {
        Some(wait) => world.after(wait, end_faults),
        None => world.after(Duration::ZERO, |world| repair(world, 0)),
    }
    Ok(())
}

fn repair(world: &mut World, round: usize) -> RuleResult {
    let Some(why) = rules::disagreement(world) else {
        world.is_over = true;
        return Ok(());
    };
    world.note(0, format_args!("REPAIR {why}"));
    hold(
        "after a settlement all are equal",
        round < REPAIRS_MAX,
        || why,
    )?;
    world.after(REPAIR_INTERVAL, move |world| repair(world, round + 1));
    let primaries = world
        .datacenters
        .each_ref()
        .map(|own| place_of(own.lead().primary()));
    let primary = (0..NAMES.len())
        .find(|place| primaries[*place] == *place)
        .unwrap_or_default();
    create_replication_tokens(world, primary)?;
    for (place, &followed) in primaries.iter().enumerate() {
        let own = &world.datacenters[place];
        let settings = own.lead().settings;
        let is_stray = followed != primary && round % 4 == 2;
        let has_token = world.datacenters[primary]
            .permissions(&own.lead().token())
            .is_ok();
        let lacks_token = place != primary && (own.lead().token().is_anonymous() || !has_token);
        let is_mixed = own
            .servers
            .iter()
            .any(|server| server.settings != *settings);
        if is_stray || is_mixed || lacks_token && settings.replication_token.is_anonymous() {
            // Only a change of the setting is an order.
            let is_unchanged = is_stray && settings.primary == NAMES[primary];
            name_primary(
                world,
                place,
                if is_unchanged { followed } else { primary },
                true,
            );
        }
    }
    match primaries == [primary; 3] {
        true => (0..NAMES.len()).try_for_each(|place| settle(world, place, true)),
        false if round.is_multiple_of(4) => promoting::promote(world, primary, true),
        false => Ok(()),
    }
}
