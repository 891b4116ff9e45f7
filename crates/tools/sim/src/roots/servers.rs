//! Carries out the decisions of `mesh-ca-rotation`, as `node/server/src/mesh` does.

use tribune_mesh_ca_rotation::datacenters::{self, Enrollment, PrimaryReport, Reports, RootReport};
use tribune_mesh_ca_rotation::promotion::{self, Handover};
use tribune_mesh_ca_rotation::{chains, change_ledger, holds, retirement};
use tribune_state::mesh_ca::{CaChange, ConnectCommand, LeafKind, LedgerChange, MeshCa, Trust};
use tribune_state::{Command, Secret};

use super::World;
use super::datacenter::LeafForm;
use crate::simulated::Simulated as _;

/// In so many of a thousand ticks, a secondary copies the roots. So it sometimes misses a change.
const COPY_CHANCE: u32 = 400;

pub fn tick(world: &mut World, place: usize) {
    if world.datacenters[place].is_down() {
        return;
    }
    hear_of_promotions(world, place);
    if world.rng.chance(COPY_CHANCE) {
        follow_primary(world, place);
    }
    upkeep(world, place);
}

pub fn hear_of_promotions(world: &mut World, place: usize) {
    for other in world.reached_from(place) {
        let theirs = world.datacenters[other].promotion;
        let own = &mut world.datacenters[place].promotion;
        *own = theirs.max(*own);
    }
}

/// The place of a secondary's primary, if that one answers and still is the primary.
pub fn reached_primary(world: &World, place: usize) -> Option<usize> {
    let primary = world.datacenters[place].promotion.primary;
    let can_follow = world.is_primary(primary) && world.reached_from(place).contains(&primary);
    can_follow.then_some(primary)
}

pub fn follow_primary(world: &mut World, place: usize) {
    let Some(primary) = reached_primary(world, place) else {
        return;
    };
    copy_settings(world, place);
    let report = RootReport::of(world.context(primary));
    let secondary = world.datacenters[place].name;
    let received = PrimaryReport {
        primary: world.datacenters[primary].name,
        secondary,
        report: &report,
    };
    let commands = datacenters::writes_to_copy(world.context(place), &world.pool(place), received);
    world.datacenters[place].apply(commands);

    let theirs = world.datacenters[primary].view.trust();
    let is_awaited = !report.lagging_except(secondary).is_empty();
    let kept = chains::reusable_chain(world.context(place), &theirs, is_awaited);
    let chain = kept.unwrap_or_else(|| {
        let issuer = world.datacenters[primary].own_root();
        let own = world.datacenters[place].own_root();
        let now_s = world.now_s();
        let signer = world.certificates.intermediate(&issuer, &own, now_s);
        world.note(
            "signed",
            place,
            format_args!("an intermediate below {}", issuer.id),
        );
        chains::chain_for_intermediate(world.context(place), signer, &theirs)
    });
    let datacenter = &mut world.datacenters[place];
    let wanted = Some(Trust {
        roots: theirs.roots,
        chain,
    });
    if wanted != datacenter.view.mesh_ca().primary {
        datacenter.change_ca(
            MeshCa {
                primary: wanted,
                ..datacenter.view.mesh_ca().clone()
            },
            None,
        );
    }
}

pub fn copy_settings(world: &mut World, place: usize) {
    let Some(primary) = reached_primary(world, place) else {
        return;
    };
    let shared = world.datacenters[primary].shared_settings();
    if world.context(place).ledger().primary_settings != shared {
        world.datacenters[place].apply([change_ledger(LedgerChange::PutPrimarySettings(shared))]);
    }
}

fn upkeep(world: &mut World, place: usize) {
    let pool = world.pool(place);
    let mut countdown = std::mem::take(&mut world.datacenters[place].countdown);
    // No datacenter is ever removed here, so the enrollment has nothing to remember.
    let mut commands = Enrollment::default().step(world.context(place), &pool);
    commands.extend(countdown.step(world.context(place), world.now()));
    world.datacenters[place].countdown = countdown;
    world.datacenters[place].apply(commands);

    let asked = retirement::datacenters_to_ask(world.context(place), &pool);
    let reports = survey(world, place, &asked);
    for command in retirement::decide(world.context(place), &pool, &reports).commands {
        world.note("retired", place, format_args!("{command:?}"));
        world.stats.count("retired roots", 1);
        world.datacenters[place].apply([command]);
    }
}

pub fn survey(world: &mut World, place: usize, names: &[String]) -> Reports {
    let mut reports = Reports::new();
    for other in world.reached_from(place) {
        let name = world.datacenters[other].name.to_owned();
        if names.contains(&name) {
            reports.insert(name, RootReport::of(world.context(other)));
        }
    }
    let commands = datacenters::writes_to_confirm(world.context(place), &reports);
    world.datacenters[place].apply(commands);
    reports
}

/// Makes the CA of a promoted datacenter that of the mesh.
pub fn inherit(world: &mut World, place: usize) {
    let datacenter = &world.datacenters[place];
    let Some(held) = datacenter.view.mesh_ca().primary.clone() else {
        return;
    };
    let mut ca = MeshCa {
        primary: None,
        ..datacenter.view.mesh_ca().clone()
    };
    let primary = &datacenter.view.connect().ledger().primary_settings;
    let promoted = &datacenter.shared_settings();
    for (_, value) in (Handover { primary, promoted }).inherited() {
        ca.config = Some(Secret::new(value.json.clone()));
    }
    let own = datacenter.own_root();
    let checked_at = datacenter.view.connect().index;
    let now_s = world.now_s();
    let mut root = None;
    if let Some(successor) = promotion::successor(world.context(place)) {
        ca.cross_signed = successor.cross_signed;
        root = Some(match successor.name {
            Some(name) => world.certificates.root(name, &own.signing_key, now_s),
            None => world.certificates.new_root(now_s),
        });
    }
    let change = Box::new(CaChange {
        checked_at,
        ca,
        root,
    });
    world.datacenters[place].apply([Command::Connect(ConnectCommand::Inherit(
        change, held.roots,
    ))]);
}

/// Signs one certificate for a service, and one for a client agent.
pub fn sign(world: &mut World, place: usize) {
    if world.datacenters[place].is_down() {
        return;
    }
    for kind in [LeafKind::Service, LeafKind::Agent] {
        let command = holds::before_signing(world.context(place), kind);
        world.datacenters[place].apply(command);
    }
    let now = world.now();
    let datacenter = &mut world.datacenters[place];
    let own = datacenter.own_root();
    let chain = datacenter.view.trust().chain;
    let signer = match datacenter.view.mesh_ca().primary {
        Some(_) => chain[0].clone(),
        None => own.root_cert.clone(),
    };
    let service_end = now + datacenter.service_life();
    let last_end = datacenter
        .service_leaves
        .entry(LeafForm { signer, chain })
        .or_default();
    *last_end = service_end.max(*last_end);
    let last_end = datacenter.agent_leaves.entry(own.id.clone()).or_default();
    *last_end = (now + datacenter.life_in_files).max(*last_end);
}
