//! `kv steps`: lists, follows and stops staged rollouts.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use tribune_api::push::{NodeState, Rollout, RolloutState, Written};
use tribune_cli_base::input::one_word;
use tribune_cli_base::output::{FORMAT_FLAG, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, output};
use tribune_sorted::SortedSet;

use super::applied::{self, EXIT_INCOMPLETE, PAUSE_MAX};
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

/// The command gives up after this time without an answer.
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
    output::show(console, as_json, &all, |all| {
        let row = |push: &Rollout| {
            let state = match push.state {
                RolloutState::Running => "running",
                RolloutState::Done => "done",
                RolloutState::Undone => "undone",
                RolloutState::Failed => "failed",
            };
            let step = format!("{} of {}", push.step, push.steps.len() + 1);
            let texts = [
                &push.prefix,
                state,
                &step,
                &push.author,
                &push.reason,
                &push.error,
            ];
            [push.id.to_string()]
                .into_iter()
                .chain(texts.map(str::to_owned))
                .collect()
        };
        let head =
            ["ID", "Prefix", "State", "Step", "Author", "Reason", "Error"].map(str::to_owned);
        table(
            &[head.into()]
                .into_iter()
                .chain(all.iter().map(row))
                .collect::<Vec<_>>(),
        )
    });
    Ok(())
}

/// Shows a push until it has ended.
pub(super) fn follow(
    console: &mut Console,
    requests: &Requests,
    prefix: &str,
    id: u64,
) -> Result<(), Failure> {
    let mut shown = 0;
    let mut heard_at = Instant::now();
    loop {
        match requests.get::<Vec<Rollout>>((PUSH, prefix), &Vec::new()) {
            Ok(all) => {
                let push = all.into_iter().find(|push| push.id == id);
                let push = push.ok_or_else(|| failure("the servers no longer know the push"))?;
                for step in shown..push.step {
                    console.live("");
                    console.line(&step_line(&push, step));
                }
                shown = push.step;
                heard_at = Instant::now();
                if push.state != RolloutState::Running {
                    console.live("");
                    return end(console, requests, &push);
                }
                show_nodes(console, requests, &push);
            }
            Err(failure) if heard_at.elapsed() > SILENCE_MAX || !requests.may_pass() => {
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

fn show_nodes(console: &mut Console, requests: &Requests, push: &Rollout) {
    let goal = match push.written {
        0 => ("push", push.id.to_string()),
        index => ("applied", index.to_string()),
    };
    if console.is_terminal()
        && let Ok(mut applied) = applied::read(requests, &push.prefix, goal)
    {
        let selected: SortedSet<_> = push.steps.iter().take(push.step).flatten().collect();
        applied
            .nodes
            .retain(|it| push.written > 0 || selected.contains(&&it.node.to_lowercase()));
        let is_held = applied
            .nodes
            .iter()
            .all(|node| node.state == NodeState::Current);
        let hold = if is_held {
            ". The health checks come after the hold"
        } else {
            ""
        };
        console.live(&(applied::live_table(&applied.nodes) + hold));
    }
}

fn end(console: &mut Console, requests: &Requests, push: &Rollout) -> Result<(), Failure> {
    let what = match push.state {
        RolloutState::Undone => "stopped and undone",
        RolloutState::Failed => "stopped",
        // The servers have checked that nobody replaced the values.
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
