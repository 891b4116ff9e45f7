//! Prints a line for each round, keeps the evidence of violations, and decides whether the drill
//! has passed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fmt, fs};

use super::causes::Verdict;
use super::faults::Fault;
use super::report::Report;

/// At least this share of the reported faults must have their true cause.
const TRUE_CAUSES_PERCENT_MIN: usize = 90;
/// With fewer reported faults, the share would be mostly chance, so it is not judged.
const REPORTED_FAULTS_MIN: usize = 50;
/// The second rule does not apply to a round of work in which a client fails. So that it still
/// tests something, it must apply to at least half of the rounds, once there are this many.
const WORK_ROUNDS_MIN: usize = 6;

pub enum Violation {
    /// The first rule is broken.
    Unreported(String),
    /// The second rule is broken.
    FalseAlarm(String),
    WrongCause(String),
    /// The drill could not carry out a step.
    DrillFailed(String),
}

impl Violation {
    pub fn name(&self) -> &'static str {
        match self {
            Violation::Unreported(_) => "unreported",
            Violation::FalseAlarm(_) => "false-alarm",
            Violation::WrongCause(_) => "wrong-cause",
            Violation::DrillFailed(_) => "drill-failed",
        }
    }

    fn details(&self) -> &str {
        match self {
            Violation::Unreported(details)
            | Violation::FalseAlarm(details)
            | Violation::WrongCause(details)
            | Violation::DrillFailed(details) => details,
        }
    }
}

/// What was observed while a fault lasted.
#[derive(Default)]
pub struct FaultResult {
    /// The most clients that were failing at the same time.
    pub failed_clients: usize,
    /// The verdict on the last report with a problem, unless an earlier one was wrong.
    pub verdict: Option<Verdict>,
    pub fault_time: Duration,
    pub round_time: Duration,
    reported_after: Option<Duration>,
    summary: String,
}

impl FaultResult {
    pub fn add(&mut self, elapsed: Duration, report: &Report, verdict: Option<Verdict>) {
        if verdict.is_none() || self.verdict == Some(Verdict::Wrong) {
            return;
        }
        self.reported_after.get_or_insert(elapsed);
        self.verdict = verdict;
        self.summary = report.summary();
    }
}

pub struct Tally {
    evidence: PathBuf,
    started: Instant,
    seed: u64,
    /// The number of finished rounds with that seed.
    round: usize,
    faults: usize,
    faults_with_failed_clients: usize,
    work_rounds: usize,
    work_rounds_with_failed_clients: usize,
    slow_recoveries: usize,
    verdicts: BTreeMap<Verdict, usize>,
    violations: BTreeMap<&'static str, usize>,
}

impl Tally {
    pub fn new(evidence: PathBuf) -> Tally {
        Tally {
            evidence,
            started: Instant::now(),
            seed: 0,
            round: 0,
            faults: 0,
            faults_with_failed_clients: 0,
            work_rounds: 0,
            work_rounds_with_failed_clients: 0,
            slow_recoveries: 0,
            verdicts: BTreeMap::new(),
            violations: BTreeMap::new(),
        }
    }

    pub fn begin_seed(&mut self, seed: u64) {
        println!("SEED={seed}");
        self.seed = seed;
        self.round = 0;
    }

    pub fn add_fault(&mut self, fault: &Fault, result: &FaultResult) {
        self.faults += 1;
        self.faults_with_failed_clients += usize::from(result.failed_clients > 0);
        let status = match result.verdict.zip(result.reported_after) {
            Some((verdict, after)) => {
                *self.verdicts.entry(verdict).or_default() += 1;
                format!("{} after {after:.0?}: {verdict}", result.summary)
            }
            None => "no problem reported".to_owned(),
        };
        self.end_round(&format!(
            "{fault} | {} clients failed | {status} | {:.0?} of {:.0?}",
            result.failed_clients, result.fault_time, result.round_time
        ));
    }

    pub fn add_work(&mut self, steps: &str, has_client_failed: bool) {
        self.work_rounds += 1;
        self.work_rounds_with_failed_clients += usize::from(has_client_failed);
        let clients = if has_client_failed { "a" } else { "no" };
        self.end_round(&format!("{steps} | {clients} client failed"));
    }

    pub fn add_violation(&mut self, violation: &Violation, evidence: &str) {
        let name = violation.name();
        *self.violations.entry(name).or_default() += 1;
        println!("  VIOLATION {name}: {}", violation.details());
        let evidence = format!("{}\n\n{evidence}", violation.details());
        self.keep_evidence(name, &evidence);
    }

    /// Neither rule says how soon a repair must work, so this does not fail the drill.
    pub fn add_slow_recovery(&mut self, evidence: &str) {
        self.slow_recoveries += 1;
        self.keep_evidence("slow-recovery", evidence);
    }

    pub fn keep_evidence(&self, name: &str, evidence: &str) {
        let file = format!("seed-{}-round-{}-{name}.txt", self.seed, self.round);
        let path = self.evidence.join(file);
        fs::create_dir_all(&self.evidence).expect("a directory for the evidence");
        fs::write(&path, evidence).expect("a file for the evidence");
        println!("  see {}", path.display());
    }

    pub fn has_violations(&self) -> bool {
        !self.violations.is_empty()
    }

    pub fn has_passed(&self) -> bool {
        let reported: usize = self.verdicts.values().sum();
        let has_enough_true_causes = reported < REPORTED_FAULTS_MIN
            || self.count(Verdict::True) * 100 >= reported * TRUE_CAUSES_PERCENT_MIN;
        let has_tested_second_rule = self.work_rounds < WORK_ROUNDS_MIN
            || self.work_rounds_with_failed_clients * 2 <= self.work_rounds;
        has_enough_true_causes && has_tested_second_rule && !self.has_violations()
    }

    fn end_round(&mut self, line: &str) {
        self.round += 1;
        println!("SEED={} round {}: {line}", self.seed, self.round);
    }

    fn count(&self, verdict: Verdict) -> usize {
        self.verdicts.get(&verdict).copied().unwrap_or_default()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reported: usize = self.verdicts.values().sum();
        let true_causes = self.count(Verdict::True);
        writeln!(out, "Time: {:.0?}", self.started.elapsed())?;
        writeln!(
            out,
            "Faults: {}. Clients failed in {}, and status reported {reported}.",
            self.faults, self.faults_with_failed_clients
        )?;
        writeln!(
            out,
            "Causes: {true_causes} true ({} %), {} unknown, {} wrong.",
            true_causes * 100 / reported.max(1),
            self.count(Verdict::Unknown),
            self.count(Verdict::Wrong)
        )?;
        writeln!(
            out,
            "Rounds of ordinary work: {}. Clients failed in {}.",
            self.work_rounds, self.work_rounds_with_failed_clients
        )?;
        writeln!(out, "Slow recoveries: {}", self.slow_recoveries)?;
        write!(out, "Violations: {:?}", self.violations)
    }
}
