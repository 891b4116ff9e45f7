//! The rules that compare datacenters. Those about a single entry are in the ledger.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_agent_core::server_failover::DIAL_LONGEST;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::acl::AclKind;
use tribune_state::replication::{Claim, CopyScope, RowFamily, RowId};

use super::datacenter::{NAMES, place_of};
use super::ledger::Cause;
use super::network::RECOVERY_TIME;
use super::promises::Handover;
use super::rows::{self, COPIED, Cell};
use super::serving;
use super::world::World;
use crate::simulated::Simulated as _;
use crate::violation::{RuleResult, hold};

const AUDIT_INTERVAL: Duration = Duration::from_millis(700);
/// Over a good link, a change arrives within this time, even if the copy has just paused.
const COPY_TIME_MAX: Duration = Duration::from_secs(3);

const ONE_OWNER: &str = "a planned promotion never has two owners";
const REVOCATION: &str = "a revocation holds wherever the link is up";

pub fn note_handover(world: &mut World, from: usize, claim: &Claim) {
    if world.datacenters[from].lead().claim() == Some(claim)
        && let Some(claim) = world.promises.planned.take_if(|planned| planned == claim)
    {
        let at = world.now();
        let writes = owned_writes(world, from);
        let ended_tokens = BTreeSet::new();
        world.promises.handover = Some(Handover {
            from,
            claim,
            at,
            writes,
            ended_tokens,
            has_rival: false,
        });
    }
}

/// Notes if the promoted datacenter is about to take the rows of a second primary, instead of those
/// that were handed over.
fn note_rival(world: &mut World, place: usize) {
    let Some(handover) = &mut world.promises.handover else {
        return;
    };
    let context = world.datacenters[place].lead();
    if handover.claim.primary == NAMES[place] && context.claim() == Some(&handover.claim) {
        let source = place_of(context.primary());
        let is_third = source != place && source != handover.from;
        handover.has_rival |= is_third && world.datacenters[source].lead().is_primary();
    }
}

/// A datacenter's ownership or streams have changed.
pub fn check_handover(world: &mut World, place: usize) -> RuleResult {
    note_rival(world, place);
    let context = world.datacenters[place].lead();
    let has_taken_over = |claim: &Claim| context.is_primary() && context.claim() == Some(claim);
    let is_early = world.promises.planned.as_ref().is_some_and(has_taken_over);
    let handover = world
        .promises
        .handover
        .take_if(|it| has_taken_over(&it.claim));
    hold(ONE_OWNER, !is_early, || {
        format!("{} is the primary before the handover", NAMES[place])
    })?;
    let Some(Handover {
        from,
        claim,
        at,
        mut writes,
        ended_tokens,
        has_rival,
    }) = handover
    else {
        return Ok(());
    };
    let old = world.datacenters[from].lead();
    if old.claim() != Some(&claim) {
        return Ok(());
    }
    hold(ONE_OWNER, !old.is_primary(), || {
        format!("{} and {}", NAMES[from], NAMES[place])
    })?;
    let scopes = [CopyScope::Access, CopyScope::Entries];
    let is_connected = |scope: &CopyScope| connected_since(world, place, from, scope) < at;
    // A rival has replaced the old primary, whose last writes then become conflicts. The ledger
    // still checks that none of them vanishes without a report.
    if has_rival || !scopes.iter().all(is_connected) {
        return Ok(());
    }
    world.stats.count("planned promotions checked", 1);
    let mut taken = owned_writes(world, place);
    // The deletion of these tokens may or may not have reached the new primary yet.
    writes.retain(|cell, _| !ended_tokens.contains(&cell.row));
    taken.retain(|cell, _| !ended_tokens.contains(&cell.row));
    hold(
        "a planned promotion loses no write",
        taken == writes,
        || format!("{} has {taken:?} for {writes:?}", NAMES[place]),
    )
}

fn owned_writes(world: &World, place: usize) -> SortedMap<Cell, u64> {
    let owned = world
        .ledger
        .present(place)
        .filter(|(it, _)| it.row.family() != RowFamily::Keys);
    owned.map(|(cell, serial)| (cell.clone(), serial)).collect()
}

