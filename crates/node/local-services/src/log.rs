//! The log lines about the agent's own services and checks: one for each change that an operator
//! caused or should look at, and at level `debug` one for each step of a check or of anti-entropy.

use tracing::{debug, field, info, warn};
use tribune_agent_core::{
    CatalogItem, CatalogProgress, Change, ChangedField, Downtime, Input, Note, changed_fields,
};
use tribune_sorted::SortedMap;
use tribune_state::catalog::CheckStatus;
use tribune_state::ids::{CheckId, ServiceId};

use super::LocalRows;

/// The kind of the checks of maintenance mode.
const KIND_MAINTENANCE: &str = "maintenance";

/// The maximum number of log lines with the same message for one batch of changes. A start or a
/// reload may register thousands of services, and then a single line gives their count instead.
const LINES_MAX: usize = 20;
/// The most services and checks that one log line names.
const LISTED_ITEMS_MAX: usize = 10;

/// After a reboot or a long stop, the agent discards the saved results of its health checks, so
/// even checks that were passing may start out as critical. This logs the reason at startup, so
/// that the operator is not surprised.
pub(super) fn downtime(downtime: Downtime) {
    let reason = match downtime {
        Downtime::Brief => return,
        Downtime::Long => "the agent was stopped for more than a minute",
        Downtime::Reboot => "the machine has rebooted",
    };
    info!(
        reason,
        "saved check results are too old to use: the checks start again"
    );
}

/// Logs a batch of changes to this agent's services and checks. `published` holds the services and
/// checks as they were before these changes.
pub(super) fn changes(published: &LocalRows, changes: &[Change]) {
    if !tracing::enabled!(tracing::Level::INFO) {
        return;
    }
    // `changes` may contain a service or check more than once, so keep only its last change.
    let last_changes: SortedMap<_, _> = changes
        .iter()
        .map(|change| (subject(change), change))
        .collect();
    let lines: Vec<_> = last_changes
        .into_values()
        .filter_map(|change| line(published, change))
        .collect();
    let mut counts_by_text = SortedMap::new();
    for line in &lines {
        *counts_by_text.entry(line.text).or_insert(0) += 1;
    }

    for line in lines {
        let count = counts_by_text.get(line.text);
        if count.is_some_and(|count| *count <= LINES_MAX) {
            line.log();
        }
    }
    for (text, count) in counts_by_text {
        if count > LINES_MAX {
            info!(count, "{text}");
        }
    }
}

/// The service or check that a change is about, by its id. Services sort before checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject<'a> {
    Service(&'a str),
    Check(&'a str),
}

fn subject(change: &Change) -> Subject<'_> {
    match change {
        Change::Service(id, _) => Subject::Service(id.as_str()),
        Change::Check(id, _) => Subject::Check(id.as_str()),
    }
}

/// A log message with its fields.
#[derive(Default)]
struct Line<'a> {
    text: &'static str,
    service: Option<&'a str>,
    check: Option<&'a str>,
    /// The name of the service if the log line reports a new registration, and `None` in all other
    /// lines.
    name: Option<&'a str>,
    /// The operator's reason for enabling maintenance mode.
    reason: Option<&'a str>,
    /// The fields that differ from the service's previous registration.
    changed: Option<String>,
}

impl Line<'_> {
    fn log(self) {
        let Line {
            text,
            service,
            check,
            name,
            reason,
            changed,
        } = self;
        info!(service, check, name, reason, changed, "{text}");
    }
}

/// Builds the log line for a change to a service or check. Returns `None` if there is nothing to
/// log, for example because only the status or the output of a check has changed.
fn line<'a>(published: &'a LocalRows, change: &'a Change) -> Option<Line<'a>> {
    let mut line = Line::default();
    match change {
        Change::Service(id, new) => {
            line.service = Some(id.as_str());
            line.text = match (published.services.get(id.as_str()), new) {
                (None, Some(new)) => {
                    line.name = Some(new.service.as_str());
                    "service registered"
                }
                (Some(old), Some(new)) if old != new => {
                    let fields = changed_fields(&**old, &**new);
                    let fields: Vec<_> = fields.iter().map(ChangedField::to_text).collect();
                    line.changed = Some(fields.join("; "));
                    "service registration changed"
                }
                (Some(_), None) => "service deregistered",
                _ => return None,
            };
        }
        Change::Check(id, new) => {
            let old = published.checks.get(id.as_str());
            let row = new.as_ref().or(old)?;
            if !row.service_id.is_empty() {
                line.service = Some(row.service_id.as_str());
            }
            let is_maintenance = row.kind == KIND_MAINTENANCE;
            if !is_maintenance {
                line.check = Some(id.as_str());
            }
            line.text = match (old, new) {
                (None, Some(_)) if is_maintenance => {
                    line.reason = Some(&row.notes);
                    "maintenance mode enabled"
                }
                (Some(_), None) if is_maintenance => "maintenance mode disabled",
                (None, Some(_)) => "check registered",
                (Some(_), None) => "check deregistered",
                _ => return None,
            };
        }
    }
    Some(line)
}

