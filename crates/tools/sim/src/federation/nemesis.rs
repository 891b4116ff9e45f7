//! The faults: broken links, lost servers and data, and what an operator does in a bad week.

use std::time::Duration;

use tribune_state::Command;
use tribune_state::acl::{AclCommand, AclKind};
use tribune_state::replication::LEADER_EPOCHS_MAX;

use super::calls::Write;
use super::datacenter::{NAMES, place_of};
use super::faults::{FAULTS, Fault};
use super::network::{self, LINKS};
use super::world::World;
use super::{clients, operator, promoting};
use crate::simulated::Simulated as _;
use crate::violation::RuleResult;

const FAULT_INTERVAL: Duration = Duration::from_secs(3);
const FAULT_TIME_MAX: Duration = Duration::from_secs(20);
/// Some rules hold only after a time without faults.
const CALM_TIME: Duration = Duration::from_secs(30);

pub fn set_up(world: &mut World) -> RuleResult {
    let absent = FAULTS
        .iter()
        .map(|(fault, _)| *fault)
        .filter(|_| world.rng.chance(400));
    world.nemesis.absent = absent.collect();
    // No world has both faults, because a copy misses a rollback that lies too many elections back.
    let has_rollbacks = !world.nemesis.absent.contains(&Fault::Rollback);
    if has_rollbacks {
        world.nemesis.absent.insert(Fault::ManyElections);
    }
    (0..NAMES.len()).try_for_each(|place| operator::start_empty(world, place))?;
    operator::create_replication_tokens(world, 0)
}

pub fn strike(world: &mut World) -> RuleResult {
    if world.now() > world.scale.duration {
        return Ok(());
    }
    let pause = if world.rng.chance(80) {
        CALM_TIME
    } else {
        world.rng.around(FAULT_INTERVAL)
    };
    world.after(pause, strike);
    for (earlier, own) in world.nemesis.earlier.iter_mut().zip(&world.datacenters) {
        earlier.insert(0, own.store.clone());
        earlier.truncate(4);
    }
    let faults: Vec<_> = FAULTS
        .iter()
        .filter(|(it, _)| !world.nemesis.absent.contains(it))
        .collect();
    let Some(&&(fault, name)) = world.rng.pick(&faults) else {
        return Ok(());
    };
    let place = world.rng.place(NAMES.len());
    world.note(place, format_args!("FAULT {name}"));
    world
        .stats
        .count_fault(name, world.network.has_write_under_way());
    cause(world, fault, place)?;
    world.look(place);
    Ok(())
}

fn cause(world: &mut World, fault: Fault, place: usize) -> RuleResult {
    let now = world.now();
    let process = world.any_server(place);
    let until = now
        + world
            .rng
            .between(Duration::from_millis(200), FAULT_TIME_MAX);
    let link = world.rng.place(LINKS.len());
    let direction = world.rng.place(2);
    let other = (place + 1 + direction) % NAMES.len();
    let paths = &mut world.network.links[link].paths;
    match fault {
        Fault::LinkLost => paths
            .iter_mut()
            .for_each(|it| it.cut_until = until.max(it.cut_until)),
        Fault::OneWayLink => paths[direction].cut_until = until.max(paths[direction].cut_until),
        Fault::SlowLink => paths[direction].slow_until = until.max(paths[direction].slow_until),
        Fault::ConnectionReset => network::reset(world, link)?,
        Fault::DatacenterLost => isolate(world, place, until),
        Fault::NewLeader => world.elect(place, process.server)?,
        Fault::ManyElections => {
            (0..LEADER_EPOCHS_MAX).try_for_each(|_| world.elect(place, process.server))?
        }
        Fault::ServerRestart => world.datacenters[place].restart(process.server, now),
        Fault::DatacenterRestart => {
            world.datacenters[place].restart_from_snapshot(now)?;
            world.elect(place, process.server)?;
            operator::reconnect(world, place)?;
        }
        Fault::Promotion => promoting::promote(world, place, false)?,
        Fault::ForcedPromotion => promoting::promote(world, place, true)?,
        Fault::PromotionAfterLoss => promote_after_loss(world, place, until),
        Fault::PrimaryConfigured => configure_all(world, place),
        Fault::OwnBackup => operator::restore(world, place, place, true)?,
        Fault::OtherBackup => operator::restore(world, place, other, true)?,
        Fault::BackupWithoutLineage => operator::restore(world, place, place, false)?,
        Fault::Wipe => wipe(world, place, until - now)?,
        Fault::Recovery => operator::recover(world, place)?,
        Fault::Rollback => {
            // While it is cut off, the datacenter uses the indexes of its lost writes again.
            if world.rng.chance(500) {
                isolate(world, place, until);
            }
            operator::roll_back(world, place)?;
        }
        Fault::TokenReplicationToggled => {
            operator::configure(world, place, |settings| settings.has_all_tokens ^= true)
        }
        Fault::ReplicationTokenDeleted => delete_replication_token(world, place, until - now)?,
        Fault::Settlement => {
            (0..NAMES.len()).try_for_each(|it| operator::settle(world, it, false))?
        }
    }
    Ok(())
}

