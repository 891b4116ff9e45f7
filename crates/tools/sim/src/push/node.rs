//! A node with one `sync` block. It merges two stale reads as the agent does, and does the steps of
//! the shipped updater on files in memory, one at a time.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_agent_core::file_sync::{Step, Updater};
use tribune_replica::REPORT_INTERVAL;
use tribune_state::history::KeyOrPrefix;
use tribune_state::push::{KeysVersion, NodeReport, SyncStatus};
use tribune_state::{Index, NodeName, query};

use super::log::Log;
use super::model::{Ending, Model, Values, values_of};
use crate::rng::Rng;
use crate::stats::Stats;
use crate::violation::{RuleResult, Violation, hold};

pub struct Node {
    pub name: NodeName,
    pub target: KeyOrPrefix,
    /// None after a crash.
    process: Option<Process>,
    files: Values,
    /// What the program has read at its last reload.
    loaded: Values,
    /// True while the hidden folder exists.
    has_staging: bool,
    /// This step of each update fails.
    pub failing_step: Option<Step>,
    /// The positions of the keys and of the steps in the log, and which of the two stands still.
    positions: [Index; 2],
    pub stalled: Option<usize>,
    /// The rollouts whose values its files have had, and the highest index of its files.
    pub had: (BTreeSet<u64>, u64),
    /// The rollouts whose values it has lost without another write to their keys.
    lost: Vec<Index>,
}

struct Process {
    updater: Updater,
    input: Option<Input>,
    /// The next step of the update to `input`.
    step: Option<Step>,
    retry_at: Option<Duration>,
    /// The status after the last update. Only that is reported.
    status: SyncStatus,
    /// When the report is sent next.
    report_at: Duration,
}

struct Input {
    version: KeysVersion,
    steps_index: Index,
    files: Values,
    positions: [Index; 2],
}

impl Node {
    pub fn new(name: &str, prefix: &str) -> Node {
        Node {
            name: name.into(),
            target: KeyOrPrefix::prefix(prefix),
            process: None,
            files: Values::new(),
            loaded: Values::new(),
            has_staging: false,
            failing_step: None,
            positions: [Index(1); 2],
            stalled: None,
            had: Default::default(),
            lost: Vec::new(),
        }
    }

    pub fn start(&mut self) {
        let updater = Updater::new(
            "folder".into(),
            self.target.key.to_string(),
            self.has_staging,
        );
        let status = updater.status().clone();
        let report_at = Duration::ZERO;
        let new = Process {
            updater,
            input: None,
            step: None,
            retry_at: None,
            status,
            report_at,
        };
        self.process.get_or_insert(new);
    }

    /// True if an update was under way.
    pub fn crash(&mut self, rng: &mut Rng) -> bool {
        let Some(Process { step, input, .. }) = self.process.take() else {
            return false;
        };
        if let (Some(Step::Rename), Some(input)) = (step, input) {
            rename_some(&mut self.files, &input.files, rng);
        }
        step.is_some()
    }

    /// Its reads go on at a server that is behind.
    pub fn go_back(&mut self, rng: &mut Rng) {
        let position = &mut self.positions[rng.place(2)];
        position.0 = position.0.saturating_sub(rng.below(30)).max(1);
    }

    pub fn report_again(&mut self) {
        self.process
            .iter_mut()
            .for_each(|process| process.report_at = Duration::ZERO);
    }

    /// The report, if one is due.
    pub fn report(&mut self, now: Duration) -> Option<NodeReport> {
        let process = self
            .process
            .as_mut()
            .filter(|process| now >= process.report_at)?;
        process.report_at = now + REPORT_INTERVAL;
        let syncs = vec![process.status.clone()];
        Some(NodeReport {
            node: self.name.clone(),
            syncs,
            listeners: Vec::new(),
        })
    }

    /// Does one read, or one step of an update.
    pub fn work(
        &mut self,
        now: Duration,
        log: &Log,
        rng: &mut Rng,
        stats: &mut Stats,
    ) -> RuleResult {
        let Some(mut process) = self.process.take() else {
            return Ok(());
        };
        if let Some(step) = process.step {
            self.do_step(now, &mut process, step, rng);
            self.check_status(&log.model, process.updater.status())?;
            stats.count("steps of updates", 1);
        } else {
            let is_new = self.read(&mut process.input, log, rng)?;
            if let Some(Input { version, files, .. }) = &process.input
                && (is_new || process.retry_at.is_some_and(|at| now >= at))
            {
                process.step = Some(process.updater.begin(version.clone(), hash(files)));
            }
        }
        self.process = Some(process);
        self.lost.retain(|id| {
            log.model
                .ended
                .get(id)
                .is_none_or(|it| it.1 == Ending::Done)
        });
        let done = self.lost.iter().find(|id| log.model.ended.contains_key(id));
        hold("no way back", done.is_none(), || {
            format!("{} has lost {done:?}", self.name)
        })
    }

