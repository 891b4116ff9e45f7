//! `kv push -wait -all-datacenters`: waits for the copies of a push, and for the nodes that apply
//! them.
//!
//! Invariant: a datacenter that cannot be asked counts as one that lacks the keys.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tribune_api::kv::KvPair;
use tribune_api::operator::datacenter::{DatacenterStatus, Replication};
use tribune_api::push::{Applied, NodeProgress, NodeState, Written};

use super::applied::{self, conclude, settle};
use super::requests::Requests;
use crate::cli::base::{Console, Failure, Parsed};
use crate::cli::operator::datacenters::LIST_ROUTE;

const PAUSE: Duration = Duration::from_millis(100);

pub(super) fn wait(
    console: &mut Console,
    flags: &Parsed,
    home: &Requests,
    prefix: &str,
    written: Option<Written>,
) -> Result<(), Failure> {
    let (began, timeout) = (Instant::now(), applied::timeout(flags)?);
    let mut all = settle(console, home, prefix, written, timeout)?;
    let datacenters: Vec<DatacenterStatus> = home.get((LIST_ROUTE, ""), &Vec::new())?;
    let own = flags.given("datacenter").or(datacenters.first().map(|it| it.name.as_str()));
    for datacenter in
        datacenters.iter().filter(|it| own.is_none_or(|own| !it.name.eq_ignore_ascii_case(own)))
    {
        let name = &datacenter.name;
        let there = Requests::new(console, &flags.with("datacenter", name))?;
        match wait_for_one(console, (home, &there), datacenter, prefix, began + timeout) {
            Ok(Applied { nodes, incomplete, .. }) => {
                let named =
                    |it: NodeProgress| NodeProgress { node: format!("{}.{name}", it.node), ..it };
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
    let report = datacenter.report.as_ref().ok_or_else(|| Failure::text(&datacenter.error))?;
    if report.incomplete {
        return Err(Failure::text("the token needs operator:read to see what it copies"));
    }
    let mut all = Applied::default();
    for Replication { prefix: copied, error, .. } in &report.replication {
        let shared = prefix.max(copied.as_str());
        if copied.is_empty() || !shared.starts_with(prefix) || !shared.starts_with(copied) {
            continue;
        }
        loop {
            let is_late = Instant::now() >= until;
            match there.list(shared).map(|(pairs, _)| pairs) {
                Ok(pairs) if is_same(&pairs, &home.list(shared)?.0) => break,
                Err(failure) if is_late || !there.may_pass() => return Err(failure),
                _ if is_late => {
                    return Err(Failure::text(format!("{copied} is not copied. {error}")));
                }
                _ => sleep(PAUSE),
            }
        }
        console.line(&format!("{} has a copy of {shared}", datacenter.name));
        let found =
            settle(console, there, shared, None, until.saturating_duration_since(Instant::now()))?;
        all.nodes.extend(found.nodes);
        all.incomplete |= found.incomplete;
    }
    Ok(all)
}

/// Keys that a session holds are not copied.
fn is_same(one: &[KvPair], other: &[KvPair]) -> bool {
    let mut pairs = BTreeMap::from_iter(one.iter().map(|pair| (&pair.key, [Some(pair), None])));
    other.iter().for_each(|pair| pairs.entry(&pair.key).or_default()[1] = Some(pair));
    pairs.into_values().all(|both| {
        let [old, new] = both.map(|pair| pair.map(|pair| (&pair.value, pair.flags)));
        old == new || both.iter().flatten().any(|pair| !pair.session.is_empty())
    })
}
