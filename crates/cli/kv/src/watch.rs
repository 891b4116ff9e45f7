//! `watch`: shows data of the cluster once, or runs a program at each change.
//!
//! The flags become a `WatchPlan`, which `show_once` or `follow` runs. `-feed` is a separate mode,
//! `run_feed`, which prints a stream of events.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use serde_json::{Map, Value, json};
use tribune_api::operator::datacenter::ALL_DATACENTERS;
use tribune_cli_base::console::runtime;
use tribune_cli_base::output::json;
use tribune_cli_base::signals::Signals;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::Client;
use tribune_client::feed::Feed;
use tribune_watch::{Change, Exec, Runner, WatchPlan};

use crate::watch_handler::{self, HandlerEnd};

pub const COMMAND: Command = Command {
    name: "watch",
    synopsis: "Shows cluster data, or runs a program on each change",
    arguments: "[options] [child...]",
    help: "
Watches keys, services, nodes, checks or events. Without a program, the
command prints the current data as JSON and exits.

    $ {program} watch -type=key -key=web/motd

With a program, the command runs it once at the start and again after every
change. The program gets the JSON on standard input, and the index in
CONSUL_INDEX. Signals are forwarded to the program, and the command exits if
the program fails.

    $ {program} watch -type=service -service=web -passingonly=1 ./reload.sh
    $ {program} watch -type=query -name=db ./reload.sh
    $ {program} watch -type=event -name=deploy -shell=false cat

With -feed, the command prints the current entries of some topics and then
every change, with one line of JSON for each event. The topics are
service:NAME, services, nodes, kv:PREFIX, key:NAME, checks, checks:node:NAME
and checks:service:NAME.

    $ {program} watch -feed service:web kv:web/
",
    flags: &[
        Flag::bool(
            "feed",
            "Stream the changes to the topics that you give as arguments.",
        ),
        Flag::text(
            "filter",
            "Include only the entries that match this filter expression.",
        ),
        Flag::text(
            "from",
            "Where -feed starts: the ID of an event, an index, or now. By default, it starts with \
             the current entries.",
        ),
        Flag::text("key", "The key, for -type=key."),
        Flag::text(
            "name",
            "With -type=query: the prepared query. With -type=event: the name of the events to \
             watch.",
        ),
        Flag::text(
            "passingonly",
            "With -type=service: true lists only instances that pass their checks.",
        ),
        Flag::text("prefix", "The key prefix, for -type=keyprefix."),
        Flag::text(
            "service",
            "The name of the service, for -type=service or -type=checks.",
        ),
        Flag::text(
            "service-id",
            "The ID of a service on this agent, for -type=agent_service.",
        ),
        Flag::bool(
            "shell",
            "Run the program with $SHELL or /bin/sh; true by default.",
        ),
        Flag::text(
            "state",
            "With -type=checks: the state to watch, which is passing, warning, critical or any.",
        ),
        Flag::list("tag", "A tag that instances must have; may be repeated."),
        Flag::text(
            "type",
            "What to watch: key, keyprefix, services, nodes, service, checks, event, query, \
             agent_service, connect_roots or connect_leaf.",
        ),
        Flag::text(
            "values",
            "What a -feed event includes: new (the default) for the new value, both for the old \
             value too, or hash for only a hash.",
        ),
    ],
    word_rule: WordRule::Program,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// The usual signals as Go names them.
const SIGNAL_NAMES: [(i32, &str); 5] = [
    (1, "hangup"),
    (2, "interrupt"),
    (6, "aborted"),
    (9, "killed"),
    (15, "terminated"),
];

const SHELL_DEFAULT: &str = "/bin/sh";

/// Runs the `watch` command.
///
/// Source: Consul's output for this command, in transcripts/cli/watch.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if flags.bool("feed") {
        return run_feed(console, flags);
    }
    if let Some(flag) = ["from", "values"]
        .iter()
        .find(|flag| flags.text(flag).is_some())
    {
        return Err(Failure::text(format!("-{flag} needs -feed")));
    }
    let plan = plan(flags)?;
    let client = console.client(flags)?;
    // Fail at once if the agent is unreachable. After this first request, the watch retries on
    // errors.
    //
    // The request only tests the agent. So if the watch covers all datacenters, it goes to the
    // agent's own datacenter alone.
    let is_for_all_datacenters = flags.text("datacenter") == Some(ALL_DATACENTERS);
    let probe_client = if is_for_all_datacenters {
        console.client(&flags.without("datacenter"))?
    } else {
        client.clone()
    };
    console.wait(
        probe_client.status().leader(),
        "Error querying Consul agent",
    )?;
    let runner = Runner::new(plan);
    match program(console, flags) {
        Some(program) => runtime()?.block_on(follow(console, runner, &client, &program)),
        None => runtime()?.block_on(show_once(console, runner, &client)),
    }
}

