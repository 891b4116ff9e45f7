//! `kv applied`: shows which nodes have applied the keys of a prefix. `kv push -wait` and `kv undo
//! -wait` use this module to wait for those nodes.

use std::cmp::Reverse;
use std::thread::sleep;
use std::time::{Duration, Instant};

use tribune_api::push::{Applied, Listener, NodeProgress, NodeState, Written};
use tribune_cli_base::input::one_word;
use tribune_cli_base::output::{FORMAT_FLAG, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule, output};
use tribune_ordering::Order as _;
use tribune_sorted::SortedSet;

use super::requests::{KV, Requests, count};
use super::without_slash;

pub(super) const WAIT: Flag = Flag::bool(
    "wait",
    "Wait until all nodes have the keys, or have failed.",
);
pub(super) const TIMEOUT: Flag =
    Flag::text("timeout", "How long to wait for the nodes; 2m by default.");

pub const COMMAND: Command = Command {
    name: "kv applied",
    synopsis: "Shows which nodes have the keys of a prefix",
    arguments: "[options] [PREFIX]",
    help: "
Lists the nodes that apply keys below a prefix to files or programs, with the
version that each has, or its error. Clients that only follow the keys are
listed as listeners. It exits with 2 if a node does not have the newest keys.

    $ {program} kv applied app/
",
    flags: &[FORMAT_FLAG, TIMEOUT, WAIT],
    word_rule: WordRule::FlagsAnywhere,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// The exit code if the keys are written, but not all nodes have them.
pub(super) const EXIT_INCOMPLETE: u8 = 2;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(120);
/// The shortest pause between two polls. The pause grows with the time already spent waiting.
const PAUSE_MIN: Duration = Duration::from_millis(20);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A node that has just started to apply keys appears in the list within this time, so an empty
/// list is not final before then.
const NEW_NODE_TIME: Duration = Duration::from_secs(1);
/// The table that is redrawn during a wait shows at most this many nodes.
const LIVE_ROWS_MAX: usize = 10;
const HASH_CHARS: usize = 12;

pub(super) fn timeout(flags: &Parsed) -> Result<Duration, Failure> {
    Ok(flags.duration("timeout")?.unwrap_or(TIMEOUT_DEFAULT))
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let prefix = without_slash(one_word(&flags.words)?.unwrap_or_default());
    let as_json = wants_json(flags)?;
    let requests = Requests::new(console, flags)?;
    requests.require_history()?;
    let applied = if flags.bool("wait") {
        poll_until_settled(console, &requests, prefix, None, timeout(flags)?)?
    } else {
        read(&requests, prefix, Goal::Newest)?
    };
    output::show(console, as_json, &applied, describe);
    verdict(&applied, flags.bool("wait"))
}

/// Formats the nodes, the listeners and a summary, with blank lines between them.
fn describe(applied: &Applied) -> String {
    let mut sections = vec![
        nodes_table(&applied.nodes),
        listeners_table(&applied.listeners),
    ];
    let are_all_nodes_hidden = applied.incomplete && applied.nodes.is_empty();
    if !are_all_nodes_hidden {
        sections.push(summary(&applied.nodes) + "\n");
    }
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

/// The version of the keys that a node must have to count as current.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    Newest,
    /// The keys as they were written at this index.
    Index(u64),
    /// The values of the staged rollout with this id.
    Rollout(u64),
}

/// Reads how far each node is from `goal`.
pub(super) fn read(requests: &Requests, prefix: &str, goal: Goal) -> Result<Applied, Failure> {
    let mut params = vec![("recurse", String::new())];
    match goal {
        Goal::Newest => params.push(("applied", String::new())),
        Goal::Index(index) => params.push(("applied", index.to_string())),
        Goal::Rollout(id) => {
            params.push(("applied", String::new()));
            params.push(("push", id.to_string()));
        }
    }
    requests.get((KV, prefix), &params)
}

/// Waits until every node has applied `written` or has failed, and prints the result. Without
/// `written`, it waits for the newest keys.
pub(super) fn wait(
    console: &mut Console,
    requests: &Requests,
    prefix: &str,
    written: Option<Written>,
    timeout: Duration,
) -> Result<(), Failure> {
    let began = Instant::now();
    let applied = poll_until_settled(console, requests, prefix, written, timeout)?;
    report_wait(console, &applied, began)
}

/// Prints the result of a wait: the nodes that are not current, the slowest node and a summary.
/// Fails unless all nodes are current.
pub(super) fn report_wait(
    console: &mut Console,
    applied: &Applied,
    began: Instant,
) -> Result<(), Failure> {
    let mut nodes = applied.nodes.clone();
    let mut line = summary(&nodes);
    let current = nodes.iter().filter(|node| node.state == NodeState::Current);
    if let Some(slowest) = current.min_by_key(|node| node.age_ms)
        && let Some(time) = began
            .elapsed()
            .checked_sub(Duration::from_millis(slowest.age_ms))
    {
        let node = tribune_api::visible::line(&slowest.node);
        line = format!("Slowest: {node}, after {} ms\n{line}", time.as_millis());
    }
    nodes.retain(|node| node.state != NodeState::Current);
    console.print(&format!("{}{line}\n", nodes_table(&nodes)));
    verdict(applied, true)
}

/// Polls until no node is still on its way to `written`, or until the timeout. A terminal shows the
/// progress meanwhile.
pub(super) fn poll_until_settled(
    console: &mut Console,
    requests: &Requests,
    prefix: &str,
    written: Option<Written>,
    timeout: Duration,
) -> Result<Applied, Failure> {
    let began = Instant::now();
    let mut known = Vec::new();

    loop {
        let is_late = began.elapsed() >= timeout;

        let answer = match written {
            Some(written) => requests.wait(requests.client.kv().applied(prefix, written)),
            None => read(requests, prefix, Goal::Newest),
        };
        // A transient error is retried, because the servers may be electing a leader.
        let applied = match answer {
            Err(failure) if is_late || !requests.last_error_is_transient() => return Err(failure),
            applied => applied.ok(),
        };
        if let Some(mut applied) = applied {
            keep_vanished(&mut applied.nodes, known);
            known = applied.nodes.clone();
            let is_pending = applied
                .nodes
                .iter()
                .any(|node| matches!(node.state, NodeState::Behind | NodeState::Silent));
            let nodes_may_appear = applied.nodes.is_empty() && began.elapsed() < NEW_NODE_TIME;
            let is_settled = !is_pending && !nodes_may_appear;
            if is_late || is_settled {
                console.live("");
                return Ok(applied);
            }
            console.live(&live_table(&applied.nodes));
        }
        sleep((began.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Adds the `known` nodes that have disappeared from `nodes`. The servers stop listing a node whose
/// program has exited, which must not make the wait succeed.
fn keep_vanished(nodes: &mut Vec<NodeProgress>, mut known: Vec<NodeProgress>) {
    let listed: SortedSet<_> = nodes.iter().map(|node| &node.node).collect();
    known.retain(|node| !listed.contains(&node.node));
    for node in known
        .iter_mut()
        .filter(|node| node.state == NodeState::Behind)
    {
        node.state = NodeState::Silent;
        node.error = "it no longer reports".to_owned();
    }
    nodes.append(&mut known);
}

/// Fails unless every node is current. With `needs_node`, an empty list fails too, because a user
/// who waits wants proof that the keys have arrived somewhere.
fn verdict(applied: &Applied, needs_node: bool) -> Result<(), Failure> {
    if applied.incomplete {
        let hidden =
            "The token may not read all nodes that apply these keys, or not their prefixes";
        return Err(Failure {
            code: EXIT_INCOMPLETE,
            ..Failure::text(hidden)
        });
    }
    let lacks_node = needs_node && applied.nodes.is_empty();
    if lacks_node
        || applied
            .nodes
            .iter()
            .any(|node| node.state != NodeState::Current)
    {
        return Err(Failure::code(EXIT_INCOMPLETE));
    }
    Ok(())
}

fn summary(nodes: &[NodeProgress]) -> String {
    let current = nodes
        .iter()
        .filter(|node| node.state == NodeState::Current)
        .count();
    match nodes.len() {
        0 => "No node applies these keys".to_owned(),
        1 => format!("{current} of 1 node has it"),
        all => format!("{current} of {} have it", count(all, "node")),
    }
}

/// Formats the progress of a wait: the nodes that are not current, worst first, and a summary.
pub(super) fn live_table(nodes: &[NodeProgress]) -> String {
    let mut pending: Vec<_> = nodes
        .iter()
        .filter(|node| node.state != NodeState::Current)
        .cloned()
        .collect();
    pending.order_by_key(|node| Reverse(node.state));
    pending.truncate(LIVE_ROWS_MAX);
    nodes_table(&pending) + &summary(nodes)
}

fn nodes_table(nodes: &[NodeProgress]) -> String {
    let mut rows = vec![
        ["Node", "State", "Index", "Hash", "Error"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for NodeProgress {
        node,
        state,
        error,
        syncs,
        ..
    } in nodes
    {
        let indexes = syncs.iter().map(|sync| match &sync.applied {
            Some(version) if version.pushes.is_empty() => version.index.to_string(),
            Some(version) => format!("{}+push", version.index),
            None => "-".to_owned(),
        });
        let hashes = syncs
            .iter()
            .map(|sync| sync.hash.chars().take(HASH_CHARS).collect::<String>());
        let indexes = indexes.collect::<Vec<_>>().join(",");
        let hashes = hashes.collect::<Vec<_>>().join(",");
        let error = error.split_whitespace().collect::<Vec<_>>().join(" ");
        rows.push(vec![
            node.clone(),
            state.name().to_owned(),
            indexes,
            hashes,
            error,
        ]);
    }
    if nodes.is_empty() {
        String::new()
    } else {
        table(&rows)
    }
}

pub(super) fn listeners_table(listeners: &[Listener]) -> String {
    let mut rows = vec![
        ["Listener", "Node", "Key", "By"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for Listener {
        node,
        address,
        key,
        recurse,
        feed,
    } in listeners
    {
        let key = if *recurse {
            format!("{key}*")
        } else {
            key.clone()
        };
        let by = if *feed { "feed" } else { "blocking query" };
        rows.push(vec![address.clone(), node.clone(), key, by.to_owned()]);
    }
    if listeners.is_empty() {
        String::new()
    } else {
        table(&rows)
    }
}
