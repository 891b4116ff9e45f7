//! `why url`: explains what a load balancer would do with a request, without sending one.

use std::time::{Duration, Instant};

use tribune_cli_base::output::{FORMAT_FLAG, block, show, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::raw::Call;
use tribune_routes::explain::Outcome;
use tribune_routes::report::{URL_PATH, UrlReport};

use super::routes::{STATUS_FLAG, certificate, fetch_reports};

pub const COMMAND: Command = Command {
    name: "why url",
    synopsis: "Explains what a load balancer would do with a request",
    arguments: "[options] URL",
    help: "
Shows what a load balancer would do with a request, without sending one. The
output has the matching route and where it is declared, each step that the
request goes through, and the instances. It also explains why the host's other
routes do not apply.

    $ {program} why url https://shop.example.org/cart
    $ {program} why url -method=POST -client=10.0.0.7 http://example.org/admin

If the load balancer runs as a separate `{program} lb` process, pass its
-status-listen address as -status-addr:

    $ {program} why url -status-addr=127.0.0.1:9090 tcp://example.org:5432

The command exits with 1 if the request would be refused, or if there is no
valid certificate, route or instance for it.
",
    flags: &[
        Flag::text("client", "The IP address of the client."),
        FORMAT_FLAG,
        Flag::list(
            "header",
            "A header of the request, as `NAME: VALUE`; may be repeated.",
        ),
        Flag::text(
            "listener",
            "The name of the listener that receives the request; by default the one that matches \
             the URL.",
        ),
        Flag::text("method", "The method of the request; GET by default."),
        STATUS_FLAG,
    ],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [url] = flags.words.as_slice() else {
        return Err(Failure::with_usage("A single URL must be specified"));
    };
    let as_json = wants_json(flags)?;
    let mut call = Call::new("GET", URL_PATH, "").with("url", url);
    for name in ["client", "header", "listener", "method"] {
        for value in flags.list(name) {
            call = call.with(name, value);
        }
    }
    // The load balancer may still be loading the instances of the service behind the URL. It then
    // marks its explanation with `is_pending`, and this loop asks again.
    let deadline = Instant::now() + PENDING_TIME_MAX;
    let reports = loop {
        let reports: Vec<UrlReport> =
            fetch_reports(console, flags, &call, "Error explaining the URL")?;
        let is_pending = reports.iter().any(|report| report.is_pending);
        if !is_pending || Instant::now() >= deadline {
            break reports;
        }
        std::thread::sleep(PENDING_PAUSE);
    };
    show(console, as_json, &reports, |reports| {
        reports.iter().map(text).collect::<Vec<_>>().join("\n")
    });
    if reports.iter().any(is_served) {
        Ok(())
    } else {
        Err(Failure::code(1))
    }
}

/// True if the request would reach an instance, or get a redirect or a fixed response.
fn is_served(report: &UrlReport) -> bool {
    if !report.obstacle.is_empty() {
        return false;
    }
    match report.explanation.outcome {
        Outcome::Forward => !report.lacks_instances(),
        Outcome::Redirect | Outcome::Respond => true,
        Outcome::Refused | Outcome::Closed | Outcome::NoRoute => false,
    }
}

/// Says in one line what would happen to the request.
fn result_text(report: &UrlReport) -> String {
    if !report.obstacle.is_empty() {
        return report.obstacle.clone();
    }
    let summary = &report.explanation.summary;
    if let Some(status) = report.explanation.status {
        format!("{status}, {summary}")
    } else if report.is_pending {
        format!("{summary}, but its instances cannot be read")
    } else if report.uses_last_resort() {
        format!("{summary}; all instances have failed, so it tries one anyway")
    } else if report.lacks_instances() {
        format!("{summary}, but no instance can take it")
    } else {
        summary.clone()
    }
}

/// Formats a report as lines, each with a label and a value.
fn text(report: &UrlReport) -> String {
    let explanation = &report.explanation;
    let mut rows = vec![
        ("Result", result_text(report)),
        (
            "Listener",
            format!("{} at {}", explanation.listener, report.listen),
        ),
    ];
    for problem in &report.problems {
        rows.push(("Problem", problem.clone()));
    }
    if let Some(served) = &report.certificate {
        rows.push(("Certificate", certificate(served)));
    }
    if let Some(route) = &explanation.route {
        rows.push(("Route", route.condition.clone()));
        rows.push(("Origin", route.origin.clone()));
    }
    for step in &explanation.steps {
        rows.push(match step.effect.as_str() {
            "" => ("Step", step.step.clone()),
            effect => ("Step", format!("{}: {effect}", step.step)),
        });
    }
    if let Some(path) = &explanation.path {
        rows.push(("Path", path.clone()));
    }
    for instance in report.instances() {
        let name = format!("{} on {}, {}", instance.id, instance.node, instance.address);
        let why_out_of_rotation = instance.out.as_str();
        rows.push(match why_out_of_rotation {
            "" => ("Instance", name),
            reason if report.is_used(instance) => ("Instance", format!("{name}: {reason}")),
            reason => ("Unused", format!("{name}: {reason}")),
        });
    }
    for other_route in &explanation.other_routes {
        rows.push((
            "Not taken",
            format!("{}: {}", other_route.route.origin, other_route.reason),
        ));
    }
    for warning in &explanation.warnings {
        rows.push(("Warning", warning.text.clone()));
    }
    block(&rows)
}

/// How long `why url` keeps asking while the load balancer is still loading the instances of the
/// service behind the URL. A real request would wait equally long for those instances.
const PENDING_TIME_MAX: Duration = Duration::from_secs(5);
const PENDING_PAUSE: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use tribune_api::balancing::{BalancedInstance, BalancedService};

    use super::*;

    #[test]
    fn an_obstacle_comes_before_the_result_of_the_route() {
        let mut report = UrlReport {
            obstacle: "no certificate".to_owned(),
            ..UrlReport::default()
        };
        report.explanation.outcome = Outcome::Redirect;
        assert!(!is_served(&report) && text(&report).contains("no certificate"));
    }

    #[test]
    fn ejected_instances_are_used_only_if_no_other_works() {
        let instance = |out: &str, retry_s| BalancedInstance {
            out: out.to_owned(),
            retry_in: Duration::from_secs(retry_s).into(),
            ..BalancedInstance::default()
        };
        let works = instance("", 0);
        let ejected = instance("it failed", 9);
        let critical = instance("its check is critical", 0);
        for (instances, result, unused) in [
            (vec![works, ejected.clone()], "to web\n", 1),
            (vec![ejected, critical.clone()], "so it tries one anyway", 1),
            (vec![critical], "no instance can take it", 1),
            (Vec::new(), "no instance can take it", 0),
        ] {
            let backends = vec![BalancedService {
                instances,
                ..BalancedService::default()
            }];
            let mut report = UrlReport {
                backends,
                ..UrlReport::default()
            };
            report.explanation.outcome = Outcome::Forward;
            report.explanation.summary = "forward to web".to_owned();
            let shown = text(&report);
            assert!(
                shown.contains(result) && shown.matches("Unused").count() == unused,
                "{shown}"
            );
            assert_eq!(
                is_served(&report),
                !result.starts_with("no instance"),
                "{shown}"
            );
        }
    }
}
