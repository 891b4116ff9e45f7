//! `kv push -wait -all-datacenters`: waits until other datacenters have copied a push, and their
//! nodes have applied it. Purging the history also waits for those copies.
//!
//! A *push* is a write of many keys at once. `home` sends requests to the datacenter that the keys
//! are written to, and `remote` to one that replicates them.
//!
//! Invariant: an unreachable datacenter counts as one that lacks the keys.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use tribune_api::kv::KvPair;
use tribune_api::operator::copies::Unreached;
use tribune_api::operator::datacenter::{DatacenterStatus, Replication};
use tribune_api::push::{Applied, NodeProgress, NodeState, Written};
use tribune_cli_base::http::DATACENTERS_ROUTE;
use tribune_cli_base::{Console, Failure, Parsed, decode};
use tribune_client::raw;
use tribune_sorted::SortedMap;

use super::applied::{self, poll_until_settled, report_wait};
use super::requests::{Requests, failure, unexpected_answer};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Checks `kv push -all-datacenters` before it writes any keys. Fails if the keys below `prefix`
/// would not be replicated: either this datacenter itself replicates them from elsewhere, or no
/// other datacenter is configured to replicate them.
pub(super) fn check(flags: &Parsed, home: &Requests, prefix: &str) -> Result<(), Failure> {
    let (home_status, others) = list_datacenters(flags, home, prefix)?;
    let home_report = home_status
        .and_then(|status| status.report)
        .unwrap_or_default();
    if let Some(copy) = home_report
        .key_copies()
        .find(|copy| prefix.starts_with(&copy.prefix))
    {
        let Replication { prefix, source, .. } = copy;
        return Err(failure(format!(
            "{prefix} is copied from {source}: use -datacenter={source}"
        )));
    }
    if !others.is_empty() && others.iter().all(is_known_to_copy_nothing) {
        return Err(failure(format!(
            "No datacenter copies {prefix}: add it to kv_replication"
        )));
    }
    Ok(())
}

fn is_known_to_copy_nothing(datacenter: &DatacenterStatus) -> bool {
    let Some(report) = &datacenter.report else {
        return false;
    };
    !report.incomplete && report.key_copies().next().is_none()
}

/// Called after old values of `key` were deleted from its history. Waits until the datacenters that
/// replicate `key` have deleted them too, and warns about each datacenter that may still have them.
pub(super) fn warn_of_unreached(console: &mut Console, home: &Requests, key: &str) {
    let response = home.block_on(raw::get(&home.client, "/v1/kv-copies/", key, &[]));
    for warning in erasure_warnings(response) {
        console.error(&warning);
    }
}

fn erasure_warnings(response: Result<Value, tribune_client::Error>) -> Vec<String> {
    let unreached: Result<Vec<Unreached>, String> = match response {
        Ok(json) => decode::answer(&json).map_err(|error| error.to_string()),
        // An agent or a server of an earlier version does not have this route.
        Err(error) if matches!(error.status(), Some(404 | 501)) => return Vec::new(),
        Err(error) => Err(error.to_string()),
    };
    match unreached {
        Ok(unreached) => unreached
            .iter()
            .map(|Unreached { datacenter, why }| {
                format!("Warning: {datacenter} may still have old values: {why}")
            })
            .collect(),
        Err(why) => vec![format!(
            "Warning: cannot check whether other datacenters still have old values: {why}"
        )],
    }
}

/// Returns the status of the datacenter that `kv push` writes to, and the statuses of all other
/// datacenters.
fn list_datacenters(
    flags: &Parsed,
    home: &Requests,
    prefix: &str,
) -> Result<(Option<DatacenterStatus>, Vec<DatacenterStatus>), Failure> {
    let (answer, _) = home.read(
        (DATACENTERS_ROUTE, ""),
        &vec![("prefix", prefix.to_owned())],
    )?;
    let mut statuses = decode::datacenters(answer).map_err(unexpected_answer)?;
    let name = flags.given("datacenter");
    // Without `-datacenter`, take the first in the list.
    let home_position = statuses
        .iter()
        .position(|status| name.is_none_or(|name| status.name.eq_ignore_ascii_case(name)));
    let home_status = home_position.map(|position| statuses.remove(position));
    Ok((home_status, statuses))
}

/// Waits until the nodes in every datacenter have applied the new values below `prefix`, and prints
/// the combined result. It starts with `home`, the datacenter in which the keys were written.
pub(super) fn wait(
    console: &mut Console,
    flags: &Parsed,
    home: &Requests,
    prefix: &str,
    written: Option<Written>,
) -> Result<(), Failure> {
    let began = Instant::now();
    let timeout = applied::timeout(flags)?;
    let mut combined = poll_until_settled(console, home, prefix, written, timeout)?;
    let datacenters = loop {
        let (_, others) = list_datacenters(flags, home, prefix)?;
        let have_all_answered = others.iter().all(|status| status.report.is_some());
        if began.elapsed() >= timeout || have_all_answered {
            break others;
        }
        sleep(applied::PAUSE_MAX);
    };
    for datacenter in &datacenters {
        let name = &datacenter.name;
        let remote = Requests::new(console, &flags.with("datacenter", name))?;
        match wait_for_datacenter(console, home, &remote, datacenter, prefix, began + timeout) {
            Ok(Applied {
                nodes, incomplete, ..
            }) => {
                for mut progress in nodes {
                    progress.node = format!("{}.{name}", progress.node);
                    combined.nodes.push(progress);
                }
                combined.incomplete |= incomplete;
            }
            Err(Failure { text, .. }) => combined.nodes.push(whole_datacenter_behind(name, text)),
        }
    }
    report_wait(console, &combined, began)
}

