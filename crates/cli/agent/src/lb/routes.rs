//! `lb routes`: lists the routes of each load balancer that has a routing table, and where each
//! route is declared.

use tribune_api::time::GoTime;
use tribune_base::clock::now_s;
use tribune_cli_base::output::{FORMAT_FLAG, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::api::visible;
use tribune_routes::explain::RouteRow;
use tribune_routes::inquiry::ALL_ROUTES_PATH;
use tribune_routes::report::{CertificateRow, ROUTES_PATH, RoutesReport};

use super::front_doors::{FrontDoors, NODE_FLAG, Request, STATUS_FLAG, site_text};
use super::traffic;

pub const COMMAND: Command = Command {
    name: "lb routes",
    synopsis: "Lists the routes of a load balancer, with their origins and warnings",
    help: "
Lists the routes of the agent's load balancers in the order in which they are
tried, each with the tag or setting that declares it and its requests in the
last minute. It also shows warnings about tags, and the certificates.

If the agent has no routes, the command lists those of every front door in the
datacenter. To choose the front doors of one node, use -node:

    $ {program} lb routes
    $ {program} lb routes -node=edge-1

To ask a separate `{program} lb` process without an agent, pass its
-status-listen address as -status-addr:

    $ {program} lb routes -search=shop -status-addr=127.0.0.1:9090
",
    flags: &[
        FORMAT_FLAG,
        NODE_FLAG,
        Flag::text(
            "search",
            "Show only the routes and warnings that contain this text.",
        ),
        STATUS_FLAG,
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let request = Request {
        own_path: ROUTES_PATH,
        all_path: ALL_ROUTES_PATH,
        params: vec![("search", flags.text_or("search", ""))],
        failure: "Error reading the routes",
    };
    let reports: Vec<RoutesReport> = FrontDoors::of(console, flags)?.ask(console, &request)?;
    show(console, as_json, &reports, |reports| {
        reports
            .iter()
            .map(format_report)
            .collect::<Vec<_>>()
            .join("\n")
    });
    Ok(())
}

/// Formats one load balancer's listeners, problems, routes, warnings and certificates.
fn format_report(report: &RoutesReport) -> String {
    let listeners: Vec<_> = report
        .listeners
        .iter()
        .map(|row| format!("{} at {}", row.name, row.address))
        .collect();
    let mut text = String::new();
    if let Some(site) = site_text(&report.site) {
        text += &line(&format!("Node: {site}"));
    }
    text += &line(&format!("Listeners: {}", listeners.join(", ")));
    for listener in report.listeners.iter().filter(|row| !row.steps.is_empty()) {
        let steps = listener.steps.join("; ");
        text += &line(&format!("Before each route on {}: {steps}", listener.name));
    }
    for problem in &report.problems {
        text += &line(&format!("Problem: {problem}"));
    }
    text.push('\n');
    if report.routes.is_empty() {
        text.push_str("No routes\n");
    } else {
        let head = ["Match", "Protocol", "Action", "Origin", "Last minute"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        rows.extend(report.routes.iter().map(route_cells));
        text += &table(&rows);
    }
    if report.route_count > report.routes.len() {
        let omitted = report.route_count - report.routes.len();
        text += &line(&format!("{omitted} more routes are left out: use -search"));
    }
    let mut failing = Vec::new();
    for route in &report.routes {
        for counted in route.traffic.iter().filter(|counted| counted.is_failing()) {
            failing.push(line(&format!(
                "  {}: {}",
                route.origin,
                traffic::describe(counted)
            )));
        }
    }
    if !failing.is_empty() {
        text.push_str("\nFailing:\n");
        text.extend(failing);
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
        traffic::summary(&route.traffic),
    ]
}

/// Describes a certificate in one line: its names, its source, its expiry and any problem.
pub(super) fn certificate(row: &CertificateRow) -> String {
    let source = if row.file.is_empty() {
        "ACME"
    } else {
        &row.file
    };
    let expiry = match row.expires {
        Some(time) if time < GoTime::from_unix_secs(now_s()) => format!("expired {time}"),
        Some(time) => format!("expires {time}"),
        None => "none yet".to_owned(),
    };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_whose_time_is_over_has_expired() {
        for (offset_s, expected) in [(-3600, "expired "), (3600, "expires ")] {
            let row = CertificateRow {
                expires: Some(GoTime::from_unix_secs(now_s() + offset_s)),
                ..CertificateRow::default()
            };
            assert!(certificate(&row).contains(expected));
        }
    }
}
