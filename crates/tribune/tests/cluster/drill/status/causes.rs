//! Decides whether the cause that `status` states for a fault is true, unknown or wrong.
//!
//! A problem states the code of its reason. Without one, a few kinds state a cause by themselves.
//! For each action, a table lists the statements that name it, and those that only describe its
//! effects. Every other statement is wrong, and so is blaming a host that the fault did not hit.

use std::fmt;

use super::cluster::Role;
use super::faults::{AfterRemoval, Fault};
use super::machine::Block;
use super::report::{Problem, Report};

/// The verdict on a report is the greatest of those on its problems.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Unknown,
    True,
    Wrong,
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Verdict::Unknown => "unknown cause",
            Verdict::True => "true cause",
            Verdict::Wrong => "WRONG cause",
        })
    }
}

/// Returns `None` if the report has no problem.
pub fn judge(fault: &Fault, report: &Report) -> Option<Verdict> {
    let problems = report.problems.iter();
    problems.map(|problem| judge_problem(fault, problem)).max()
}

fn judge_problem(fault: &Fault, problem: &Problem) -> Verdict {
    let Some(statement) = statement(problem) else {
        return Verdict::Unknown;
    };
    let service = fault.program().and_then(|program| program.service);
    let is_about_target = fault
        .host()
        .is_none_or(|host| problem.concerns(host, service));
    if !is_about_target && BLAMES_A_HOST.contains(&statement) {
        return Verdict::Wrong;
    }
    let Truth { causes, effects } = truth(fault);
    let is_in = |lists: &[Statements]| lists.iter().any(|list| list.contains(&statement));
    if is_in(causes) && is_about_target {
        Verdict::True
    } else if is_in(causes) || is_in(effects) || SYMPTOMS.contains(&statement) {
        Verdict::Unknown
    } else {
        Verdict::Wrong
    }
}

fn statement(problem: &Problem) -> Option<&str> {
    let code = problem.code.as_deref().filter(|code| *code != "unknown");
    let kind = problem.kind.as_str();
    code.or(KINDS_THAT_STATE_A_CAUSE.contains(&kind).then_some(kind))
}

type Statements = &'static [&'static str];

struct Truth {
    /// The statements that name the action, as far as it can be observed.
    causes: &'static [Statements],
    /// The statements that may be true because of the action, but do not name it.
    effects: &'static [Statements],
}

fn truth(fault: &Fault) -> Truth {
    let (causes, effects): (&[Statements], &[Statements]) = match fault {
        Fault::DeleteToken(_) => (&[TOKEN], &[CHECK]),
        Fault::BlockPort { program, block, .. } => match (program.role, block) {
            (Role::Agent, Block::Drop) => (&[BLOCKED, NO_ANSWER, AGENT_GONE], &[CHECK]),
            (Role::Agent, Block::Reject) => (&[BLOCKED, REFUSED, AGENT_GONE], &[CHECK]),
            (_, Block::Drop) => (&[BLOCKED, NO_ANSWER, CHECK], &[]),
            (_, Block::Reject) => (&[BLOCKED, REFUSED, CHECK], &[]),
        },
        Fault::FillDisk(_) => (&[DISK_FULL], &[SERVER_GONE]),
        Fault::Terminate(program) if program.role == Role::Agent => {
            (&[AGENT_LEFT, AGENT_GONE, REFUSED], &[CHECK, NOT_REGISTERED])
        }
        Fault::Kill(program) | Fault::Terminate(program) => match program.role {
            Role::Agent => (&[AGENT_GONE, REFUSED], &[CHECK]),
            _ => (&[REFUSED, CHECK, REPORTER_GONE], &[]),
        },
        Fault::Pause(program) => match program.role {
            Role::Agent => (&[AGENT_GONE, HANGS, NO_ANSWER], &[CHECK]),
            _ => (&[HANGS, NO_ANSWER, CHECK, REPORTER_GONE], &[]),
        },
        Fault::ShiftClock { .. } => (&[CLOCK], &[CERTIFICATE, SERVER_GONE, CUT_OFF, CHECK]),
        // Nobody else can see why a process does not start, so it is enough to say that it is gone.
        Fault::RemoveFile { then, path, .. } if *then == AfterRemoval::Restart => {
            if path.starts_with("config") || path.starts_with("data") {
                (
                    &[FILE, AGENT_GONE],
                    &[REFUSED, LOST_IDENTITY, TOKEN, CERTIFICATE, CHECK],
                )
            } else {
                (&[FILE, REFUSED, CHECK, REPORTER_GONE], &[])
            }
        }
        Fault::RemoveFile { .. } => (&[FILE], &[SERVER_GONE, INVALID_CONFIGURATION]),
    };
    Truth { causes, effects }
}

