//! The rounds of the drill on one cluster. A round is either one fault with its repair, or some
//! ordinary work. Each begins with working clients and a `status` that is well.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

use super::causes::{self, Verdict};
use super::clients::{self, Clients};
use super::cluster::{Cluster, Host, Token};
use super::faults::{Draw, Fault, restart_tribune};
use super::machine;
use super::report::Report;
use super::rules::{self, FirstRule, PastFaults};
use super::services::Services;
use super::tally::{FaultResult, Tally, Violation};
use super::watch::{Observation, Watch};
use super::work::Work;
use crate::drill::rng::SeededRng;

/// A fault lasts at least this long, so that requests that hang have time to fail.
const FAULT_TIME_MIN: Duration = Duration::from_secs(7);
/// A fault that shows no effect for this long is harmless. `status` may take as long to report one.
const HARMLESS_TIME: Duration = Duration::from_secs(15);
/// A fault is not harmless while a client has failed this recently, even if only now and then.
const QUIET_TIME: Duration = Duration::from_secs(5);
/// A reported fault is settled once the report has not changed for this long.
const STEADY_TIME: Duration = Duration::from_secs(2);
/// One fault in this many is kept for [`LONG_FAULT_TIME`], to see what happens after it settled.
const FAULTS_PER_LONG_FAULT: usize = 8;
const LONG_FAULT_TIME: Duration = Duration::from_secs(35);
/// When another server becomes the leader during a long fault that spares the servers. `status`
/// must not forget the fault.
const NEW_LEADER_TIME: Duration = Duration::from_secs(20);
/// Ends a fault that never settles, such as one whose report keeps changing.
const FAULT_TIME_MAX: Duration = Duration::from_secs(45);
/// How long the cluster gets to recover, first by itself and then again after a restart.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(25);
const STEPS_PER_WORK_ROUND: usize = 3;
/// How long `status` is watched after ordinary work, since an alarm takes some seconds to appear.
const AFTER_WORK_TIME: Duration = Duration::from_secs(9);

pub struct Session {
    pub rng: SeededRng,
    pub clients: Arc<Clients>,
    pub client_token: Token,
    pub services: Services,
    pub cluster: Cluster,
    past_faults: PastFaults,
}

impl Session {
    pub fn start(seed: u64, directory: &Path) -> Result<Session> {
        // The previous seed may have ended in the middle of a fault.
        machine::unblock_ports()?;
        let mut rng = SeededRng::new(seed);
        let mut cluster = Cluster::start(directory)?;
        let services = Services::start(&mut cluster, rng.pick(&["tcp", "http"]))?;
        clients::create_policy(&cluster)?;
        let client_token = clients::create_token(&cluster)?;
        let session = Session {
            rng,
            clients: Arc::new(Clients::start(&client_token)),
            client_token,
            services,
            cluster,
            past_faults: PastFaults::default(),
        };
        let mut round = session.begin_round();
        if !session.await_recovery(&mut round) {
            bail!("the new cluster is not well: {}", round.watch.timeline());
        }
        Ok(session)
    }

    /// Causes and repairs one fault. Returns false if the cluster has not recovered.
    pub fn fault_round(&mut self, faults: &[(&str, Draw)], tally: &mut Tally) -> Result<bool> {
        let (name, draw) = self.rng.pick(faults);
        let fault = draw(&self.cluster, &mut self.rng).with_context(|| name.to_owned())?;
        let mut unharmed = Host::all();
        unharmed.retain(|host| !fault.hits(*host));
        self.cluster.entry = self.rng.pick(&unharmed);
        let is_long = self.rng.one_in(FAULTS_PER_LONG_FAULT);
        let started = Instant::now();

        self.clients.suspend(|client| fault.suspends(client));
        let applied = fault.apply(&mut self.cluster);
        applied.with_context(|| fault.to_string())?;
        let mut round = self.begin_round();
        let mut result = self.observe_fault(&fault, is_long, &mut round)?;
        let host = fault.host().unwrap_or(self.cluster.entry);
        let mut logs = self.cluster.logs(host);

        if let Some(host) = fault.host() {
            self.past_faults.add(host);
        }
        let repaired = fault.repair(&mut self.cluster);
        repaired.with_context(|| format!("repair: {fault}"))?;
        self.clients.resume();
        let fault_end = Instant::now() + fault.repair_delay();
        while Instant::now() < fault_end {
            self.observe(&mut round);
        }
        let is_quick = self.await_recovery(&mut round);
        let mut has_recovered = is_quick;
        if !is_quick && let Some(host) = fault.host() {
            logs = self.cluster.logs(host);
            restart_tribune(&mut self.cluster, host)?;
            has_recovered = self.await_recovery(&mut round);
        }

        result.round_time = started.elapsed();
        tally.add_fault(&fault, &result);
        let evidence = format!(
            "{fault}\nIt was repaired after {:.1?}.\n{}{logs}",
            result.fault_time,
            round.watch.timeline()
        );
        for violation in &round.violations {
            tally.add_violation(violation, &evidence);
        }
        if !is_quick {
            tally.add_slow_recovery(&evidence);
        } else if result.verdict == Some(Verdict::Unknown) {
            tally.keep_evidence("unknown-cause", &evidence);
        }
        Ok(has_recovered)
    }

