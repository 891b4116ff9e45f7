//! `kv applied`: which nodes have the keys of a prefix. Pushes wait for the same.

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
/// The first pause between two looks. It grows with the time so far.
const PAUSE_MIN: Duration = Duration::from_millis(20);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);
/// A node that has just begun to apply keys is known after this time.
const NEW_NODE_TIME: Duration = Duration::from_secs(1);
/// A live table has so many nodes.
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
        settle(console, &requests, prefix, None, timeout(flags)?)?
    } else {
        read(&requests, prefix, ("applied", String::new()))?
    };
    output::show(
        console,
        as_json,
        &applied,
        |Applied {
             nodes,
             listeners,
             incomplete,
         }| {
            let summary = if *incomplete && nodes.is_empty() {
                String::new()
            } else {
                summary(nodes) + "\n"
            };
            let tables = [nodes_table(nodes), listeners_table(listeners), summary];
            tables
                .into_iter()
                .filter(|table| !table.is_empty())
                .collect::<Vec<_>>()
                .join("\n")
        },
    );
    verdict(&applied, flags.bool("wait"))
}

/// `goal` is a parameter: `applied` with an index, or `push` with an id.
pub(super) fn read(
    requests: &Requests,
    prefix: &str,
    goal: (&'static str, String),
) -> Result<Applied, Failure> {
    let mut params = vec![("recurse", String::new())];
    params.extend((goal.0 != "applied").then(|| ("applied", String::new())));
    params.push(goal);
    requests.get((KV, prefix), &params)
}

/// Waits until all nodes have what was written, or else the newest keys, or cannot, and says which.
pub(super) fn wait(
    console: &mut Console,
    requests: &Requests,
    prefix: &str,
    written: Option<Written>,
    timeout: Duration,
) -> Result<(), Failure> {
    let began = Instant::now();
    let applied = settle(console, requests, prefix, written, timeout)?;
    conclude(console, &applied, began)
}

/// Shows the end of a wait that began at this time.
pub(super) fn conclude(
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

pub(super) fn settle(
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
        // The servers may be electing a leader.
        let answer = match written {
            Some(written) => requests.wait(requests.client.kv().applied(prefix, written)),
            None => read(requests, prefix, ("applied", String::new())),
        };
        let applied = match answer {
            Err(failure) if is_late || !requests.may_pass() => return Err(failure),
            applied => applied.ok(),
        };
        if let Some(mut applied) = applied {
            keep_vanished(&mut applied.nodes, known);
            known = applied.nodes.clone();
            let mut states = applied.nodes.iter().map(|node| node.state);
            let is_open = states
                .any(|state| matches!(state, NodeState::Behind | NodeState::Silent))
                || applied.nodes.is_empty() && began.elapsed() < NEW_NODE_TIME;
            if is_late || !is_open {
                console.live("");
                return Ok(applied);
            }
            console.live(&live_table(&applied.nodes));
        }
        sleep((began.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// A node whose program has ended is no longer listed. That must not turn a wait into a success.
fn keep_vanished(nodes: &mut Vec<NodeProgress>, mut known: Vec<NodeProgress>) {
    let listed = SortedSet::from_iter(nodes.iter().map(|node| &node.node));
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

/// Whoever waits wants a proof, and no node is none.
fn verdict(
    Applied {
        nodes, incomplete, ..
    }: &Applied,
    needs_node: bool,
) -> Result<(), Failure> {
    let hidden = "The token may not read all nodes that apply these keys, or not their prefixes";
    let is_current = nodes.iter().all(|node| node.state == NodeState::Current);
    match is_current && !(needs_node && nodes.is_empty()) {
        _ if *incomplete => Err(Failure {
            code: EXIT_INCOMPLETE,
            ..Failure::text(hidden)
        }),
        true => Ok(()),
        false => Err(Failure::code(EXIT_INCOMPLETE)),
    }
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

/// The worst nodes, and the number of good ones.
pub(super) fn live_table(nodes: &[NodeProgress]) -> String {
    let mut open: Vec<_> = nodes
        .iter()
        .filter(|it| it.state != NodeState::Current)
        .cloned()
        .collect();
    open.order_by_key(|node| Reverse(node.state));
    open.truncate(LIVE_ROWS_MAX);
    nodes_table(&open) + &summary(nodes)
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
        let [indexes, hashes] = [Vec::from_iter(indexes), hashes.collect()].map(|it| it.join(","));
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