fn isolate(world: &mut World, place: usize, until: Duration) {
    let links = world
        .network
        .links
        .iter_mut()
        .filter(|link| [link.from, link.to].contains(&place));
    links
        .flat_map(|link| &mut link.paths)
        .for_each(|it| it.cut_until = until.max(it.cut_until));
}

/// The successor may be cut off from the primary first, so that it lags behind the third.
fn promote_after_loss(world: &mut World, place: usize, until: Duration) {
    let primary = place_of(world.datacenters[place].lead().primary());
    let lag = world.rng.around(Duration::from_secs(1));
    let until = until + FAULT_TIME_MAX / 2;
    for link in world
        .network
        .links
        .iter_mut()
        .filter(|it| (it.from, it.to) == (place, primary))
    {
        link.paths
            .iter_mut()
            .for_each(|path| path.cut_until = until.max(path.cut_until));
    }
    world.after(lag, move |world| {
        isolate(world, primary, until);
        match world.rng.below(3) {
            0 => configure_all(world, place),
            choice => promoting::promote(world, place, choice == 1)?,
        }
        Ok(())
    });
}

/// The documented steps, in any order. An operator may forget a datacenter, or its token.
fn configure_all(world: &mut World, primary: usize) {
    for place in 0..NAMES.len() {
        let delay = world.rng.around(Duration::from_secs(2));
        let is_complete = world.rng.chance(900);
        if world.rng.chance(900) {
            world.after(delay, move |world| {
                operator::name_primary(world, place, primary, is_complete);
                Ok(())
            });
        }
    }
}

/// Later, the operator restores the datacenter, or only lets the others read from it again.
fn wipe(world: &mut World, place: usize, repair_time: Duration) -> RuleResult {
    world.promises.logins.note_lost_lineage(place);
    operator::start_empty(world, place)?;
    world.after(repair_time, move |world| {
        if world.rng.chance(500) {
            operator::restore(world, place, place, true)
        } else {
            operator::create_replication_tokens(world, place)
        }
    });
    Ok(())
}

fn delete_replication_token(world: &mut World, place: usize, repair_time: Duration) -> RuleResult {
    let context = world.datacenters[place].lead();
    let primary = place_of(context.primary());
    let owner = world.datacenters[primary].lead();
    let row = owner
        .view
        .acl()
        .token(&context.token().expose().into())
        .filter(|_| owner.is_primary());
    let Some(id) = row.filter(|_| primary != place).map(|row| row.id.clone()) else {
        return Ok(());
    };
    let deletion = Write::Command(Command::Acl(AclCommand::Delete(AclKind::Token, id.clone())));
    clients::apply(world, primary, &deletion, None)?;
    world.promises.revoked_tokens[place] = Some((primary, id, world.now()));
    world.after(repair_time, move |world| {
        operator::create_replication_tokens(world, primary)
    });
    Ok(())
}