const KINDS_THAT_STATE_A_CAUSE: Statements = &[
    "clock-differs",
    "disk-failing",
    "node-cut-off",
    "node-lost",
    "service-failing",
    "sidecar-failing",
    "token-refused",
];

const TOKEN: Statements = &["token-not-found", "token-refused"];
const BLOCKED: Statements = &[
    "port-blocked",
    "unreachable",
    "calls-fail:unreachable",
    "calls-fail:application-down",
    "gossip-only",
    "node-cut-off",
    "server-port-silent",
];
const NO_ANSWER: Statements = &["timed-out", "calls-fail:timeout"];
const REFUSED: Statements = &[
    "connection-refused",
    "calls-fail:unreachable",
    "calls-fail:application-down",
];
const HANGS: Statements = &["process-hangs"];
/// The problem shows the check's output, which says how the application or the sidecar fails.
const CHECK: Statements = &["check-failing", "service-failing", "sidecar-failing"];
const AGENT_GONE: Statements = &[
    "agent-silent",
    "node-lost",
    "server-silent",
    "server-port-silent",
    "gossip-silent",
];
const AGENT_LEFT: Statements = &["agent-left", "node-left"];
const SERVER_GONE: Statements = &["server-silent", "server-port-silent"];
const NOT_REGISTERED: Statements = &["not-in-catalog"];
const CUT_OFF: Statements = &["gossip-only", "node-cut-off"];
const REPORTER_GONE: Statements = &["reporter-silent"];
const DISK_FULL: Statements = &["disk-full", "disk-failing"];
const CLOCK: Statements = &["clock-offset", "clock-differs", "root-from-future"];
/// A proxy "cannot connect to an instance" also if the TLS handshake fails.
const CERTIFICATE: Statements = &[
    "calls-fail:unreachable",
    "certificate-invalid",
    "tls-failed",
    "not-renewed",
    "root-not-replaced",
];
const FILE: Statements = &[
    "file-missing",
    "not-configured",
    "disk-unwritable",
    "disk-failing",
];
const INVALID_CONFIGURATION: Statements = &["invalid-configuration"];
const LOST_IDENTITY: Statements = &["name-taken", "gossip-only", "node-cut-off"];

/// These say what fails, and not why. Any fault may lead to them.
const SYMPTOMS: Statements = &[
    "balancer-error",
    "calls-fail:broken",
    "calls-fail:error-responses",
    "calls-fail:no-instance",
    "calls-fail:other",
    "calls-fail:timeout",
    "check-flapping",
    "check-without-result",
    "connection-lost",
    "electing",
    "error-status",
    "fewer-voters",
    "instances-not-found",
    "leader-silent",
    "no-instance",
    "no-leader",
    "no-servers",
    "proxy-note",
    "reporter-silent",
    "server-behind",
    "server-slow",
    "timed-out",
    "two-voters",
    "voters-missing",
];

/// These say that something is wrong with the very host that the problem names.
const BLAMES_A_HOST: Statements = &[
    "agent-silent",
    "clock-differs",
    "clock-offset",
    "disk-failing",
    "disk-full",
    "disk-unwritable",
    "file-missing",
    "node-lost",
    "not-configured",
    "port-blocked",
    "process-hangs",
];

#[test]
fn a_cause_is_true_only_of_its_own_action_and_host() {
    use serde_json::json;

    let fault = Fault::FillDisk(super::cluster::CLIENT_AGENTS[0]);
    for (kind, code, node, verdict) in [
        ("agent-failing", "disk-full", "node-21", Verdict::True),
        ("disk-failing", "unknown", "node-21", Verdict::True),
        ("agent-failing", "unknown", "node-21", Verdict::Unknown),
        ("agent-failing", "timed-out", "node-22", Verdict::Unknown),
        ("agent-failing", "disk-full", "node-22", Verdict::Wrong),
        ("agent-failing", "port-in-use", "node-21", Verdict::Wrong),
    ] {
        let problem = json!({ "Kind": kind, "Reason": { "Code": code }, "Node": node });
        let found = judge_problem(&fault, &Problem::parse(&problem));
        assert_eq!(found, verdict, "{problem}");
    }
}
