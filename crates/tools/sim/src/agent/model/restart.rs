//! The states that a restart may restore: that of any time since the last successful save. An
//! interrupted save may contain a part of the next change.

use std::time::Duration;

use tribune_agent_core::Downtime;
use tribune_sorted::SortedMap;
use tribune_state::catalog::{CheckRow, CheckStatus, ServiceRow};

use super::{Check, Item, Model, Moment, Persisted, Service};
use crate::agent::desired::Kind;

/// The services and checks that the agent publishes after a restart.
pub struct PublishedRows<'a> {
    pub services: &'a SortedMap<String, std::sync::Arc<ServiceRow>>,
    pub checks: &'a SortedMap<String, std::sync::Arc<CheckRow>>,
}

/// What has happened between two processes.
#[derive(Clone, Copy, Debug)]
pub struct Restart {
    pub downtime: Downtime,
    /// True if the clocks of the previous process had diverged.
    pub clocks_diverged: bool,
}

/// An earlier state of an item.
#[derive(Clone, Debug, Default)]
struct PastItem {
    service: Option<Service>,
    check: Option<Box<Check>>,
}

impl PastItem {
    /// True if the agent restored this state. It does not restore declared items.
    fn is(&self, item: &Item, shown: &PublishedRows<'_>) -> bool {
        match item {
            Item::Service(id) => {
                let service = self.service.as_ref().filter(|service| !service.declared);
                match (service, shown.services.get(id)) {
                    (None, None) => true,
                    (Some(service), Some(row)) => shows_service(service, row),
                    _ => false,
                }
            }
            Item::Check(id) => {
                let check = self.check.as_ref().filter(|check| !check.declared);
                match (check, shown.checks.get(id)) {
                    (None, None) => true,
                    (Some(check), Some(row)) => shows_check(check, row),
                    _ => false,
                }
            }
        }
    }
}

/// True if a row matches this registration.
pub fn shows_service(service: &Service, row: &ServiceRow) -> bool {
    let version = row.meta.as_ref().and_then(|meta| meta.get("v"));
    version == Some(service.desired.version.to_string().as_str())
        && row.service.as_str() == service.desired.name
        && row.port == i64::from(service.desired.port)
        && row.tags.as_deref() == Some(service.desired.tags.as_slice())
}

/// True if a row matches this registration, regardless of its status.
pub fn shows_check(check: &Check, row: &CheckRow) -> bool {
    row.service_id.as_str() == check.desired.service
        && row.kind == check.desired.kind.name()
        && (check.desired.kind == Kind::Maintenance || row.notes == check.desired.notes())
}

/// Updates the model with the restored state.
///
/// # Errors
/// If the state is not one of any time since the last successful save.
pub fn restarted(
    model: &mut Model,
    shown: &PublishedRows<'_>,
    now: Moment,
    Restart {
        downtime,
        clocks_diverged,
    }: Restart,
) -> Result<(), String> {
    let came_back = came_back(model, shown)?;
    for (item, mut was) in came_back {
        if let Some(check) = &mut was.check {
            check.states.extend(states_of_equals(model, check));
        }
        match item {
            Item::Service(id) => match was.service {
                Some(service) => drop(model.services.insert(id, service)),
                None => drop(model.services.remove(&id)),
            },
            Item::Check(id) => match was.check {
                Some(check) => drop(model.checks.insert(id, *check)),
                None => drop(model.checks.remove(&id)),
            },
        }
    }
    model.undo.clear();
    model.touched.clear();
    model.seq += 1;
    model.saved = model.seq;
    model.services.retain(|_, service| !service.declared);
    if clocks_diverged {
        let remembered = model.remembered.values_mut().flatten();
        remembered.for_each(|kept| kept.until_ms = None);
    }
    let declared = model.checks.iter().filter(|(_, check)| check.declared);
    let declared: Vec<String> = declared.map(|(id, _)| id.clone()).collect();
    for id in declared {
        if let Some(mut check) = model.checks.remove(&id) {
            if clocks_diverged {
                check
                    .states
                    .iter_mut()
                    .for_each(|kept| kept.until_ms = None);
            }
            model.remembered.entry(id).or_default().extend(check.states);
        }
    }
    if downtime == Downtime::Reboot {
        model.remembered.clear();
    }
    let seq = model.seq;
    for check in model.checks.values_mut() {
        let service = model.services.get(&check.desired.service);
        if let (Kind::ServiceAddress(probe), Some(service)) = (&mut check.desired.kind, service) {
            probe.port = service.desired.port;
        }
        if clocks_diverged {
            // The wall clock has changed, so the time of expiry on the disk is unknown.
            check
                .states
                .iter_mut()
                .for_each(|kept| kept.until_ms = None);
        }
        reset_old_results(check, downtime, seq);
        model.incarnations += 1;
        check.begin(model.incarnations, seq, now);
        check.candidates = check.states.iter().cloned().collect();
        restore_last_report(check, now);
    }
    Ok(())
}

/// A long stop makes a check critical unless it has a TTL, and a reboot makes every check critical.
fn reset_old_results(check: &mut Check, downtime: Downtime, seq: u64) {
    let has_ttl = matches!(check.desired.kind, Kind::Ttl(_));
    match downtime {
        Downtime::Brief => return,
        // An alias gets its status again at once, so the next save may repeat an earlier state.
        _ if matches!(check.desired.kind, Kind::Alias(_)) => {}
        Downtime::Long => check.states.retain(|state| has_ttl || state.is_of_ttl),
        Downtime::Reboot => check.states.clear(),
    }
    let status = CheckStatus::Critical;
    check.states.push_front(Persisted {
        seq,
        status,
        until_ms: None,
        is_of_ttl: false,
    });
}

