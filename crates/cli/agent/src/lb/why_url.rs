//! `why url`: what a front door would do with a request. It sends none.

use tribune_cli_base::output::{FORMAT_FLAG, block, show, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::raw::Call;
use tribune_front_door::report::{URL_PATH, UrlReport};
use tribune_routes::explain::Outcome;

use super::routes::{STATUS_FLAG, ask, certificate};

pub const COMMAND: Command = Command {
    name: "why url",
    synopsis: "Explains what a load balancer would do with a request",
    arguments: "[options] URL",
    help: "
Shows the route that a request would take and where it comes from, each step,
the instances, and why other routes for the host lose. It sends no request.
Exits 1 if the request would be refused, or find no route or no instance.
For a separate `{program} lb`, give the address of its -status-listen.

    $ {program} why url https://shop.example.org/cart
    $ {program} why url -method=POST -client=10.0.0.7 http://example.org/admin
    $ {program} why url -status-addr=127.0.0.1:9090 tcp://example.org:5432
",
    flags: &[
        Flag::text("client", "The IP address of the client."),
        FORMAT_FLAG,
        Flag::list("header", "A header of the request, as NAME: VALUE; may be repeated."),
        Flag::text("listener", "The name of the listener; by default the one for the URL."),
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
        call = flags.list(name).iter().fold(call, |call, value| call.with(name, value));
    }
    let reports: Vec<UrlReport> = ask(console, flags, &call, "Error explaining the URL")?;
    show(console, as_json, &reports, |reports| Vec::from_iter(reports.iter().map(text)).join("\n"));
    if reports.iter().any(is_served) { Ok(()) } else { Err(Failure::code(1)) }
}

fn is_served(report: &UrlReport) -> bool {
    match report.explanation.outcome {
        Outcome::Forward => !report.lacks_instances(),
        Outcome::Redirect | Outcome::Respond => true,
        Outcome::Refused | Outcome::Closed | Outcome::NoRoute => false,
    }
}

fn text(report: &UrlReport) -> String {
    let why = &report.explanation;
    let result = match why.status {
        Some(status) => format!("{status}, {}", why.summary),
        None if report.lacks_instances() => format!("{}, but no instance can take it", why.summary),
        None => why.summary.clone(),
    };
    let mut rows =
        vec![("Result", result), ("Listener", format!("{} at {}", why.listener, report.listen))];
    rows.extend(report.problems.iter().map(|problem| ("Problem", problem.clone())));
    rows.extend(report.certificate.iter().map(|row| ("Certificate", certificate(row))));
    if let Some(route) = &why.route {
        rows.extend([("Route", route.condition.clone()), ("Origin", route.origin.clone())]);
    }
    rows.extend(why.steps.iter().map(|step| match step.effect.as_str() {
        "" => ("Step", step.step.clone()),
        effect => ("Step", format!("{}: {effect}", step.step)),
    }));
    rows.extend(why.path.iter().map(|path| ("Path", path.clone())));
    for instance in report.backends.iter().flat_map(|backend| &backend.instances) {
        let name = format!("{} on {}, {}", instance.id, instance.node, instance.address);
        rows.push(match instance.out.as_str() {
            "" => ("Instance", name),
            out => ("Unused", format!("{name}: {out}")),
        });
    }
    let rivals = why.rivals.iter();
    rows.extend(
        rivals.map(|rival| ("Not taken", format!("{}: {}", rival.route.origin, rival.reason))),
    );
    rows.extend(why.warnings.iter().map(|warning| ("Warning", warning.text.clone())));
    block(&rows)
}
