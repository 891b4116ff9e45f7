//! `kv steps`: lists, follows and stops staged rollouts.
//!
//! A staged rollout is a `kv push` that gives the new values to selected nodes, step by step. One
//! more step then writes them to the KV store, where everyone sees them.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use tribune_api::push::{NodeState, Rollout, RolloutState, Written};
use tribune_cli_base::input::one_word;
use tribune_cli_base::output::{FORMAT_FLAG, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, output};
use tribune_sorted::SortedSet;

use crate::applied::{self, EXIT_INCOMPLETE, Goal, PAUSE_MAX};
use crate::requests::{PUSH, Params, Requests, count, failure};

pub const COMMAND: Command = Command {
    name: "kv steps",
    synopsis: "Lists, follows or stops staged rollouts",
    arguments: "[options] [PREFIX]",
    help: "
Lists the staged rollouts of `{program} kv push` that are running or have
recently finished. The servers carry out a rollout, so it continues even if
the command that started it exits.

    $ {program} kv steps
    $ {program} kv steps -wait app/
    $ {program} kv steps -stop app/
",
    flags: &[
        FORMAT_FLAG,
        Flag::bool("stop", "Stop the rollout for the prefix, and roll it back."),
        Flag::bool(
            "wait",
            "Follow the newest rollout for the prefix until it finishes.",
        ),
    ],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// `follow` gives up on a staged rollout if the servers have not responded for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let prefix = &tribune_file_sync::folder_prefix(one_word(&flags.words)?.unwrap_or_default());
    let as_json = wants_json(flags)?;
    let requests = Requests::new(console, flags)?;
    if flags.bool("stop") {
        requests.send::<Written>("DELETE", (PUSH, prefix), &Params::new(), &Value::Null)?;
    }
    let rollouts: Vec<Rollout> = requests.get((PUSH, prefix), &Params::new())?;
    if flags.bool("wait") {
        let newest = rollouts
            .first()
            .ok_or_else(|| failure(format!("No staged rollout for: {prefix}")))?;
        return follow(console, &requests, &newest.prefix, newest.id);
    }
    output::show(console, as_json, &rollouts, |rollouts| {
        rollouts_table(rollouts)
    });
    Ok(())
}