/// Runs `watch -feed`. Its arguments name the data to follow, such as `service:web` or `kv:web/`.
/// It prints the current state of that data, and then each change to it.
fn run_feed(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    // Flag parsing normally stops at the first argument, which names a program to run with its own
    // flags. With `-feed`, the arguments name data to watch instead, so parse the later flags too.
    let reparsed = flags.clone().with_later_flags(&COMMAND.all_flags());
    let flags = reparsed
        .as_ref()
        .map_err(|error| Failure::with_usage(error.to_string()))?;
    let conflicting_flags = [
        "type",
        "key",
        "prefix",
        "service",
        "service-id",
        "state",
        "name",
        "passingonly",
        "tag",
    ];
    let has_conflicting_flag = conflicting_flags
        .iter()
        .any(|flag| flags.text(flag).is_some());
    if flags.words.is_empty() || has_conflicting_flag {
        return Err(Failure::text(
            "-feed takes topics and no -type, such as: -feed service:web",
        ));
    }
    let mut feed =
        Feed::new(&console.client(flags)?, &flags.words).after(flags.text_or("from", ""));
    for name in ["filter", "values"] {
        feed = feed.option(name, flags.text_or(name, ""));
    }
    runtime()?.block_on(print_feed(console, feed))
}

/// Prints each event as one line of JSON, until the output is closed.
async fn print_feed(console: &mut Console, mut feed: Feed) -> Result<(), Failure> {
    let mut has_printed_event = false;
    while !console.is_output_closed && console.write_error.is_none() {
        match feed.next_json().await {
            Ok((name, data)) => {
                let head = json!({ "Event": name, "ID": feed.last_id() }).to_string();
                console.data(merged_line(&head, &data).as_bytes());
                has_printed_event = true;
            }
            Err(error) if has_printed_event && error.is_transient() => {
                console.error(&format!("Watch errored: {error}"));
            }
            Err(error) => return Err(Failure::text(format!("Error reading the feed: {error}"))),
        }
    }
    Ok(())
}

/// Merges the JSON objects `head` and `data` into one line, without parsing them. `data` is left
/// out if it is not an object with at least one member.
fn merged_line(head: &str, data: &str) -> String {
    match data.strip_prefix('{') {
        Some(members) if members.trim() != "}" => {
            let unclosed_head = head.trim_end_matches('}');
            format!("{unclosed_head},{members}\n")
        }
        _ => format!("{head}\n"),
    }
}

/// Converts the flags to the description of what to watch.
fn plan(flags: &Parsed) -> Result<WatchPlan, Failure> {
    let mut parameters = Map::new();
    // Use `flags.given` for these flags, so that an empty one such as `-key=` counts as absent.
    for flag in [
        "type", "key", "prefix", "service", "state", "name", "filter",
    ] {
        if let Some(text) = flags.given(flag) {
            parameters.insert(flag.to_owned(), text.into());
        }
    }
    if let Some(id) = flags.given("service-id") {
        parameters.insert("service_id".to_owned(), id.into());
    }
    if !flags.list("tag").is_empty() {
        parameters.insert("tag".to_owned(), flags.list("tag").into());
    }
    if let Some(text) = flags.given("passingonly") {
        let is_passing_only = tribune_api::flags::parse_bool(text).ok_or_else(|| {
            let why = format!("strconv.ParseBool: parsing {text:?}: invalid syntax");
            Failure::text(format!("Failed to parse passingonly flag: {why}"))
        })?;
        if is_passing_only {
            parameters.insert("passingonly".to_owned(), Value::Bool(true));
        }
    }
    if !parameters.contains_key("type") {
        return Err(Failure::with_usage("Watch type must be specified"));
    }
    WatchPlan::parse(parameters).map_err(|error| Failure::text(error.to_string()))
}