/// Since when the link is good, and the source accepts the copy's token.
pub fn connected_since(world: &World, copy: usize, source: usize, scope: &CopyScope) -> Duration {
    let denied_at = world.promises.denied_at.get(&(copy, scope.clone()));
    let denied_at = denied_at.map_or(Duration::ZERO, |at| *at + AUDIT_INTERVAL);
    denied_at.max(world.network.link(copy, source).good_since() + RECOVERY_TIME)
}

pub fn audit(world: &mut World) -> RuleResult {
    world.after(AUDIT_INTERVAL, audit);
    let now = world.now();
    for copy in 0..NAMES.len() {
        serving::wake(world, copy, &[])?;
        check_replication_token(world, copy)?;
        for (scope, source) in world.datacenters[copy].lead().sources() {
            let source = place_of(&source);
            let own = &world.datacenters[copy];
            let accepts = |server| {
                let token = own.context(server, now, 0).token();
                !token.is_anonymous() && world.datacenters[source].permissions(&token).is_ok()
            };
            if !(0..own.servers.len()).all(accepts) {
                world.promises.denied_at.insert((copy, scope.clone()), now);
            }
            let disturbed_at = own.disturbed_at.max(world.datacenters[source].disturbed_at);
            // A server that has started asks the others first, and one of them may be silent.
            let is_reconciled = own.view.copies().streams().contains_key(&scope);
            let ready_at = disturbed_at
                + if is_reconciled {
                    Duration::ZERO
                } else {
                    DIAL_LONGEST
                };
            let calm_since = connected_since(world, copy, source, &scope).max(ready_at);
            // No value of `primary_datacenter` may have a majority. The status then says so.
            let settings = SortedSet::from_iter(own.servers.iter().map(|it| &it.settings.primary));
            let is_calm =
                now > calm_since + COPY_TIME_MAX && (is_reconciled || settings.len() == 1);
            let pair = Pair {
                copy,
                source,
                scope: &scope,
                is_calm,
            };
            check_revocations(world, pair)?;
            check_status(world, pair)?;
        }
        world.look(copy);
    }
    Ok(())
}

/// A copy and its source.
#[derive(Clone, Copy)]
struct Pair<'a> {
    copy: usize,
    source: usize,
    scope: &'a CopyScope,
    /// True if nothing has hindered the copying lately.
    is_calm: bool,
}

fn check_revocations(
    world: &mut World,
    Pair {
        copy,
        source,
        scope,
        is_calm,
    }: Pair<'_>,
) -> RuleResult {
    if !is_calm || !world.datacenters[source].lead().is_primary() {
        return Ok(());
    }
    let now = world.now();
    let mut checked = 0;
    for (cell, serial) in world
        .ledger
        .present(copy)
        .filter(|(cell, _)| scope.has(&cell.row))
    {
        let Some(theirs) = world.ledger.held[source].get(cell) else {
            continue;
        };
        if theirs.cause != Cause::Client || now < theirs.changed_at + COPY_TIME_MAX {
            continue;
        }
        let holds = match (theirs.is_present, cell.caller.is_some()) {
            // A former primary may have had the deny, and have replaced it. An operator may also
            // have settled a conflict in the copy against the deny.
            (true, true) => {
                !rows::denies(theirs.serial)
                    || rows::denies(serial)
                    || world.ledger.has_replaced(theirs.serial, serial)
                    || world.ledger.has_settled(copy, theirs.serial, serial)
            }
            (false, true) => serial != theirs.serial || rows::denies(serial),
            (is_present, false) => is_present || !cell.is_token(),
        };
        checked += u64::from(cell.gives_access());
        hold(REVOCATION, holds, || {
            format!(
                "{cell} is {serial} in {}, and {theirs:?} in {}",
                NAMES[copy], NAMES[source]
            )
        })?;
    }
    world.stats.count("permissions compared", checked);
    Ok(())
}

/// The source cannot send this revocation, since it refuses the token that would read it.
fn check_replication_token(world: &World, copy: usize) -> RuleResult {
    let Some((source, id, at)) = &world.promises.revoked_tokens[copy] else {
        return Ok(());
    };
    let own = &world.datacenters[copy];
    let theirs = &world.datacenters[*source];
    if place_of(own.lead().primary()) != *source || !theirs.lead().is_primary() {
        return Ok(());
    }
    let calm_since = (world.network.link(copy, *source).good_since() + RECOVERY_TIME).max(*at);
    let calm_since = calm_since.max(own.disturbed_at).max(theirs.disturbed_at);
    let [is_kept, is_back] = [own, theirs].map(|it| {
        it.view
            .copied_row(&RowId::acl(AclKind::Token, id))
            .is_some()
    });
    hold(
        REVOCATION,
        !is_kept || is_back || world.now() < calm_since + COPY_TIME_MAX,
        || {
            format!(
                "{} keeps its replication token {id}, which was deleted at {at:?}",
                NAMES[copy]
            )
        },
    )
}

