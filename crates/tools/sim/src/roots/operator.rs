//! The operator, who rotates roots, changes settings, promotes datacenters and restores backups.

use tribune_mesh_ca_rotation::chains;
use tribune_mesh_ca_rotation::datacenters::{PrimaryReport, RootReport};
use tribune_mesh_ca_rotation::promotion::Handover;
use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::mesh_ca::{MeshCa, ROOTS_MAX};
use tribune_state::{Command, Secret};

use super::datacenter::Promotion;
use super::world::random_life;
use super::{World, rules, servers};
use crate::violation::RuleResult;

pub fn act(world: &mut World) -> RuleResult {
    let place = world.random_place();
    if world.datacenters[place].is_down() {
        return Ok(());
    }
    servers::hear_of_promotions(world, place);
    let primary = world.datacenters[place].promotion.primary;
    match world.rng.below(12) {
        0..4 if !world.datacenters[primary].is_down() => rotate(world, primary),
        // With 4, or if the primary is down, the operator rotates the root of this datacenter.
        0..5 => rotate(world, place),
        5..7 => configure(world, place),
        7..9 => return promote(world, place),
        9..11 => world.datacenters[place].backup = Some(world.datacenters[place].view.clone()),
        _ => restore(world, place),
    }
    Ok(())
}

fn rotate(world: &mut World, place: usize) {
    let has_room = world.datacenters[place].view.connect().roots().len() < ROOTS_MAX;
    if !has_room || !can_use_new_key(world, place) {
        return world.stats.count("refused rotations", 1);
    }
    let now_s = world.now_s();
    let root = world.certificates.new_root(now_s);
    let signature = world
        .certificates
        .cross_sign(&world.datacenters[place].own_root(), &root);
    let pool = world.pool(place);
    // As the server does, ask the lagging datacenters, and then try again.
    if let Err(lagging) = chains::plan_rotation(world.context(place), &pool, signature.clone()) {
        servers::survey(world, place, &lagging.0);
    }
    let Ok(cross_signed) = chains::plan_rotation(world.context(place), &pool, signature) else {
        return world.stats.count("refused rotations", 1);
    };
    world.note("rotation", place, format_args!("{}", root.id));
    let datacenter = &mut world.datacenters[place];
    datacenter.change_ca(
        MeshCa {
            cross_signed,
            ..datacenter.view.mesh_ca().clone()
        },
        Some(root),
    );
    servers::follow_primary(world, place);
    world.stats.done("operator: rotation");
}

fn can_use_new_key(world: &World, place: usize) -> bool {
    if world.is_primary(place) {
        return true;
    }
    let Some(primary) = servers::reached_primary(world, place) else {
        return false;
    };
    let received = PrimaryReport {
        primary: world.datacenters[primary].name,
        secondary: world.datacenters[place].name,
        report: &RootReport::of(world.context(primary)),
    };
    chains::check_new_key(world.context(place), received).is_ok()
}

fn configure(world: &mut World, place: usize) {
    let life = random_life(&mut world.rng);
    world.note("settings", place, format_args!("a life of {life:?}"));
    let config = Some(Secret::new(life.as_secs().to_string()));
    let datacenter = &mut world.datacenters[place];
    datacenter.change_ca(
        MeshCa {
            config,
            ..datacenter.view.mesh_ca().clone()
        },
        None,
    );
    world.stats.done("operator: settings");
}

/// The promotion is planned if the primary answers. The operator forces half of the refused ones.
fn promote(world: &mut World, place: usize) -> RuleResult {
    let has_been_secondary = world.datacenters[place].view.mesh_ca().primary.is_some();
    if !has_been_secondary || world.datacenters[place].outage.is_some() {
        return Ok(());
    }
    servers::copy_settings(world, place);
    let handover = Handover {
        primary: &world.context(place).ledger().primary_settings,
        promoted: &world.datacenters[place].shared_settings(),
    };
    let is_refused = !handover.conflicts().is_empty();
    if is_refused && world.rng.chance(500) {
        world.stats.count("refused promotions", 1);
        return Ok(());
    }
    let previous = servers::reached_primary(world, place);
    let terms = world
        .datacenters
        .iter()
        .map(|datacenter| datacenter.promotion.term);
    let promotion = Promotion {
        term: terms.max().unwrap_or_default() + 1,
        primary: place,
    };
    world.datacenters[place].promotion = promotion;
    servers::inherit(world, place);
    let root = world.datacenters[place].own_root();
    world.note(
        "promotion",
        place,
        format_args!("with {}, from {previous:?}", root.id),
    );
    // This world does not model the restore of a backup from before a promotion.
    for datacenter in &mut world.datacenters {
        datacenter.backup = None;
    }
    let Some(previous) = previous else {
        world.stats.done("operator: forced promotion");
        return Ok(());
    };
    world.datacenters[previous].promotion = promotion;
    world.stats.done("operator: planned promotion");
    if is_refused {
        return Ok(());
    }
    rules::check_settings(&world.datacenters[previous], &world.datacenters[place])
}

/// A backup may bring back a root that others have dropped, which they then refuse until they have
/// copied it again. The operator restores only where that cannot happen.
fn restore(world: &mut World, place: usize) {
    let Some(backup) = world.datacenters[place].backup.clone() else {
        return;
    };
    let Some(active) = backup.trust().active().map(|root| root.id.clone()) else {
        return;
    };
    let is_harmless = if world.is_primary(place) {
        let mut trusts = world
            .datacenters
            .iter()
            .map(|datacenter| datacenter.view.trust());
        trusts.all(|trust| trust.roots.iter().any(|root| root.id == active))
    } else {
        servers::reached_primary(world, place).is_some()
    };
    if !is_harmless {
        return;
    }
    let mut rows = Vec::new();
    for row in backup.backup_rows() {
        row.put(&mut rows);
    }
    let id = world.rng.any();
    let bytes = rows.len() as u64;
    let part = BackupCommand::Part {
        id,
        offset: 0,
        bytes: rows.into(),
    };
    let finish = BackupCommand::Finish {
        id,
        bytes,
        scope: RestoreScope::All(backup.index()),
    };
    world.note("restore", place, format_args!("back to {active}"));
    world.datacenters[place].apply([part, finish].map(Command::Backup));
    servers::follow_primary(world, place);
    world.stats.done("operator: restore");
}