    /// False unless one of the two indexes has changed: a blocking query shows nothing else.
    fn read(
        &mut self,
        last: &mut Option<Input>,
        log: &Log,
        rng: &mut Rng,
    ) -> Result<bool, Violation> {
        let model = &log.model;
        for (which, position) in self.positions.iter_mut().enumerate() {
            let lag = model.newest().0 - position.0;
            if self.stalled != Some(which) {
                position.0 += if rng.chance(600) { lag } else { rng.below(lag) };
            }
        }
        let prefix = &self.target.key;
        let positions @ [keys_at, steps_at] = self.positions;
        let (index, rows) = log.read_at(keys_at, query::kv_list(prefix.clone()))?;
        let steps = query::node_steps(prefix.clone(), self.name.clone());
        let (steps_index, steps) = log.read_at(steps_at, steps)?;
        let Some((version, rows)) = steps.apply(index, &rows) else {
            return Ok(false);
        };
        let files = values_of(&rows);
        let selects = |id: &u64| model.rollout(Index(*id)).has_selected(&self.name, steps_at);
        let is_right = files == model.files(&self.target, &version);
        hold(
            "selection",
            version.pushes.iter().all(selects) && is_right,
            || {
                format!(
                    "{} got {files:?} as {version:?} at {positions:?}",
                    self.name
                )
            },
        )?;
        if let Some(last) = last {
            if (last.version.index, last.steps_index) == (version.index, steps_index) {
                return Ok(false);
            }
            let [old_keys_at, old_steps_at] = last.positions;
            let gone = last
                .version
                .pushes
                .iter()
                .filter(|id| !version.pushes.contains(id));
            self.lost.extend(gone.map(|id| Index(*id)).filter(|id| {
                let rollout = model.rollout(*id);
                let old = model.state(old_keys_at);
                let mut between = old_keys_at.min(keys_at).0..=old_keys_at.max(keys_at).0;
                let has_write = between.any(|at| rollout.differs(old, model.state(Index(at))));
                let is_written = rollout.written().is_some_and(|written| written <= keys_at);
                !has_write && !is_written && steps_at >= old_steps_at
            }));
        }
        *last = Some(Input {
            version,
            steps_index,
            files,
            positions,
        });
        Ok(true)
    }

    fn do_step(&mut self, now: Duration, process: &mut Process, step: Step, rng: &mut Rng) {
        let Some(Input { version, files, .. }) = &process.input else {
            return;
        };
        let fails = self.failing_step == Some(step);
        let differs = self.files != *files;
        match step {
            Step::Stage => self.has_staging |= differs && !fails,
            Step::Rename if fails => rename_some(&mut self.files, files, rng),
            Step::Rename => self.files.clone_from(files),
            Step::Reload if !fails => self.loaded.clone_from(&self.files),
            Step::Check | Step::Reload => {}
        }
        if self.files == *files {
            self.had.0.extend(&version.pushes);
            self.had.1 = self.had.1.max(version.index);
        }
        let result = if fails {
            Err(format!("{step:?} has failed"))
        } else {
            Ok(differs || step != Step::Stage)
        };
        process.step = process.updater.next(step, result);
        if process.step.is_none() {
            self.has_staging &= process.updater.owes_reload();
            process.retry_at = process.updater.retry_after().map(|after| now + after);
            if process.status != *process.updater.status() {
                process.status = process.updater.status().clone();
                process.report_at = now;
            }
        }
    }

    /// The files and the program have the version that the status names.
    fn check_status(&self, model: &Model, status: &SyncStatus) -> RuleResult {
        let Some(version) = &status.applied else {
            return Ok(());
        };
        let truth = model.files(&self.target, version);
        let is_true = self.files == truth && self.loaded == truth && status.hash == hash(&truth);
        hold("report", is_true, || {
            format!(
                "{} says {status:?}, has {:?}, uses {:?}",
                self.name, self.files, self.loaded
            )
        })
    }

    pub fn check_end(&self, model: &Model) -> RuleResult {
        let truth = model.values(&self.target, model.newest());
        hold(
            "catch up",
            self.files == truth && self.loaded == truth,
            || {
                format!(
                    "{} has {:?} and uses {:?} for {truth:?}",
                    self.name, self.files, self.loaded
                )
            },
        )
    }
}

/// A rename that ends in the middle.
fn rename_some(files: &mut Values, new: &Values, rng: &mut Rng) {
    files.extend(new.clone().into_iter().filter(|_| rng.chance(500)));
}

fn hash(files: &Values) -> String {
    format!("{files:?}")
}