/// Logs an event that the agent reports about its services and checks.
pub(super) fn note(note: Note) {
    match note {
        Note::CheckChanged {
            check,
            service,
            status,
            reason,
        } => {
            let service = if service.is_empty() {
                None
            } else {
                Some(field::display(&service))
            };
            let status_text = status.as_str();
            match status {
                CheckStatus::Passing => info!(service, %check, "check is now passing"),
                _ if reason.is_empty() => warn!(service, %check, "check is now {status_text}"),
                _ => warn!(service, %check, "check is now {status_text}: {reason}"),
            }
        }
        Note::Held { check, points } => {
            warn!(%check, points, "check changes too often: it keeps its worse status for now");
        }
        Note::Released { check } => info!(%check, "check is stable again: its real status applies"),
        Note::CheckReplaced { check, from, by } => warn_replaced(&check, &from, &by),
        Note::CheckRedefined { check, changed } => {
            info!(%check, changed = changed.join(", "), "check registration changed");
        }
        Note::IntervalRaised {
            check,
            configured,
            every,
        } => {
            warn!(%check, ?configured, used = ?every, "the interval of a check is too short");
        }
        Note::OutputLimitLowered {
            check,
            configured_bytes,
            used_bytes,
        } => {
            warn!(
                %check,
                configured_bytes,
                used_bytes,
                "the OutputMaxSize of a check is above check_output_max_size, so the lower limit \
                 applies"
            );
        }
        Note::RemovalDelayed {
            check,
            configured,
            used,
        } => {
            warn!(%check, ?configured, ?used, "DeregisterCriticalServiceAfter is too short");
        }
        Note::NotExposed { check } => {
            warn!(
                %check,
                "check does not go through its proxy: no port is free from ports.expose_min_port \
                 to ports.expose_max_port"
            );
        }
        Note::Torn { bytes } => {
            warn!(
                bytes,
                "the file of registered services and checks ends in a broken line: the last \
                 registration or deregistration before the agent stopped may be lost"
            );
        }
        Note::NotRestored { check, why } => {
            warn!(%check, "cannot restore a check, register it again: {why}");
        }
        Note::ServiceRemoved {
            service,
            name,
            check,
        } => {
            warn!(
                %service, %name, %check,
                "service is deregistered: its check was critical for longer than \
                 deregister_critical_service_after"
            );
        }
        Note::NotOurs { id } => {
            info!(%id, "removing a service or check from the catalog: this agent does not have it");
        }
        Note::NameTaken { address } => {
            warn!(
                %address,
                "another agent has the same node name, so this one's services are not in the \
                 catalog: change node_name"
            );
        }
        Note::Denied(what) => warn!(
            what,
            "the catalog keeps an old state of this service or check, even if the check fails, \
             because its token is refused: register again with a valid token, or check acl.tokens"
        ),
        Note::SyncFailed { waiting } => {
            debug!(
                waiting,
                "services and checks that the catalog does not have yet"
            );
        }
    }
}

/// Logs how a check, a catalog request or a save has ended.
pub(super) fn task_result(input: &Input) {
    match input {
        Input::Probed(result) => debug!(
            check = %result.check,
            found = result.status.as_str(),
            took = ?result.took,
            "a check has run"
        ),
        Input::Proposed(result) => debug!(?result, "a write to the catalog has ended"),
        Input::Catalog(rows) => debug!(
            has_node = rows.node.is_some(),
            services = rows.services.len(),
            checks = rows.checks.len(),
            "read this node from the catalog"
        ),
        Input::CatalogUnavailable => debug!("cannot read this node from the catalog"),
        Input::Persisted(Ok(())) => debug!("saved the registered services and checks"),
        _ => {}
    }
}

/// Logs the status of a check after a run. Thresholds and flap damping can make it differ from what
/// the run has found.
pub(super) fn check_decision(published: &LocalRows, check: &CheckId) {
    debug!(
        %check,
        status = published.checks.get(check.as_str()).map(|row| row.status.as_str()),
        "decided the status of a check"
    );
}

/// Logs what a comparison with the catalog has decided.
pub(super) fn comparison(progress: CatalogProgress<'_>) {
    match progress.name_conflict() {
        Some(conflict) => debug!(
            address = conflict.address,
            "writing nothing to the catalog: another agent has this node's name"
        ),
        None => debug!(
            differing = list_of(progress.items_under_way().chain(progress.queued_items())),
            "compared the registrations with the catalog"
        ),
    }
}

/// Logs the start of a write to the catalog.
pub(super) fn write(progress: CatalogProgress<'_>) {
    debug!(
        items = list_of(progress.items_under_way()),
        token = ?progress.token_under_way(),
        "writing to the catalog"
    );
}

/// Names the first few of `items`, and counts the rest.
fn list_of<'a>(mut items: impl Iterator<Item = &'a CatalogItem>) -> String {
    let first = items.by_ref().take(LISTED_ITEMS_MAX);
    let names: Vec<String> = first.map(ToString::to_string).collect();
    match items.count() {
        0 if names.is_empty() => "none".to_owned(),
        0 => names.join(", "),
        rest => format!("{} and {rest} more", names.join(", ")),
    }
}

fn warn_replaced(check: &impl std::fmt::Display, from: &ServiceId, by: &ServiceId) {
    warn!(
        %check, %from, %by,
        "a check ID was registered again: the check of `from` no longer runs, use another ID for \
         the check of `by`"
    );
}