    /// Watches a fault until it is settled.
    fn observe_fault(
        &self,
        fault: &Fault,
        is_long: bool,
        round: &mut Round,
    ) -> Result<FaultResult> {
        let started = Instant::now();
        let time_min = if is_long {
            LONG_FAULT_TIME
        } else {
            FAULT_TIME_MIN
        };
        let mut result = FaultResult::default();
        let mut previous = Report::default();
        let mut changed_at = started;
        let mut needs_new_leader = is_long && !fault.host().is_some_and(Host::is_server);
        loop {
            if needs_new_leader && started.elapsed() >= NEW_LEADER_TIME {
                self.cluster.run("operator raft transfer-leader")?;
                needs_new_leader = false;
            }
            let observation = self.observe(round);
            let Observation {
                at,
                report,
                failing,
                ..
            } = observation;
            if report.summary() != previous.summary() {
                changed_at = at;
            }
            let verdict = causes::judge(fault, &report);
            if verdict == Some(Verdict::Wrong) {
                round.add(Violation::WrongCause(report.summary()));
            }
            result.add(at.saturating_duration_since(started), &report, verdict);
            result.failed_clients = result.failed_clients.max(failing.len());

            let elapsed = started.elapsed();
            let are_all_reported = failing
                .iter()
                .all(|failing| rules::is_reported(failing.client, &report));
            let is_steady = at >= changed_at + STEADY_TIME;
            let is_understood = match verdict {
                Some(Verdict::True) => true,
                Some(_) => elapsed >= HARMLESS_TIME,
                None => {
                    elapsed >= HARMLESS_TIME && !self.clients.has_any_failed_since(at - QUIET_TIME)
                }
            };
            let is_settled = are_all_reported && is_steady && is_understood && elapsed >= time_min;
            if is_settled || round.has_broken_first_rule() || elapsed >= FAULT_TIME_MAX {
                result.fault_time = elapsed;
                return Ok(result);
            }
            previous = report;
        }
    }

    /// Does some ordinary work. Returns false if the cluster is not well afterwards.
    pub fn work_round(&mut self, work: &[(&str, Work)], tally: &mut Tally) -> Result<bool> {
        self.cluster.entry = self.rng.pick(&Host::all());
        let started = Instant::now();
        let mut round = self.begin_round();
        let mut steps = Vec::new();
        for _ in 0..STEPS_PER_WORK_ROUND {
            let (name, step) = self.rng.pick(work);
            step(self).with_context(|| format!("{name}, after {steps:?}"))?;
            steps.push(format!("{name} (until {:.1?})", started.elapsed()));
        }

        let end = Instant::now() + AFTER_WORK_TIME;
        let mut alarm = None;
        loop {
            let observation = self.observe(&mut round);
            if !observation.report.is_well {
                alarm.get_or_insert(observation.report.summary());
            }
            if observation.at >= end {
                break;
            }
        }
        let has_client_failed = self.clients.has_any_failed_since(started);
        if let Some(alarm) = alarm.filter(|_| !has_client_failed) {
            round.add(Violation::FalseAlarm(alarm));
        }
        let has_recovered = self.await_recovery(&mut round);

        let steps = steps.join(", ");
        tally.add_work(&steps, has_client_failed);
        let evidence = format!("{steps}\n{}", round.watch.timeline());
        for violation in &round.violations {
            tally.add_violation(violation, &evidence);
        }
        if !has_recovered {
            tally.add_slow_recovery(&evidence);
        } else if has_client_failed {
            tally.keep_evidence("clients-failed-in-work", &evidence);
        }
        Ok(has_recovered)
    }

    /// Waits until all clients work, all instances are healthy and `status` stays well.
    fn await_recovery(&self, round: &mut Round) -> bool {
        let started = Instant::now();
        let mut was_well = false;
        while started.elapsed() < RECOVERY_TIME_MAX {
            let observation = self.observe(round);
            let is_well = observation.at >= started
                && observation.report.is_well
                && self.clients.failing().is_empty()
                && self.cluster.is_healthy();
            if is_well && was_well {
                return true;
            }
            was_well = is_well;
        }
        false
    }

    fn begin_round(&self) -> Round {
        let cluster = &self.cluster;
        Round {
            watch: Watch::start(cluster.entry, &cluster.monitor.secret, &self.clients),
            first_rule: FirstRule::default(),
            violations: Vec::new(),
        }
    }

    /// Waits for the next poll, and checks the first rule, which holds at all times.
    fn observe(&self, round: &mut Round) -> Observation {
        let mut observation = round.watch.next();
        self.past_faults.remove_echoes(&mut observation.report);
        if let Some(details) = round.first_rule.check(&observation) {
            round.add(Violation::Unreported(details));
        }
        observation
    }
}

/// What is observed in one round.
struct Round {
    watch: Watch,
    first_rule: FirstRule,
    violations: Vec<Violation>,
}

impl Round {
    /// Keeps only the first violation of each kind.
    fn add(&mut self, violation: Violation) {
        let mut known = self.violations.iter();
        if known.all(|known| known.name() != violation.name()) {
            self.violations.push(violation);
        }
    }

    fn has_broken_first_rule(&self) -> bool {
        let mut violations = self.violations.iter();
        violations.any(|violation| matches!(violation, Violation::Unreported(_)))
    }
}
