//! The commands `operator datacenters`, `operator remove-datacenter` and `why datacenter`.
//!
//! A *copy* is a set of data that one datacenter replicates from another. A *link* is one thing
//! that two datacenters need of each other, such as gossip or TLS.

use serde::de::DeserializeOwned;
use serde_json::Value;
use tribune_api::messages::NO_SERVER_ANSWERS;
use tribune_api::operator::datacenter::{DatacenterStatus, LinkState, LinkTest, Replication};
use tribune_api::visible;
use tribune_cli_base::http::DATACENTERS_ROUTE;
use tribune_cli_base::output::{FORMAT_FLAG, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Parsed, Run};
use tribune_client::raw;
use tribune_sorted::{SortedMap, SortedSet};

pub const LIST: Command = Command {
    name: "operator datacenters",
    synopsis: "Shows the health and lag of all datacenters",
    help: "
Shows each datacenter with its servers and round-trip time, and how far its
replication of tokens, configuration entries and keys lags behind.

    $ {program} operator datacenters
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(list),
    ..Command::FOR_AGENT
};

pub const REMOVE: Command = Command {
    name: "operator remove-datacenter",
    synopsis: "Removes a datacenter that is gone for good",
    arguments: "[options] NAME",
    help: "
Makes all datacenters forget a datacenter whose servers have all failed.
Remove those servers from retry_join_wan as well. If one of them starts again,
it rejoins.

    $ {program} operator remove-datacenter west
",
    run: Run::Flags(remove),
    ..Command::FOR_SERVERS
};

pub const WHY: Command = Command {
    name: "why datacenter",
    synopsis: "Tests the links to another datacenter",
    arguments: "[options] NAME",
    help: "
Tests the connection to another datacenter in both directions. The tests cover
gossip, the server port, the TLS name, the gossip key, the primary datacenter,
your token and replication. The command reports each test that fails, and
exits with 2 if any does.

    $ {program} why datacenter west
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(why),
    ..Command::FOR_SERVERS
};

const ONE_DATACENTER_ROUTE: &str = "/v1/operator/datacenter/";
/// The most explanations that `why datacenter` prints for one broken or untested link.
/// `-format=json` shows all of them.
const CAUSES_SHOWN_MAX: usize = 3;
/// The text in the state column for a datacenter that has just failed. It explains why the server
/// count and the round-trip time still look healthy: they come from gossip, which is slower to
/// notice a failure.
const NO_ANSWER_BUT_ALIVE: &str = "no server answers, although gossip still counts some as alive";

/// Gets the JSON at `route` followed by `name`. Error messages begin with `failure`.
fn read<T: DeserializeOwned>(
    console: &mut Console,
    flags: &Parsed,
    route: &str,
    name: &str,
    failure: &str,
) -> Result<T, Failure> {
    let client = console.client(flags)?;
    let value = console.wait(raw::get(&client, route, name, &[]), failure)?;
    serde_json::from_value(value).map_err(|error| Failure::text(format!("{failure}: {error}")))
}

fn datacenter_argument(flags: &Parsed) -> Result<&str, Failure> {
    match flags.words.as_slice() {
        [name] if !name.is_empty() => Ok(name),
        _ => Err(Failure::with_usage("Specify the name of one datacenter")),
    }
}

fn list(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let no_name = "";
    let statuses: Vec<DatacenterStatus> = read(
        console,
        flags,
        DATACENTERS_ROUTE,
        no_name,
        "Error listing datacenters",
    )?;
    show(console, as_json, statuses.as_slice(), tables);
    Ok(())
}

/// Formats a table of the datacenters. If any of them replicate data from another datacenter, a
/// second table shows the state of that replication.
fn tables(statuses: &[DatacenterStatus]) -> String {
    let primaries: SortedSet<_> = statuses.iter().filter_map(primary_of).collect();
    let is_primary_disputed = primaries.len() > 1;

    let head = |names: [&str; 5]| vec![names.map(str::to_owned).to_vec()];
    let mut datacenters = head(["Datacenter", "Servers", "RTT", "Primary", "State"]);
    let mut copies = head(["Datacenter", "Copies", "From", "Lag", "Error"]);
    for status in statuses {
        datacenters.push(datacenter_row(status, is_primary_disputed));
        for copy in status.report.iter().flat_map(|report| &report.replication) {
            copies.push(copy_row(&status.name, copy));
        }
    }
    let has_rows_below_header = copies.len() > 1;
    if has_rows_below_header {
        table(&datacenters) + "\n" + &table(&copies)
    } else {
        table(&datacenters)
    }
}

/// Returns the datacenter that the one in `status` regards as the primary, if it has named one.
fn primary_of(status: &DatacenterStatus) -> Option<&str> {
    let primary = status.report.as_ref()?.primary.as_str();
    (!primary.is_empty()).then_some(primary)
}

