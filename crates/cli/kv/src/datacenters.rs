//! `kv push -wait -all-datacenters`: waits for the copies of a push, and for the nodes that apply
//! them. A purge of the history waits for the copies too.
//!
//! Invariant: a datacenter that cannot be asked counts as one that lacks the keys.

use std::thread::sleep;
use std::time::{Duration, Instant};

use tribune_api::kv::KvPair;
use tribune_api::operator::copies::Unreached;
use tribune_api::operator::datacenter::{DatacenterStatus, Replication};
use tribune_api::push::{Applied, NodeProgress, NodeState, Written};
use tribune_cli_base::http::DATACENTERS_ROUTE;
use tribune_cli_base::{Console, Failure, Parsed, decode};
use tribune_sorted::SortedMap;

use super::applied::{self, conclude, settle};
use super::requests::{Requests, failure, unexpected_answer};

const PAUSE: Duration = Duration::from_millis(100);

/// Refuses a push that cannot reach any other datacenter, before it is written.
pub(super) fn check(flags: &Parsed, home: &Requests, prefix: &str) -> Result<(), Failure> {
    let (own, others) = list(flags, home, prefix)?;
    let own = own.and_then(|own| own.report).unwrap_or_default();
    if let Some(copy) = own
        .key_copies()
        .find(|copy| prefix.starts_with(&copy.prefix))
    {
        let Replication { prefix, source, .. } = copy;
        return Err(failure(format!(
            "{prefix} is copied from {source}: use -datacenter={source}"
        )));
    }
    let lacks_copy = |it: &DatacenterStatus| {
        it.report
            .as_ref()
            .is_some_and(|it| !it.incomplete && it.key_copies().next().is_none())
    };
    if !others.is_empty() && others.iter().all(lacks_copy) {
        return Err(failure(format!(
            "No datacenter copies {prefix}: add it to kv_replication"
        )));
    }
    Ok(())
}

/// Waits for the copies after old values were erased, and names those that may still have them.
pub(super) fn warn_of_unreached(console: &mut Console, home: &Requests, key: &str) {
    // An agent of an earlier version has no such route.
    let all: Vec<Unreached> = home
        .get(("/v1/kv-copies/", key), &Vec::new())
        .unwrap_or_default();
    for Unreached { datacenter, why } in all {
        console.error(&format!(
            "Warning: {datacenter} may still have old values: {why}"
        ));
    }
}

/// The datacenter of the push, and the others.
fn list(
    flags: &Parsed,
    home: &Requests,
    prefix: &str,
) -> Result<(Option<DatacenterStatus>, Vec<DatacenterStatus>), Failure> {
    let (answer, _) = home.read(
        (DATACENTERS_ROUTE, ""),
        &vec![("prefix", prefix.to_owned())],
    )?;
    let mut all = decode::datacenters(answer).map_err(unexpected_answer)?;
    let name = flags.given("datacenter");
    let own = all
        .iter()
        .position(|it| name.is_none_or(|name| it.name.eq_ignore_ascii_case(name)));
    Ok((own.map(|own| all.remove(own)), all))
}

pub(super) fn wait(
    console: &mut Console,
    flags: &Parsed,
    home: &Requests,
    prefix: &str,
    written: Option<Written>,
) -> Result<(), Failure> {
    let began = Instant::now();
    let timeout = applied::timeout(flags)?;
    let mut all = settle(console, home, prefix, written, timeout)?;
    let datacenters = loop {
        let (_, others) = list(flags, home, prefix)?;
        if began.elapsed() >= timeout || others.iter().all(|it| it.report.is_some()) {
            break others;
        }
        sleep(applied::PAUSE_MAX);
    };
    for datacenter in &datacenters {
        let name = &datacenter.name;
        let there = Requests::new(console, &flags.with("datacenter", name))?;
        match wait_for_one(console, (home, &there), datacenter, prefix, began + timeout) {
            Ok(Applied {
                nodes, incomplete, ..
            }) => {
                let named = |it: NodeProgress| NodeProgress {
                    node: format!("{}.{name}", it.node),
                    ..it
                };
                all.nodes.extend(nodes.into_iter().map(named));
                all.incomplete |= incomplete;
            }
            Err(Failure { text, .. }) => all.nodes.push(NodeProgress {
                node: format!("*.{name}"),
                state: NodeState::Behind,
                error: text.unwrap_or_default(),
                ..NodeProgress::default()
            }),
        }
    }
    conclude(console, &all, began)
}

fn wait_for_one(
    console: &mut Console,
    (home, there): (&Requests, &Requests),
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
    let mut all = Applied::default();
    for Replication {
        prefix: copied,
        error,
        ..
    } in report.key_copies()
    {
        let shared = prefix.max(copied.as_str());
        loop {
            let is_late = Instant::now() >= until;
            let (copy, source) = match there.list(shared) {
                Ok((copy, _)) => (copy, home.list(shared)?.0),
                Err(failure) if is_late || !there.may_pass() => return Err(failure),
                Err(_) => {
                    sleep(PAUSE);
                    continue;
                }
            };
            match first_difference(&copy, &source) {
                None => break,
                Some(pair) if is_late => {
                    let why = if pair.session.is_empty() {
                        error
                    } else {
                        "A session holds it there"
                    };
                    return Err(Failure::text(format!("{} is not copied. {why}", pair.key)));
                }
                Some(_) => sleep(PAUSE),
            }
        }
        console.line(&format!("{} has a copy of {shared}", datacenter.name));
        let found = settle(
            console,
            there,
            shared,
            None,
            until.saturating_duration_since(Instant::now()),
        )?;
        all.nodes.extend(found.nodes);
        all.incomplete |= found.incomplete;
    }
    Ok(all)
}

/// Locks are not copied, and the copy keeps its own locks.
fn first_difference<'a>(copy: &'a [KvPair], source: &'a [KvPair]) -> Option<&'a KvPair> {
    let mut pairs = SortedMap::<&str, (Option<&KvPair>, Option<&KvPair>)>::new();
    for pair in copy {
        pairs.entry(&pair.key).or_default().0 = Some(pair);
    }
    for pair in source {
        pairs.entry(&pair.key).or_default().1 = Some(pair);
    }
    pairs.into_values().find_map(|(old, new)| {
        let content = |pair: &'a KvPair| (&pair.value, pair.flags);
        let is_lock = new.or(old).is_some_and(|pair| !pair.session.is_empty());
        old.or(new)
            .filter(|_| !is_lock && old.map(content) != new.map(content))
    })
}
