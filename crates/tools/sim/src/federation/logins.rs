//! Every datacenter has an auth method of the same name, which issues global tokens while that
//! datacenter is the primary. An operator deletes these methods and creates them again.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_ordering::CollectOrdered;
use tribune_state::acl::{AclCommand, AclKind, AclRow, Details, MethodDetails};
use tribune_state::replication::{CopyScope, RowId};
use tribune_state::{Command, Outcome};

use super::datacenter::{NAMES, place_of};
use super::ledger::Cause;
use super::link::SERVER_WAIT;
use super::promises::EndedLogin;
use super::world::World;
use super::{rows, rules};
use crate::simulated::Simulated as _;
use crate::violation::{RuleResult, Violation, hold};

const METHOD: &str = "jobs";
const ACTION_INTERVAL: Duration = Duration::from_millis(800);
const DELETION_PER_MILLE: u32 = 150;
/// Over a good link, a token ends within this time, even if the primary holds writes back at first.
const END_TIME_MAX: Duration = SERVER_WAIT.saturating_add(Duration::from_secs(5));

const RULE: &str = "a deleted auth method ends its tokens";

/// Creates or deletes the method of one datacenter, or logs in with it.
pub fn operate(world: &mut World) -> RuleResult {
    if world.now() > world.scale.duration {
        return Ok(());
    }
    check_ended_logins(world)?;
    let pause = world.rng.around(ACTION_INTERVAL);
    world.after(pause, operate);
    let place = world.rng.place(NAMES.len());
    let context = world.datacenters[place].lead();
    if context.view.acl().get(AclKind::Method, METHOD).is_none() {
        return create_method(world, place);
    }
    let is_primary = context.is_primary();
    if world.rng.chance(DELETION_PER_MILLE) {
        delete_method(world, place)
    } else if is_primary {
        log_in(world, place)
    } else {
        Ok(())
    }
}

fn write(world: &mut World, place: usize, command: AclCommand) -> Result<Outcome, Violation> {
    world.commit(place, Command::Acl(command), Cause::Client, None)
}

fn create_method(world: &mut World, place: usize) -> RuleResult {
    let details = MethodDetails {
        kind: "jwt".to_owned(),
        display_name: String::new(),
        token_ttl_ns: 0,
        token_locality: "global".to_owned(),
        token_name_format: String::new(),
        config: "{}".into(),
    };
    let row = AclRow {
        name: METHOD.to_owned(),
        ..AclRow::new(METHOD, Details::Method(details))
    };
    write(world, place, AclCommand::Create(row.into()))?;
    Ok(())
}

fn log_in(world: &mut World, place: usize) -> RuleResult {
    let mut row = rows::access_row(AclKind::Token, world.ledger.next_serial(), String::new());
    if let Details::Token(token) = &mut row.details {
        METHOD.clone_into(&mut token.method);
    }
    let token = RowId::acl(AclKind::Token, &row.id);
    if let Outcome::Acl(_) = write(world, place, AclCommand::Create(row.into()))? {
        world.stats.count("logins", 1);
        world.promises.logins.note_login(place, token);
    }
    Ok(())
}

fn delete_method(world: &mut World, place: usize) -> RuleResult {
    let rows_before = present_rows(world, place);
    write(
        world,
        place,
        AclCommand::Delete(AclKind::Method, METHOD.to_owned()),
    )?;
    let rows_after = present_rows(world, place);
    if let Some(handover) = &mut world.promises.handover
        && handover.from == place
    {
        handover
            .ended_tokens
            .extend(rows_before.difference(&rows_after).cloned());
    }
    let now = world.now();
    for token in world.promises.logins.note_deletion(place, now) {
        check_absence(world, place, &token)?;
    }
    Ok(())
}

fn present_rows(world: &World, place: usize) -> BTreeSet<RowId> {
    world
        .ledger
        .present(place)
        .map(|(cell, _)| cell.row.clone())
        .collect_set()
}

fn check_ended_logins(world: &mut World) -> RuleResult {
    let mut checked = 0;
    for login in &world.promises.logins.ended {
        for place in (0..NAMES.len()).filter(|place| must_have_heard(world, *place, login)) {
            check_absence(world, place, &login.token)?;
            checked += 1;
        }
    }
    world.stats.count("ended logins compared", checked);
    Ok(())
}

/// True if a datacenter has had the time to learn of the deletion from the issuer: as the issuer's
/// primary, or as a copy that has followed the issuer since before the deletion.
fn must_have_heard(world: &World, place: usize, login: &EndedLogin) -> bool {
    let disturbed_at = world.datacenters[place]
        .disturbed_at
        .max(world.datacenters[login.issuer].disturbed_at);
    let connected_since = if follows(world, login.issuer, place) {
        rules::connected_since(world, login.issuer, place, &CopyScope::Access)
    } else if follows(world, place, login.issuer) && disturbed_at < login.at {
        rules::connected_since(world, place, login.issuer, &CopyScope::Access)
    } else {
        return false;
    };
    world.now() > connected_since.max(disturbed_at).max(login.at) + END_TIME_MAX
}

/// True if a datacenter copies its tokens from another one, which is the primary.
fn follows(world: &World, copy: usize, source: usize) -> bool {
    let stream = world.datacenters[copy]
        .view
        .copies()
        .streams()
        .get(&CopyScope::Access);
    stream.is_some_and(|stream| place_of(&stream.settings.source) == source)
        && world.datacenters[source].lead().is_primary()
}

fn check_absence(world: &World, place: usize, token: &RowId) -> RuleResult {
    let is_absent = world.datacenters[place].view.copied_row(token).is_none();
    hold(RULE, is_absent, || {
        format!("{token} works in {}", NAMES[place])
    })
}