fn datacenter_row(status: &DatacenterStatus, is_primary_disputed: bool) -> Vec<String> {
    let servers = if status.servers == 0 {
        "-".to_owned()
    } else {
        format!("{}/{}", status.alive_servers, status.servers)
    };
    let round_trip = status
        .round_trip_ms
        .map_or("-".to_owned(), |time| format!("{time:.1} ms"));
    let state = match &status.report {
        Some(report) if !report.has_leader => "no leader",
        Some(report) if is_primary_disputed && !report.primary.is_empty() => {
            "the primary is disputed"
        }
        Some(report) if report.replication.iter().all(|copy| copy.error.is_empty()) => "ok",
        Some(_) => "see its copies",
        None if is_silent_but_alive(status) => NO_ANSWER_BUT_ALIVE,
        None => &status.error,
    };
    vec![
        status.name.clone(),
        servers,
        round_trip,
        primary_of(status).unwrap_or("-").to_owned(),
        state.to_owned(),
    ]
}

/// Returns true if no server of the datacenter answers, although gossip counts some as alive.
fn is_silent_but_alive(status: &DatacenterStatus) -> bool {
    status.error == NO_SERVER_ANSWERS && status.alive_servers > 0
}

fn copy_row(datacenter: &str, copy: &Replication) -> Vec<String> {
    let seconds = copy.lag_ms / 1000;
    let tenths = copy.lag_ms % 1000 / 100;
    let lag = format!("{seconds}.{tenths} s");
    vec![
        datacenter.to_owned(),
        copy.subject().to_owned(),
        copy.source.clone(),
        lag,
        copy.error.clone(),
    ]
}

fn remove(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let name = datacenter_argument(flags)?;
    let client = console.client(flags)?;
    let request = raw::send(&client, "DELETE", ONE_DATACENTER_ROUTE, name, &Value::Null);
    console.wait(request, "Error removing the datacenter")?;
    console.line(&format!("Removed the datacenter {name}"));
    Ok(())
}

fn why(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let name = datacenter_argument(flags)?;
    let as_json = wants_json(flags)?;
    let tests: Vec<LinkTest> = read(
        console,
        flags,
        ONE_DATACENTER_ROUTE,
        name,
        "Error testing the links",
    )?;
    show(console, as_json, tests.as_slice(), format_results);
    require_working_links(&tests)
}

/// Fails with exit code 2 if a link between the two datacenters is broken or untested. The error
/// names the broken links or, if there are none, the untested ones.
fn require_working_links(tests: &[LinkTest]) -> Result<(), Failure> {
    let (worst_state, title) = match tests.iter().map(|test| test.state).max() {
        Some(state @ LinkState::Broken) => (state, "Broken"),
        Some(state @ LinkState::Untested) => (state, "Not tested"),
        _ => return Ok(()),
    };
    let worst_links: SortedSet<_> = tests
        .iter()
        .filter(|test| test.state == worst_state)
        .map(|test| (test.link, &test.from, &test.to))
        .collect();
    let names: Vec<_> = worst_links
        .iter()
        .map(|(link, from, to)| format!("{} from {from} to {to}", link.name()))
        .collect();
    Err(Failure {
        code: 2,
        ..Failure::text(format!("{title}: {}", names.join(", ")))
    })
}

/// Formats the test results, grouped by direction. Each link between the two datacenters, such as
/// gossip or TLS, gets one line with the worst result among all servers.
fn format_results(tests: &[LinkTest]) -> String {
    let mut directions = SortedMap::<_, SortedMap<_, Vec<&LinkTest>>>::new();
    for test in tests {
        // `false` sorts before `true`, so the direction of the first test is printed first.
        let is_reverse_direction = tests.first().is_some_and(|first| first.from != test.from);
        let links = directions
            .entry((is_reverse_direction, &test.from, &test.to))
            .or_default();
        links.entry(test.link).or_default().push(test);
    }
    let mut lines = Vec::new();
    for ((_, from, to), links) in directions {
        lines.push(format!("{from} to {to}"));
        for (link, link_tests) in links {
            push_link_lines(&mut lines, link.name(), &link_tests);
        }
    }
    lines
        .iter()
        .map(|line| format!("{}\n", visible::line(line)))
        .collect()
}

/// Appends a line with the worst result among the `tests` of one link, such as gossip or TLS.
/// Further lines explain any problem.
fn push_link_lines(lines: &mut Vec<String>, link_name: &str, tests: &[&LinkTest]) {
    // The states are ordered from best to worst: `Unused`, `Ok`, `Untested`, `Broken`.
    let worst = tests
        .iter()
        .map(|test| test.state)
        .max()
        .unwrap_or(LinkState::Untested);
    let state = match worst {
        LinkState::Unused => "not used",
        LinkState::Ok => "ok",
        LinkState::Untested if tests.iter().any(|test| test.state < worst) => "partly tested",
        LinkState::Untested => "not tested",
        LinkState::Broken => "broken",
    };
    let label = format!("{link_name}:");
    lines.push(format!("  {label:13}{state}"));
    if worst <= LinkState::Ok {
        return;
    }

    // One problem can prevent several kinds of test from running. Print its explanation only once.
    let is_new = |line: &String| !line.trim().is_empty() && !lines.contains(line);
    let causes: Vec<_> = tests
        .iter()
        .filter(|test| test.state == worst)
        .map(|test| format!("    {}", test.detail))
        .filter(is_new)
        .take(CAUSES_SHOWN_MAX)
        .collect();
    lines.extend(causes);
}
