//! Finds the servers whose clocks differ from the others. Each server compares its own clock with
//! the leader's and announces the offset, so the leader's clock is wrong if most have one.
//!
//! The limit is [`BACKDATING_S`]: beyond it, one machine refuses the other's new certificates. The
//! replica warns at the same limit, but it sees only the dates of writes, so it can neither tell
//! which clock is wrong nor notice a correction in an idle cluster.

use std::ops::RangeInclusive;

use tribune_state::NodeName;
use tribune_state::mesh_ca::BACKDATING_S;

use crate::facts::{Facts, RunningAgent};
use crate::finding::Finding;
use crate::report::ProblemKind;
use crate::viewer::Viewer;

/// A smaller change of an offset comes from the measurement, and is not worth gossip.
const CHANGE_S_MIN: u64 = 5;

/// Returns the offset that a server announces next, or 0 if its clock agrees with the leader's.
/// The leader has read `leader_s` while this server's clock went through `own_s`.
pub fn next_clock_offset_s(announced_s: i64, own_s: &RangeInclusive<i64>, leader_s: i64) -> i64 {
    let nearest_s = leader_s.max(*own_s.start()).min(*own_s.end());
    let offset_s = nearest_s.saturating_sub(leader_s);
    if offset_s.unsigned_abs() <= BACKDATING_S {
        0
    } else if offset_s.abs_diff(announced_s) < CHANGE_S_MIN {
        announced_s
    } else {
        offset_s
    }
}

pub(crate) fn find(facts: &Facts, viewer: Viewer<'_>) -> Vec<Finding> {
    if !viewer.is_operator() {
        return Vec::new();
    }
    let is_own_server = |agent: &&RunningAgent| agent.is_server && !agent.is_of_other_cluster;
    let servers: Vec<&RunningAgent> = facts.agents.iter().filter(is_own_server).collect();
    let usual_s = usual_offset_s(&servers);
    let finding = |server: &&RunningAgent| {
        let ahead_s = server.clock_offset_s.saturating_sub(usual_s);
        (ahead_s.unsigned_abs() > BACKDATING_S).then(|| wrong_clock(&server.name, ahead_s))
    };
    servers.iter().filter_map(finding).collect()
}

/// The offset with which most servers agree. In a tie, the leader's clock counts.
fn usual_offset_s(servers: &[&RunningAgent]) -> i64 {
    let offsets_s = servers.iter().map(|server| server.clock_offset_s);
    let support = |offset_s: &i64| {
        let agrees = |other_s: &i64| other_s.abs_diff(*offset_s) <= BACKDATING_S;
        (offsets_s.clone().filter(agrees).count(), *offset_s == 0)
    };
    offsets_s.clone().max_by_key(support).unwrap_or(0)
}

fn wrong_clock(server: &str, ahead_s: i64) -> Finding {
    let key = NodeName::from(server).folded().to_string();
    let mut finding = Finding::warning(ProblemKind::ClockDiffers, &key);
    server.clone_into(&mut finding.subject.node);
    let seconds = ahead_s.unsigned_abs();
    let cause = if ahead_s > 0 {
        format!("it is {seconds} seconds ahead")
    } else {
        format!("it is {seconds} seconds behind")
    };
    finding.because(&cause)
}