fn check_status(
    world: &mut World,
    Pair {
        copy,
        source,
        scope,
        is_calm,
    }: Pair<'_>,
) -> RuleResult {
    let now = world.now();
    let own = &world.datacenters[copy];
    let followers = own
        .servers
        .iter()
        .filter_map(|server| server.followers.get(scope));
    let good = followers.filter(|running| {
        let status = running.follower.status();
        status.error.is_none() && status.behind_since.is_none() && status.source == NAMES[source]
    });
    let as_of = good.map(|running| running.current_as_of).max();
    // Its servers have not seen the last entry yet.
    let Some(as_of) = as_of.filter(|_| !own.is_looking) else {
        return Ok(());
    };
    let as_of = if is_calm {
        as_of.max(now - COPY_TIME_MAX)
    } else {
        as_of
    };
    let is_named = own.view.copies().conflicts(scope).next().is_some();
    if is_named || world.datacenters[source].disturbed_at >= as_of {
        return Ok(());
    }
    let ledger = &world.ledger;
    let lacks_tokens = own.lead().lacks_tokens();
    let cells = ledger
        .present(copy)
        .chain(ledger.present(source))
        .map(|(cell, _)| cell);
    for cell in cells.filter(|cell| scope.has(&cell.row)) {
        let [held, wanted] = [copy, source].map(|place| ledger.serial(place, cell));
        let is_newer = ledger.held[source]
            .get(cell)
            .is_some_and(|it| it.changed_at >= as_of);
        let is_unused = lacks_tokens && cell.is_token() && held.is_none();
        hold(
            "a status of ok means equal",
            held == wanted || is_newer || is_unused,
            || {
                format!(
                    "{cell} is {held:?} in {}, and {wanted:?} in {}",
                    NAMES[copy], NAMES[source]
                )
            },
        )?;
    }
    world.stats.count("good statuses compared", 1);
    Ok(())
}

/// What still keeps the datacenters from being one federation with equal rows.
pub fn disagreement(world: &World) -> Option<String> {
    let contexts = world.datacenters.each_ref().map(|own| own.lead());
    let primaries = SortedSet::from_iter(contexts.map(|context| context.primary()));
    if primaries.len() > 1 {
        return Some(format!(
            "they follow {:?}",
            contexts.map(|context| context.primary())
        ));
    }
    let primary = contexts[place_of(contexts[0].primary())];
    for (own, context) in world.datacenters.iter().zip(contexts) {
        let keys = CopyScope::Keys(COPIED.into());
        for (scope, owner) in [
            (CopyScope::Access, primary),
            (CopyScope::Entries, primary),
            (keys, contexts[0]),
        ] {
            let ids = [context, owner].map(|it| it.view.copied_rows(&scope).map(|it| it.row.id()));
            let differs = |id: &RowId| match [context, owner].map(|it| it.view.copied_row(id)) {
                [Some(held), Some(wanted)] => !held.row.has_content_of(&wanted.row),
                [None, _] => {
                    !context.lacks_tokens() || !matches!(id, RowId::Acl(AclKind::Token, _))
                }
                _ => true,
            };
            let named = context
                .view
                .copies()
                .conflicts(&scope)
                .map(|(id, _)| id.clone());
            if let Some(id) = ids
                .into_iter()
                .flatten()
                .filter(differs)
                .chain(named)
                .next()
            {
                return Some(format!(
                    "{id} differs in {} and {}",
                    context.name(),
                    owner.name()
                ));
            }
        }
        let followers = own.servers.iter().flat_map(|server| &server.followers);
        let mut statuses = followers.map(|(scope, running)| (scope, running.follower.status()));
        if let Some(behind) = statuses.find(|(_, status)| status.behind_since.is_some()) {
            return Some(format!("{} is behind: {behind:?}", context.name()));
        }
    }
    None
}
