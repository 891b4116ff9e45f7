//! `lb routes`: lists the routes of each load balancer that has a routing table, and where each
//! route is declared.

use serde::de::DeserializeOwned;
use tribune_cli_base::output::{FORMAT_FLAG, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::api::visible;
use tribune_client::raw::Call;
use tribune_client::{Client, Config, Error};
use tribune_routes::explain::RouteRow;
use tribune_routes::report::{CertificateRow, ROUTES_PATH, RoutesReport};

pub const COMMAND: Command = Command {
    name: "lb routes",
    synopsis: "Lists the routes of a load balancer, with their origins and warnings",
    help: "
Lists the routes of the agent's load balancers in the order in which they are
tried, each with the tag or setting that declares it. It also shows warnings
about tags, and the certificates.

    $ {program} lb routes

If the load balancer runs as a separate `{program} lb` process, pass its
-status-listen address as -status-addr:

    $ {program} lb routes -search=shop -status-addr=127.0.0.1:9090
",
    flags: &[
        FORMAT_FLAG,
        Flag::text(
            "search",
            "Show only the routes and warnings that contain this text.",
        ),
        STATUS_FLAG,
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

pub(super) const STATUS_FLAG: Flag = Flag::text(
    "status-addr",
    "The -status-listen address of a separate load balancer. By default, the command asks the \
     agent.",
);

const NO_TABLES: &str = "this address has no tables of routes: it is not the HTTP port of an agent \
                         or the -status-listen of a balancer, or the version there is too old";

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let call = Call::new("GET", ROUTES_PATH, "").with("search", flags.text_or("search", ""));
    let reports: Vec<RoutesReport> =
        fetch_reports(console, flags, &call, "Error reading the routes")?;
    show(console, as_json, &reports, |reports| {
        reports
            .iter()
            .map(format_report)
            .collect::<Vec<_>>()
            .join("\n")
    });
    Ok(())
}

/// Sends `call` to an agent, or to the status port of a separate `tribune lb`. The response has one
/// report for each load balancer with a routing table. Error messages begin with `failure`.
pub(super) fn fetch_reports<T: DeserializeOwned>(
    console: &mut Console,
    flags: &Parsed,
    call: &Call,
    failure: &str,
) -> Result<Vec<T>, Failure> {
    let client = match flags.given(STATUS_FLAG.name) {
        // The token is not sent to the status port, which does not need one.
        Some(address) => Client::new(Config::new(address))
            .map_err(|error| Failure::text(format!("{failure}: {error}")))?,
        None => console.client(flags)?,
    };
    let read = async {
        let answer = tribune_client::raw::fetch(&client, call.path_and_query()).await?;
        match answer.status {
            200 => Ok(answer.body),
            404 => Err(Error::refusal(404, NO_TABLES.as_bytes())),
            status => Err(Error::refusal(status, &answer.body)),
        }
    };
    let body = console.wait(read, failure)?;
    let reports: Vec<T> = serde_json::from_slice(&body)
        .map_err(|error| Failure::text(format!("{failure}: {NO_TABLES} ({error})")))?;
    if reports.is_empty() {
        return Err(Failure::text(
            "No load balancer here has a table of routes, as it would with routes_from_tags. For a \
             separate one, set -status-addr to its -status-listen",
        ));
    }
    Ok(reports)
}

/// Formats one load balancer's listeners, problems, routes, warnings and certificates.
fn format_report(report: &RoutesReport) -> String {
    let listeners: Vec<_> = report
        .listeners
        .iter()
        .map(|row| format!("{} at {}", row.name, row.address))
        .collect();
    let mut text = line(&format!("Listeners: {}", listeners.join(", ")));
    for problem in &report.problems {
        text += &line(&format!("Problem: {problem}"));
    }
    text.push('\n');
    if report.routes.is_empty() {
        text.push_str("No routes\n");
    } else {
        let head = ["Match", "Protocol", "Action", "Origin"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        rows.extend(report.routes.iter().map(route_cells));
        text += &table(&rows);
    }
    if !report.warnings.is_empty() {
        text.push_str("\nWarnings:\n");
        for warning in &report.warnings {
            text += &line(&format!("  {}", warning.text));
        }
    }
    if !report.certificates.is_empty() {
        text.push_str("\nCertificates:\n");
        for row in &report.certificates {
            text += &line(&format!("  {}", certificate(row)));
        }
    }
    text
}

fn route_cells(route: &RouteRow) -> Vec<String> {
    let protocol = if route.listeners.is_empty() {
        route.protocol.clone()
    } else {
        format!("{} on {}", route.protocol, route.listeners.join(", "))
    };
    let steps: Vec<_> = route
        .steps
        .iter()
        .chain([&route.action])
        .map(String::as_str)
        .collect();
    vec![
        route.condition.clone(),
        protocol,
        steps.join("; "),
        route.origin.clone(),
    ]
}

/// Describes a certificate in one line: its names, its source, its expiry and any problem.
pub(super) fn certificate(row: &CertificateRow) -> String {
    let source = if row.file.is_empty() {
        "ACME"
    } else {
        &row.file
    };
    let expiry = row
        .expires
        .as_ref()
        .map_or("none yet".to_owned(), |time| format!("expires {time}"));
    let problem = if row.problem.is_empty() {
        String::new()
    } else {
        format!("; {}", row.problem)
    };
    format!("{} ({source}): {expiry}{problem}", row.names.join(", "))
}

/// Formats one line of output, with control characters escaped. The text may quote service tags,
/// and whoever writes those must not be able to forge lines.
pub(super) fn line(text: &str) -> String {
    format!("{}\n", visible::line(text))
}
