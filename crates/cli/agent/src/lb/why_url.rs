//! `why url`: what a front door would do with a request. It sends none.

use std::time::{Duration, Instant};

use tribune_cli_base::output::{FORMAT_FLAG, block, show, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::raw::Call;
use tribune_routes::explain::Outcome;
use tribune_routes::report::{URL_PATH, UrlReport};

use super::routes::{STATUS_FLAG, ask, certificate};

pub const COMMAND: Command = Command {
    name: "why url",
    synopsis: "Explains what a load balancer would do with a request",
    arguments: "[options] URL",
    help: "
Shows the route that a request would take and where it comes from, each step,
the instances, and why other routes for the host lose. It sends no request.
Exits 1 if the request would be refused, or find no valid certificate, no
route or no instance.
For a separate `{program} lb`, give the address of its -status-listen.

    $ {program} why url https://shop.example.org/cart
    $ {program} why url -method=POST -client=10.0.0.7 http://example.org/admin
    $ {program} why url -status-addr=127.0.0.1:9090 tcp://example.org:5432
",
    flags: &[
        Flag::text("client", "The IP address of the client."),
        FORMAT_FLAG,
        Flag::list(
            "header",
            "A header of the request, as NAME: VALUE; may be repeated.",
        ),
        Flag::text(
            "listener",
            "The name of the listener; by default the one for the URL.",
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
        call = flags
            .list(name)
            .iter()
            .fold(call, |call, value| call.with(name, value));
    }
    let deadline = Instant::now() + PENDING_TIME_MAX;
    let reports = loop {
        let reports: Vec<UrlReport> = ask(console, flags, &call, "Error explaining the URL")?;
        if !reports.iter().any(|report| report.is_pending) || Instant::now() >= deadline {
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

fn is_served(report: &UrlReport) -> bool {
    match report.explanation.outcome {
        _ if !report.obstacle.is_empty() => false,
        Outcome::Forward => !report.lacks_instances(),
        Outcome::Redirect | Outcome::Respond => true,
        Outcome::Refused | Outcome::Closed | Outcome::NoRoute => false,
    }
}

fn text(report: &UrlReport) -> String {
    let why = &report.explanation;
    let result = match why.status {
        _ if !report.obstacle.is_empty() => report.obstacle.clone(),
        Some(status) => format!("{status}, {}", why.summary),
        None if report.is_pending => format!("{}, but its instances cannot be read", why.summary),
        None if report.uses_last_resort() => {
            format!(
                "{}; all instances have failed, so it tries one anyway",
                why.summary
            )
        }
        None if report.lacks_instances() => format!("{}, but no instance can take it", why.summary),
        None => why.summary.clone(),
    };
    let mut rows = vec![
        ("Result", result),
        ("Listener", format!("{} at {}", why.listener, report.listen)),
    ];
    rows.extend(
        report
            .problems
            .iter()
            .map(|problem| ("Problem", problem.clone())),
    );
    rows.extend(
        report
            .certificate
            .iter()
            .map(|row| ("Certificate", certificate(row))),
    );
    if let Some(route) = &why.route {
        rows.extend([
            ("Route", route.condition.clone()),
            ("Origin", route.origin.clone()),
        ]);
    }
    rows.extend(why.steps.iter().map(|step| match step.effect.as_str() {
        "" => ("Step", step.step.clone()),
        effect => ("Step", format!("{}: {effect}", step.step)),
    }));
    rows.extend(why.path.iter().map(|path| ("Path", path.clone())));
    for instance in report.instances() {
        let name = format!("{} on {}, {}", instance.id, instance.node, instance.address);
        rows.push(match instance.out.as_str() {
            "" => ("Instance", name),
            out if report.is_used(instance) => ("Instance", format!("{name}: {out}")),
            out => ("Unused", format!("{name}: {out}")),
        });
    }
    let rivals = why.rivals.iter();
    rows.extend(rivals.map(|rival| {
        (
            "Not taken",
            format!("{}: {}", rival.route.origin, rival.reason),
        )
    }));
    rows.extend(
        why.warnings
            .iter()
            .map(|warning| ("Warning", warning.text.clone())),
    );
    block(&rows)
}

/// As long as a request waits for the first read of its service.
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
