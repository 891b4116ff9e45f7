//! Works out what is wrong in a datacenter: [`Facts`] go in, and a sorted [`Diagnosis`] comes out.
//! The page Now, `tribune status` and the gauge `problems` all show it. See ADR 36.
//!
//! Invariants: one cause is one problem. Facts that a viewer may not read are left out before any
//! are combined. A diagnosis that has not checked everything is never well.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

pub mod balancers;
mod calls;
mod catalog;
mod clocks;
mod configuration;
mod consul_agents;
mod cut_off;
mod datacenters;
mod denials;
pub mod facts;
mod finding;
mod handover;
mod history;
mod old_servers;
pub mod report;
mod servers;
mod unchecked;
mod upkeep;
mod viewer;
mod visible_reports;
mod wording;

use tribune_ordering::Order;
use tribune_sorted::SortedMap;

pub use self::catalog::notable_checks;
pub use self::clocks::next_clock_offset_s;
pub use self::configuration::failed_rollouts;
use self::facts::Facts;
use self::finding::Finding;
pub use self::handover::{Handover, Terms};
pub use self::history::History;
pub use self::old_servers::{FailingRows, of_old_servers};
use self::report::{Diagnosis, Omitted, Problem, ProblemKind, Unchecked, UncheckedReason};
pub use self::viewer::{Audience, Viewer};
pub use self::visible_reports::visible_reports;

/// The most problems of one kind, and of all kinds. The others are only counted.
pub const PROBLEMS_OF_KIND_MAX: usize = 100;
pub const PROBLEMS_MAX: usize = 500;

/// What is wrong, as far as a viewer may know. `history` must have observed these facts.
pub fn diagnose(facts: &Facts, history: &History, viewer: Viewer<'_>) -> Diagnosis {
    let mut problems = Vec::new();
    let mut omitted = SortedMap::new();
    let mut listed = SortedMap::<ProblemKind, usize>::new();
    for mut finding in find(facts, history, viewer) {
        let of_kind = listed.entry(finding.kind).or_default();
        if *of_kind >= PROBLEMS_OF_KIND_MAX || problems.len() >= PROBLEMS_MAX {
            *omitted.entry((finding.severity, finding.kind)).or_default() += 1;
            continue;
        }
        *of_kind += 1;
        // The history is that of all rows, so it may be about one that the viewer cannot read.
        if finding.since_ms.is_none() || viewer.reads_catalog() {
            // With all rows, it may be a part of one entry for its whole kind.
            let of_kind = || history.since_ms(finding.kind.name());
            finding.note_time(history.since_ms(&finding.id()).or_else(of_kind));
        }
        problems.push(finding.into_problem(viewer.remote_name(facts)));
    }
    let omitted = omitted
        .into_iter()
        .map(|((severity, kind), count)| Omitted {
            kind,
            severity,
            count,
        });
    Diagnosis::new(
        &facts.datacenter,
        problems,
        omitted.collect(),
        unchecked::find(facts, viewer),
    )
}

/// All problems, the worst first.
fn find(facts: &Facts, history: &History, viewer: Viewer<'_>) -> Vec<Finding> {
    let mut findings = catalog::find(facts, viewer);
    cut_off::add(&mut findings, facts, history.is_forming(facts), viewer);
    servers::add(&mut findings, facts, history, viewer);
    findings.extend(clocks::find(facts, viewer));
    findings.extend(datacenters::find(facts, history, viewer));
    calls::add(&mut findings, facts, history, viewer);
    findings.extend(consul_agents::find(facts, viewer));
    findings.extend(denials::find(facts, viewer));
    findings.extend(configuration::find(facts, viewer));
    findings.extend(balancers::find(facts, viewer));
    findings.extend(upkeep::find(facts, viewer));
    findings.order_by(|one, other| one.order().cmp(&other.order()));
    findings
}

/// The diagnosis of an agent that reaches no server of its own datacenter. It last heard from one
/// at `since_ms`.
pub fn without_servers(datacenter: &str, cause: &str, since_ms: Option<u64>) -> Diagnosis {
    let finding = Finding {
        since_ms,
        ..Finding::critical(ProblemKind::NoServers, "")
    };
    unanswered(datacenter, finding.because(cause).into_problem(None))
}

/// The diagnosis of another datacenter, none of whose servers answers.
pub fn of_silent_datacenter(datacenter: &str, since_ms: Option<u64>) -> Diagnosis {
    let mut finding = Finding::critical(ProblemKind::DatacenterUnreachable, datacenter);
    datacenter.clone_into(&mut finding.subject.datacenter);
    finding.note_time(since_ms);
    let problem = finding.because(datacenters::NO_ANSWER).into_problem(None);
    unanswered(datacenter, problem)
}

fn unanswered(datacenter: &str, problem: Problem) -> Diagnosis {
    let unchecked = Unchecked::new(report::Area::ALL.to_vec(), UncheckedReason::NoServers, "");
    Diagnosis::new(datacenter, vec![problem], Vec::new(), vec![unchecked])
}