/// The states of equal registrations since the last save. If a client removed a check and then
/// repeated it, the restored row does not tell which of the two it is.
fn states_of_equals(model: &Model, check: &Check) -> Vec<Persisted> {
    let earlier = model.undo.iter().filter_map(|undo| undo.check.as_deref());
    let equals = earlier.filter(|earlier| {
        earlier.incarnation != check.incarnation
            && (&earlier.desired.id, earlier.desired.version)
                == (&check.desired.id, check.desired.version)
    });
    equals
        .flat_map(|equal| equal.states.iter().cloned())
        .collect()
}

/// Finds the restored state of each item that was changed since the last save.
fn came_back(
    model: &Model,
    shown: &PublishedRows<'_>,
) -> Result<SortedMap<Item, PastItem>, String> {
    let mut then: SortedMap<Item, PastItem> = SortedMap::new();
    for undo in &model.undo {
        then.entry(undo.item.clone())
            .or_insert_with(|| as_now(model, &undo.item));
    }
    others_are_there(model, &then, shown)?;
    let mut after = then.clone();
    let mut undo = model.undo.iter().rev().peekable();
    loop {
        let pick = |item: &Item| {
            let one = then.get(item)?;
            let other = after.get(item)?;
            [one, other]
                .into_iter()
                .find(|was| was.is(item, shown))
                .cloned()
        };
        let picked: Option<SortedMap<Item, PastItem>> = then
            .keys()
            .map(|item| Some((item.clone(), pick(item)?)))
            .collect();
        if let Some(picked) = picked {
            return Ok(picked);
        }
        let Some(seq) = undo.peek().map(|undo| undo.seq) else {
            break;
        };
        after = then.clone();
        while let Some(one) = undo.next_if(|undo| undo.seq == seq) {
            let was = PastItem {
                service: one.service.clone(),
                check: one.check.clone(),
            };
            then.insert(one.item.clone(), was);
        }
    }
    let items: Vec<&Item> = then.keys().collect();
    Err(format!(
        "since the last save, {items:?} were never as restored"
    ))
}

fn as_now(model: &Model, item: &Item) -> PastItem {
    match item {
        Item::Service(id) => PastItem {
            service: model.services.get(id).cloned(),
            check: None,
        },
        Item::Check(id) => PastItem {
            service: None,
            check: model.checks.get(id).cloned().map(Box::new),
        },
    }
}

/// Checks that items without a change since the last save are restored as they were.
fn others_are_there(
    model: &Model,
    changed: &SortedMap<Item, PastItem>,
    shown: &PublishedRows<'_>,
) -> Result<(), String> {
    let services = model.services.keys().chain(shown.services.keys());
    let checks = model.checks.keys().chain(shown.checks.keys());
    let items = services
        .cloned()
        .map(Item::Service)
        .chain(checks.cloned().map(Item::Check));
    for item in items.filter(|item| !changed.contains_key(item)) {
        let was = as_now(model, &item);
        if !was.is(&item, shown) {
            return Err(format!("{item:?} is not restored as {was:?}"));
        }
    }
    Ok(())
}

/// Checks the first published status of a check after a restart; false if it cannot be restored.
/// `again` is set if the check may have changed to this status after the restart, as the change
/// with that number.
pub fn came_back_as(
    check: &mut Check,
    status: &CheckStatus,
    output: &str,
    again: Option<u64>,
    now: Moment,
) -> bool {
    if !check.candidates.iter().any(|kept| kept.status == *status) {
        return false;
    }
    // It is unknown which of these states the disk contains. Use the shortest remaining time.
    let candidates = std::mem::take(&mut check.candidates);
    if let Some(seq) = again {
        check.states = candidates.into();
        check.states.push_back(Persisted {
            seq,
            status: status.clone(),
            until_ms: None,
            is_of_ttl: true,
        });
    } else {
        let one_of = candidates.into_iter().filter(|kept| kept.status == *status);
        let shortest = one_of.reduce(|one, other| {
            let until_ms = one
                .until_ms
                .zip(other.until_ms)
                .map(|(one, other)| one.min(other));
            Persisted {
                until_ms,
                is_of_ttl: one.is_of_ttl || other.is_of_ttl,
                ..one
            }
        });
        check.states = shortest.into_iter().collect();
    }
    check.set(status.clone(), output);
    check.removal = None;
    check.arm_if_critical(now);
    true
}

/// After a restart, a part of the TTL may have passed, according to the wall clock.
pub fn restore_last_report(check: &mut Check, now: Moment) {
    let Kind::Ttl(ttl) = check.desired.kind else {
        return;
    };
    let untils: Option<Vec<u64>> = check.candidates.iter().map(|kept| kept.until_ms).collect();
    let earliest = untils.and_then(|untils| untils.into_iter().min());
    let left = earliest.map_or(Duration::ZERO, |until| {
        let clock = Duration::from_millis(until.saturating_sub(now.wall_ms_at_zero));
        clock.saturating_sub(now.mark.clock)
    });
    if let Some(last_report) = &mut check.last_report {
        last_report.head_start = ttl.saturating_sub(left.saturating_sub(ROUNDING));
    }
}

/// Wall times have a precision of one millisecond.
const ROUNDING: Duration = Duration::from_millis(2);
