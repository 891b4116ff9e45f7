//! `kv steps`: lists, follows and stops staged rollouts.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use tribune_api::push::{NodeState, Rollout, RolloutState, Written};
use tribune_cli_base::input::one_word;
use tribune_cli_base::output::{FORMAT_FLAG, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, output};
use tribune_sorted::SortedSet;

use super::applied::{self, EXIT_INCOMPLETE, Goal, PAUSE_MAX};
use super::requests::{PUSH, Requests, count, failure};

pub const COMMAND: Command = Command {
    name: "kv steps",
    synopsis: "Lists, follows or stops staged rollouts",
    arguments: "[options] [PREFIX]",
    help: "
Lists the running and recently finished staged rollouts. The servers
carry them out, so they continue without the command that started them.

    $ {program} kv steps
    $ {program} kv steps -wait app/
    $ {program} kv steps -stop app/
",
    flags: &[
        FORMAT_FLAG,
        Flag::bool("stop", "Stop and undo the push of the prefix."),
        Flag::bool(
            "wait",
            "Follow the newest push of the prefix until it finishes.",
        ),
    ],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// While the command prints the progress of a `kv push` that reaches the nodes in steps, it gives
/// up if the servers have not responded for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let prefix = &tribune_file_sync::folder_prefix(one_word(&flags.words)?.unwrap_or_default());
    let as_json = wants_json(flags)?;
    let requests = Requests::new(console, flags)?;
    if flags.bool("stop") {
        requests.send::<Written>("DELETE", (PUSH, prefix), &Vec::new(), &Value::Null)?;
    }
    let all: Vec<Rollout> = requests.get((PUSH, prefix), &Vec::new())?;
    if flags.bool("wait") {
        let newest = all
            .first()
            .ok_or_else(|| failure(format!("No staged rollout for: {prefix}")))?;
        return follow(console, &requests, &newest.prefix, newest.id);
    }
    output::show(console, as_json, &all, |all| rollouts_table(all));
    Ok(())
}

fn rollouts_table(rollouts: &[Rollout]) -> String {
    let header = ["ID", "Prefix", "State", "Step", "Author", "Reason", "Error"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for push in rollouts {
        let state = match push.state {
            RolloutState::Running => "running",
            RolloutState::Done => "done",
            RolloutState::Undone => "undone",
            RolloutState::Failed => "failed",
        };
        rows.push(vec![
            push.id.to_string(),
            push.prefix.clone(),
            state.to_owned(),
            format!("{} of {}", push.step, push.steps.len() + 1),
            push.author.clone(),
            push.reason.clone(),
            push.error.clone(),
        ]);
    }
    table(&rows)
}

/// Prints the progress of the staged rollout `id` until it ends. A staged rollout is a `kv push`
/// that gives the new values to more nodes in each step.
pub(super) fn follow(
    console: &mut Console,
    requests: &Requests,
    prefix: &str,
    id: u64,
) -> Result<(), Failure> {
    let mut steps_shown = 0;
    let mut last_response_at = Instant::now();
    loop {
        match requests.get::<Vec<Rollout>>((PUSH, prefix), &Vec::new()) {
            Ok(all) => {
                let push = all.into_iter().find(|push| push.id == id);
                let push =
                    push.ok_or_else(|| failure("the servers no longer list this staged rollout"))?;
                for step in steps_shown..push.step {
                    console.live("");
                    console.line(&step_line(&push, step));
                }
                steps_shown = push.step;
                last_response_at = Instant::now();
                if push.state != RolloutState::Running {
                    console.live("");
                    return report_end(console, requests, &push);
                }
                show_nodes(console, requests, &push);
            }
            Err(failure)
                if last_response_at.elapsed() > SILENCE_MAX
                    || !requests.last_error_is_transient() =>
            {
                return Err(failure);
            }
            Err(_) => {}
        }
        sleep(PAUSE_MAX / 2);
    }
}

fn step_line(push: &Rollout, step: usize) -> String {
    const NAMES_MAX: usize = 5;
    let nodes = match push.steps.get(step) {
        Some(nodes) if nodes.len() <= NAMES_MAX => nodes.join(", "),
        Some(nodes) => count(nodes.len(), "node"),
        None => format!("all nodes and readers, at index {}", push.written),
    };
    format!("Step {} of {}: {nodes}", step + 1, push.steps.len() + 1)
}

/// Shows on a terminal which nodes have applied the new values. It lists only the nodes that the
/// rollout `push` has included so far.
fn show_nodes(console: &mut Console, requests: &Requests, push: &Rollout) {
    if !console.is_terminal() {
        return;
    }
    // A rollout first gives the new values only to selected nodes. Its last step writes them to the
    // KV store, and from then on all nodes must apply them.
    let is_written = push.written > 0;
    let goal = if is_written {
        Goal::Index(push.written)
    } else {
        Goal::Rollout(push.id)
    };
    let Ok(mut applied) = applied::read(requests, &push.prefix, goal) else {
        return;
    };
    if !is_written {
        let selected: SortedSet<_> = push.steps.iter().take(push.step).flatten().collect();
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
        text += ". The health checks come after the hold";
    }
    console.live(&text);
}

fn report_end(console: &mut Console, requests: &Requests, push: &Rollout) -> Result<(), Failure> {
    let what = match push.state {
        RolloutState::Undone => "stopped and undone",
        RolloutState::Failed => "stopped",
        // The rollout has succeeded. `keys: 0` turns off the check that no later write has
        // overwritten its values, because the servers have already checked that.
        _ => {
            let written = Some(Written {
                index: push.written,
                keys: 0,
            });
            return applied::wait(console, requests, &push.prefix, written, Duration::ZERO);
        }
    };
    let text = format!("The push was {what} at step {}: {}", push.step, push.error);
    Err(Failure {
        code: EXIT_INCOMPLETE,
        ..Failure::text(text)
    })
}