/// Returns one row that stands for all nodes of a datacenter for which the wait has failed.
fn whole_datacenter_behind(name: &str, error: Option<String>) -> NodeProgress {
    NodeProgress {
        node: format!("*.{name}"),
        state: NodeState::Behind,
        error: error.unwrap_or_default(),
        ..NodeProgress::default()
    }
}

/// Waits until `datacenter` has replicated the keys below `prefix`, and its nodes have applied the
/// new values to their files or programs.
fn wait_for_datacenter(
    console: &mut Console,
    home: &Requests,
    remote: &Requests,
    datacenter: &DatacenterStatus,
    prefix: &str,
    until: Instant,
) -> Result<Applied, Failure> {
    let report = datacenter
        .report
        .as_ref()
        .ok_or_else(|| Failure::text(&datacenter.error))?;
    if report.incomplete {
        return Err(Failure::text("the token cannot read these keys there"));
    }
    if report.key_copies().next().is_none() {
        console.line(&format!("{} does not copy {prefix}", datacenter.name));
    }
    let mut combined = Applied::default();
    for Replication {
        prefix: copied,
        error,
        ..
    } in report.key_copies()
    {
        // Wait only for the keys that are both written and replicated. One of the two prefixes
        // starts with the other, so `max` returns the longer one, which covers exactly those keys.
        let shared = prefix.max(copied.as_str());
        wait_for_copy(home, remote, shared, error, until)?;
        console.line(&format!("{} has a copy of {shared}", datacenter.name));
        // The remote datacenter has replicated our values, as checked above, but under Raft indexes
        // of its own. So instead of waiting for the index of our write, wait until its nodes have
        // updated their files or programs to its newest values.
        let written = None;
        let time_left = until.saturating_duration_since(Instant::now());
        let applied = poll_until_settled(console, remote, shared, written, time_left)?;
        combined.nodes.extend(applied.nodes);
        combined.incomplete |= applied.incomplete;
    }
    Ok(combined)
}

/// Polls until the keys below `prefix` are the same in both datacenters. `replication_error` is the
/// remote datacenter's last error, which explains a timeout.
fn wait_for_copy(
    home: &Requests,
    remote: &Requests,
    prefix: &str,
    replication_error: &str,
    until: Instant,
) -> Result<(), Failure> {
    loop {
        let is_late = Instant::now() >= until;
        match remote.list(prefix) {
            Ok((copy, _)) => {
                let (source, _) = home.list(prefix)?;
                let Some(pair) = first_difference(&copy, &source) else {
                    return Ok(());
                };
                if is_late {
                    let why = if pair.session.is_empty() {
                        replication_error
                    } else {
                        "A session holds it there"
                    };
                    return Err(Failure::text(format!("{} is not copied. {why}", pair.key)));
                }
            }
            Err(failure) if is_late || !remote.last_error_is_transient() => return Err(failure),
            Err(_) => {}
        }
        sleep(POLL_INTERVAL);
    }
}

/// One key in a replicating datacenter and in its source. Either of them may lack it.
#[derive(Default)]
struct KeyInBoth<'a> {
    copied: Option<&'a KvPair>,
    original: Option<&'a KvPair>,
}

/// Compares the keys of a replicating datacenter (`copy`) with the originals (`source`), and
/// returns the first key that differs. Locks are not replicated, so a key is ignored if it is
/// locked in the source, or is locked in the copy and exists only there.
fn first_difference<'a>(copy: &'a [KvPair], source: &'a [KvPair]) -> Option<&'a KvPair> {
    let mut by_key = SortedMap::<&str, KeyInBoth<'a>>::new();
    for pair in copy {
        by_key.entry(&pair.key).or_default().copied = Some(pair);
    }
    for pair in source {
        by_key.entry(&pair.key).or_default().original = Some(pair);
    }
    let content = |pair: &'a KvPair| (&pair.value, pair.flags);
    for KeyInBoth { copied, original } in by_key.into_values() {
        // Locks are not replicated, so a key that is locked in the source datacenter is not
        // compared. Neither is a locked key that exists only in the replicating datacenter.
        let is_lock = original
            .or(copied)
            .is_some_and(|pair| !pair.session.is_empty());
        if !is_lock && copied.map(content) != original.map(content) {
            return copied.or(original);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_check_of_the_copies_is_reported_unless_the_route_is_missing() {
        for (status, warning_count) in [(500, 1), (404, 0), (501, 0)] {
            let error = tribune_client::Error::Status {
                status,
                body: String::new(),
            };
            assert_eq!(
                erasure_warnings(Err(error)).len(),
                warning_count,
                "{status}"
            );
        }
    }
}