/// Returns the program to run at each change, or `None` if the value is only to be shown once.
fn program(console: &Console, flags: &Parsed) -> Option<Exec> {
    let words = &flags.words;
    if words.is_empty() {
        return None;
    }
    let uses_shell = flags.text("shell").is_none() || flags.bool("shell");
    let args = if uses_shell {
        let shell = console.non_empty_variable("SHELL");
        let shell = shell.unwrap_or_else(|| SHELL_DEFAULT.to_owned());
        vec![shell, "-c".to_owned(), words.join(" ")]
    } else {
        words.clone()
    };
    Some(Exec {
        args,
        timeout: Exec::TIMEOUT,
    })
}

async fn show_once(
    console: &mut Console,
    mut runner: Runner,
    client: &Client,
) -> Result<(), Failure> {
    loop {
        match runner.next_over_http(client).await {
            Ok(change) => {
                json(console, &change.value);
                return Ok(());
            }
            Err(error) => {
                console.error(&format!("Watch errored: {error}"));
                if !error.is_transient() {
                    return Err(Failure::code(1));
                }
            }
        }
    }
}

/// Runs the program at each change, until it fails or a signal ends the command.
async fn follow(
    console: &mut Console,
    mut runner: Runner,
    client: &Client,
    program: &Exec,
) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    loop {
        let change = tokio::select! {
            biased;
            _ = signals.next() => return Ok(()),
            change = next_change(console, &mut runner, client) => change,
        };
        let why = match watch_handler::run(program, &change, &mut signals).await {
            Ok(HandlerEnd::Stopped) => return Ok(()),
            Ok(HandlerEnd::Exited(status)) if status.success() => continue,
            Ok(HandlerEnd::Exited(status)) => how_ended(status),
            Err(error) => error.to_string(),
        };
        return Err(Failure::text(format!("Error executing handler: {why}")));
    }
}

/// Waits for the next change. Errors are printed and retried.
async fn next_change(console: &mut Console, runner: &mut Runner, client: &Client) -> Change {
    loop {
        match runner.next_over_http(client).await {
            Ok(change) => return change,
            Err(error) => console.error(&format!("Watch errored: {error}")),
        }
    }
}

/// Describes an exit status in Go's wording, as Consul does.
fn how_ended(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => match SIGNAL_NAMES.iter().find(|(number, _)| *number == signal) {
            Some((_, name)) => format!("signal: {name}"),
            None => format!("signal {signal}"),
        },
        (None, None) => status.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use tribune_cli_base::flags;

    use super::*;

    fn parse(line: &str) -> Result<WatchPlan, Failure> {
        let words: Vec<String> = line.split_whitespace().map(str::to_string).collect();
        plan(&flags::parse(&COMMAND.all_flags(), &words).unwrap())
    }

    #[test]
    fn flags_make_the_plan() {
        let found = parse("-type=service -service=web -tag=a -tag=b -passingonly=1").unwrap();
        assert_eq!(found.target, "/v1/health/service/web?tag=a&tag=b&passing=1");
        let found = parse("-type=agent_service -service-id=web1").unwrap();
        assert_eq!(found.target, "/v1/agent/service/web1");
        // A flag that is empty is one that was not given.
        assert!(parse("-type=nodes -key= -passingonly=").is_ok());
        assert!(parse("-type=nodes -service-id=").is_ok());
    }

    /// Source: transcripts/cli/watch.txt.
    #[test]
    fn an_invalid_plan_returns_the_reason() {
        let text = |line: &str| parse(line).unwrap_err().text.unwrap();
        assert_eq!(text(""), "Watch type must be specified");
        assert_eq!(text("-type=key"), "Must specify a single key to watch");
        let expected = "Failed to parse passingonly flag: \
                        strconv.ParseBool: parsing \"x\": invalid syntax";
        assert_eq!(text("-type=key -key=w -passingonly=x"), expected);
    }

    #[test]
    fn an_event_is_printed_as_one_json_object_whatever_its_data() {
        let head = r#"{"Event":"kv"}"#;
        assert_eq!(
            merged_line(head, r#"{"Key":"a"}"#),
            "{\"Event\":\"kv\",\"Key\":\"a\"}\n"
        );
        for data in ["{}", "null", ""] {
            assert_eq!(merged_line(head, data), format!("{head}\n"));
        }
    }
}