fn rollouts_table(rollouts: &[Rollout]) -> String {
    let header = ["ID", "Prefix", "State", "Step", "Author", "Reason", "Error"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for rollout in rollouts {
        let state = match rollout.state {
            RolloutState::Running => "running",
            RolloutState::Done => "done",
            RolloutState::Undone => "undone",
            RolloutState::Failed => "failed",
        };
        rows.push(vec![
            rollout.id.to_string(),
            rollout.prefix.clone(),
            state.to_owned(),
            format!("{} of {}", rollout.step, step_count(rollout)),
            rollout.author.clone(),
            rollout.reason.clone(),
            rollout.error.clone(),
        ]);
    }
    table(&rows)
}

/// Prints the progress of the staged rollout `id` until it ends.
pub(super) fn follow(
    console: &mut Console,
    requests: &Requests,
    prefix: &str,
    id: u64,
) -> Result<(), Failure> {
    let mut steps_shown = 0;
    let mut last_response_at = Instant::now();
    loop {
        match requests.get::<Vec<Rollout>>((PUSH, prefix), &Params::new()) {
            Ok(rollouts) => {
                let rollout = rollouts
                    .into_iter()
                    .find(|rollout| rollout.id == id)
                    .ok_or_else(|| failure("the servers no longer list this staged rollout"))?;
                // `rollout.step` counts from 1, so it is also the number of steps that have begun.
                for step_index in steps_shown..rollout.step {
                    clear_progress(console);
                    console.line(&step_line(&rollout, step_index));
                }
                steps_shown = rollout.step;
                last_response_at = Instant::now();
                if rollout.state != RolloutState::Running {
                    clear_progress(console);
                    return report_end(console, requests, &rollout);
                }
                show_nodes(console, requests, &rollout);
            }
            Err(error) => {
                let is_silent_too_long = last_response_at.elapsed() > SILENCE_MAX;
                if is_silent_too_long || !requests.last_error_is_transient() {
                    return Err(error);
                }
            }
        }
        sleep(PAUSE_MAX / 2);
    }
}

/// Erases the progress lines that `show_nodes` has drawn on the terminal.
fn clear_progress(console: &mut Console) {
    console.live("");
}

/// Returns the number of steps in a staged rollout. `rollout.steps` lacks the final one, which
/// writes the values to the KV store.
fn step_count(rollout: &Rollout) -> usize {
    rollout.steps.len() + 1
}

/// Formats a line that says which nodes get the new KV values in one step of a staged rollout.
fn step_line(rollout: &Rollout, step_index: usize) -> String {
    const NAMES_MAX: usize = 5;
    let nodes = match rollout.steps.get(step_index) {
        Some(nodes) if nodes.len() <= NAMES_MAX => nodes.join(", "),
        Some(nodes) => count(nodes.len(), "node"),
        None => format!("all nodes and readers, at index {}", rollout.written),
    };
    let number = step_index + 1;
    format!("Step {number} of {}: {nodes}", step_count(rollout))
}

/// Shows on a terminal which nodes have applied the new values. It lists only the nodes that the
/// rollout has included so far.
fn show_nodes(console: &mut Console, requests: &Requests, rollout: &Rollout) {
    if !console.is_terminal() {
        return;
    }
    // To ask which nodes have the new values, we must identify those values. Until its last step,
    // only the rollout holds them, so we use its id. That step writes them to the KV store, and
    // from then on we use the index of that write.
    let is_written = rollout.written > 0;
    let goal = if is_written {
        Goal::Index(rollout.written)
    } else {
        Goal::Rollout(rollout.id)
    };
    let Ok(mut applied) = applied::read(requests, &rollout.prefix, goal) else {
        return;
    };
    if !is_written {
        // A rollout lists the names of its nodes in lower case.
        let selected: SortedSet<_> = rollout.steps.iter().take(rollout.step).flatten().collect();
        applied
            .nodes
            .retain(|progress| selected.contains(&&progress.node.to_lowercase()));
    }
    let mut text = applied::live_table(&applied.nodes);
    if applied
        .nodes
        .iter()
        .all(|node| node.state == NodeState::Current)
    {
        // The hold is the wait before a step's health checks, which `kv push -hold` sets.
        text += ". The health checks come after the hold";
    }
    console.live(&text);
}

/// Prints the outcome of a staged rollout. Fails if the rollout was stopped before it completed.
fn report_end(
    console: &mut Console,
    requests: &Requests,
    rollout: &Rollout,
) -> Result<(), Failure> {
    let what = match rollout.state {
        RolloutState::Undone => "stopped and undone",
        RolloutState::Failed => "stopped",
        _ => return report_success(console, requests, rollout),
    };
    let text = format!(
        "The push was {what} at step {}: {}",
        rollout.step, rollout.error
    );
    Err(Failure {
        code: EXIT_INCOMPLETE,
        ..Failure::text(text)
    })
}

/// Prints which nodes have applied the values of a completed rollout, without waiting for them.
fn report_success(
    console: &mut Console,
    requests: &Requests,
    rollout: &Rollout,
) -> Result<(), Failure> {
    // A nonzero `Written::keys` would make the servers check whether a later write has changed any
    // of the written keys. Zero skips that check. It is not needed, because the servers fail a
    // rollout whose keys are overwritten while it runs.
    let skip_overwrite_check = 0;
    let written = Some(Written {
        index: rollout.written,
        keys: skip_overwrite_check,
    });
    let no_wait = Duration::ZERO;
    applied::wait(console, requests, &rollout.prefix, written, no_wait)
}
