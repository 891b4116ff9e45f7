//! The safety rules of pushes: writes do not mix, an undo does not revive a failed push, a step
//! passes on evidence, a wait proves the content, and a dry run predicts the real call.

use tribune_api::push::Written;
use tribune_state::backup::{BackupCommand, RestoreScope};
use tribune_state::history::{DryRunRequest, HistoryCommand, KeyOrPrefix};
use tribune_state::push::{HeldReport, NodeState, PushCommand, TargetVersion, progress};
use tribune_state::{Command, Index, Key, Outcome, query};

use super::log::Log;
use super::model::{Ending, Model, Rollout, overlap};
use crate::violation::{RuleResult, Violation, hold};

/// The store remembers at least so many ended rollouts.
const REMEMBERED: usize = 8;

/// Checks a write against the model before it. True if one of these rules may refuse it.
pub fn check_write(model: &Model, command: &Command, is_done: bool) -> Result<bool, Violation> {
    let (target, cas) = match command {
        Command::Push(
            push @ (PushCommand::Finish { prefix, .. } | PushCommand::FinishIf { prefix, .. }),
        ) => (KeyOrPrefix::prefix(prefix.clone()), push.cas()),
        Command::Backup(BackupCommand::Finish {
            scope: RestoreScope::Keys(prefix),
            ..
        }) => (KeyOrPrefix::prefix(prefix.clone()), None),
        Command::History(HistoryCommand::Undo { target, .. }) => (target.clone(), None),
        Command::History(HistoryCommand::Purge(target)) => {
            return Ok(model
                .running
                .values()
                .any(|it| it.written().is_some() && changes(it, target)));
        }
        _ => return Ok(false),
    };
    let is_staged = model
        .running
        .values()
        .any(|it| overlap(&it.prefix, &target.key));
    let newer = model
        .past
        .keys(&target)
        .filter(|key| cas.is_some_and(|cas| model.past.last_change(key) > cas))
        .filter(|key| !model.held.contains(key));
    let newer = Vec::from_iter(newer);
    let keys = model.state(model.newest());
    // The store may have forgotten a deleted key.
    let mixes = is_staged || newer.iter().any(|key| keys.contains_key(key));
    hold("no mix", !(is_done && mixes), || {
        format!("{command:?} after changes of {newer:?}")
    })?;
    let is_of_last = matches!(
        command,
        Command::History(HistoryCommand::Undo { index: None, .. })
    );
    Ok(is_staged || !newer.is_empty() || is_of_last && check_undo(model, &target, is_done)?)
}

fn changes(rollout: &Rollout, target: &KeyOrPrefix) -> bool {
    rollout.edits.keys().any(|key| target.has(&key.0))
}

fn check_undo(model: &Model, target: &KeyOrPrefix, is_done: bool) -> Result<bool, Violation> {
    let Some(index) = model.past.before_last(target) else {
        return Ok(true);
    };
    let then = model.state(index);
    let now = model.values(target, model.newest());
    let last = Index(index.0 + 1);
    let is_wrong = |(id, (rollout, ending)): (&Index, &(Rollout, Ending))| {
        let returns = |(key, (value, at)): (&Key, &(u64, Index))| {
            Some(*at) == rollout.written()
                && target.has(&key.0)
                && model.past.has_history(key)
                && !(target.is_prefix && model.is_spared(target, key, index))
                && now.get(key) != Some(value)
        };
        let undoes_twice = *ending == Ending::Undone && (last < *id || last == rollout.ended_at);
        *ending != Ending::Done
            && changes(rollout, target)
            && (undoes_twice || then.iter().any(returns))
    };
    let must_refuse = model.ended.iter().rev().take(REMEMBERED).any(is_wrong);
    hold("failed push", !(is_done && must_refuse), || {
        format!("an undo of {target:?} to {index:?}")
    })?;
    Ok(model.ended.iter().any(is_wrong))
}

/// A step passes. No selected node may have left or lost its service since it got the values, and
/// nobody may have replaced them.
pub fn check_evidence(model: &Model, id: Index, rollout: &Rollout) -> RuleResult {
    // A service that started only during the step may also end.
    let is_late = |node| {
        model
            .gone_until
            .get(node)
            .is_some_and(|index| rollout.has_selected(node, *index))
    };
    let gone = model
        .gone
        .iter()
        .find(|(node, index)| rollout.has_selected(node, **index) && !is_late(*node));
    let is_replaced = rollout.differs(
        model.state(rollout.written().unwrap_or(id)),
        model.state(model.newest()),
    );
    hold("evidence", gone.is_none() && !is_replaced, || {
        format!("{gone:?} is gone; {rollout:?}")
    })
}

/// Each node that counts as current for a write has reported files with its values.
pub fn check_wait(log: &Log, written: Written, reports: &[HeldReport]) -> RuleResult {
    let model = &log.model;
    let index = Index(written.index);
    let all = Key::default();
    let goal = TargetVersion::written(written, log.read(query::intact_keys(all.clone(), index))?);
    for follower in log.read(query::followers(all))? {
        let found = progress(
            &follower,
            reports.iter().find(|it| it.report.node == follower.node),
            goal,
        );
        for sync in found
            .syncs
            .iter()
            .filter(|_| found.state == NodeState::Current)
        {
            let target = KeyOrPrefix::prefix(sync.prefix.as_str());
            let files = model.files(&target, &sync.applied.clone().unwrap_or_default());
            let [before, after] = [Index(index.0 - 1), index].map(|at| model.values(&target, at));
            let mut changed = before
                .keys()
                .chain(after.keys())
                .filter(|key| before.get(key) != after.get(key));
            hold(
                "wait",
                changed.all(|key| files.get(key) == after.get(key)),
                || format!("{found:?} has {files:?} for {after:?}"),
            )?;
        }
    }
    Ok(())
}

/// Commits a write of the operator after its dry run.
pub fn commit_after_dry_run(log: &mut Log, command: Command) -> Result<Outcome, Violation> {
    let trial = match command.clone() {
        Command::History(HistoryCommand::Undo { target, index, cas }) => {
            DryRunRequest::Undo { target, index, cas }
        }
        Command::Push(PushCommand::FinishIf { prefix, cas, .. }) => DryRunRequest::Push {
            prefix,
            cas: Some(cas),
        },
        _ => return log.commit(command),
    };
    // The trial of a push does not see its parts, its plan or the conditions of its edits.
    let has_other_risks = matches!(&command,
        Command::Push(PushCommand::FinishIf { staged, edits, plan, .. })
            if *staged > 0 || plan.is_some() || edits.iter().any(|edit| edit.expected.is_some()));
    let predicted = log.read(query::kv_trial(trial.clone()))?;
    let outcome = log.commit(command)?;
    let is_right = match (&predicted, &outcome, &trial) {
        (Err(_), Outcome::Refused(_), _) => true,
        (Ok(_), Outcome::Refused(_), _) => has_other_risks,
        (Ok(_), Outcome::Written { .. }, DryRunRequest::Push { .. }) => true,
        (Ok(changes), Outcome::Written { keys, .. }, _) => changes.len() as u64 == *keys,
        _ => false,
    };
    hold("dry run", is_right, || {
        format!("{predicted:?}, but {outcome:?} for {trial:?}")
    })?;
    Ok(outcome)
}
