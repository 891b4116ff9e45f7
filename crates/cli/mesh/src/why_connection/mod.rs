//! `why connection`: follows a call from one service to another, up to the first thing that fails.
//! Consul has no such command.
//!
//! Each step checks one thing, adds a line to the `Report`, and hands its result to the next step.
//! *Callers* are the sidecars of the source, and *callees* are the proxies that receive the call.
//!
//! Invariant: it computes the plans of both proxies, meaning their listeners, routes and targets,
//! with the same code as their agents.

mod catalog;
mod destination;
mod intentions;
mod source;

use serde::Serialize;
use tribune_api::health::CheckServiceNode;
use tribune_cli_base::output::{FORMAT_FLAG, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Parsed, Run};
use tribune_mesh_rules::intention::Call;
use tribune_mesh_rules::proxy_plan::CallPath;

use self::catalog::{Catalog, no_sidecar};
use crate::Agent;

pub const COMMAND: Command = Command {
    name: "why connection",
    synopsis: "Explains why one service can or cannot call another",
    arguments: "[options] SOURCE DESTINATION",
    help: "
Checks each step of a call through the mesh: the upstream, the discovery
chain, the healthy sidecars, their certificates and the intention. The command
stops at the first step that fails, and exits with 2.

    $ {program} why connection web db

If the calling service, SOURCE, has no sidecar, the first step fails, but the
command still checks the rest. It then shows whether a load balancer could
make the call, since one with mesh_service set to SOURCE needs no sidecar.
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// How many proxies are probed at most, for the calling service and for each service or subset to
/// which the call is routed.
const PROBES_MAX: usize = 3;
/// The exit code if a step has found a fault.
const EXIT_BROKEN: u8 = 2;

/// Why the diagnosis stops at a step.
enum StepError {
    /// The step has found a fault that breaks the call. The string describes the fault.
    Broken(String),
    /// The command cannot tell whether the call works, for example because a request has failed.
    Unknown(Failure),
}

/// The outcome of a step that finds no fault. `result` is the input for the later steps, and
/// `detail` is the text to show to the user.
struct PassedStep<T> {
    result: T,
    detail: String,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Report {
    steps: Vec<Step>,
    /// The name of the last failed step in `steps`, or an empty string if all have passed.
    broken: &'static str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Step {
    name: &'static str,
    #[serde(rename = "OK")]
    is_ok: bool,
    detail: String,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let [source, destination] = &*flags.words else {
        return Err(Failure::with_usage("Name the source and the destination"));
    };
    let as_json = wants_json(flags)?;
    let agent = Agent::new(console, flags)?;
    let mut report = Report::default();
    let call = Call {
        source,
        destination,
    };
    let outcome = Catalog::read(agent, flags.given("datacenter"))
        .and_then(|catalog| walk(&catalog, call, &mut report));
    let has_failed_step = !report.broken.is_empty();
    let verdict = match outcome {
        // All checks have passed, except that the calling service has no sidecar. A load balancer
        // needs no sidecar, so it could still call the destination.
        Ok(()) if has_failed_step => {
            format!("Only a load balancer with mesh_service = {source:?} can call {destination}")
        }
        Ok(()) => format!("{source} can call {destination}"),
        Err(StepError::Broken(_)) => format!("Broken: {}", report.broken),
        Err(StepError::Unknown(failure)) => return Err(failure),
    };
    let rows: Vec<_> = report.steps.iter().map(Step::row).collect();
    let verdict = tribune_api::visible::line(&verdict);
    let text = format!("{}\n{verdict}\n", table(&rows));
    show(console, as_json, &serde_json::json!(report), |_| text);
    if has_failed_step {
        Err(Failure::code(EXIT_BROKEN))
    } else {
        Ok(())
    }
}

/// Checks, one after another, everything that a call between two services depends on, starting with
/// the caller's upstream. Records each result in `report`.
///
/// An error means that the checks stopped early. `Ok` means that they reached the end, which they
/// can do after one failed step: the source's missing sidecar.
fn walk(catalog: &Catalog, call: Call<'_>, report: &mut Report) -> Result<(), StepError> {
    let upstream_step = match source::find(catalog, call) {
        Ok(None) => return walk_without_sidecar(catalog, call, report),
        Ok(Some(passed)) => Ok(passed),
        Err(error) => Err(error),
    };
    let caller = report.add("upstream", upstream_step)?;
    let path = report.add("chain", caller.way())?;
    walk_destination(catalog, call, &caller.proxies, path, report)
}

/// Checks a call from a service that has no sidecar. The missing sidecar may be a mistake, so the
/// first check ("upstream") is reported as failed. But the caller may also be a load balancer,
/// which needs no sidecar and looks the same in the catalog, so the remaining checks still run.
fn walk_without_sidecar(
    catalog: &Catalog,
    call: Call<'_>,
    report: &mut Report,
) -> Result<(), StepError> {
    let sentence_subject = call.source;
    let why = format!(
        "{}. A load balancer with this mesh_service needs none",
        no_sidecar(sentence_subject, call.source)
    );
    report.fail("upstream", &why);
    let callers = &[];
    let outcome = source::direct_way(catalog, call)
        .and_then(|path| walk_destination(catalog, call, callers, &path, report));
    match outcome {
        // One of the checks above could not be completed. Report instead the fault that we already
        // know of, that the calling service has no sidecar.
        Err(StepError::Unknown(_)) => Err(StepError::Broken(why)),
        outcome => outcome,
    }
}

/// Checks the receiving end of the call: its sidecars, their certificates, the intention and the
/// application.
fn walk_destination(
    catalog: &Catalog,
    call: Call<'_>,
    callers: &[CheckServiceNode],
    path: &CallPath,
    report: &mut Report,
) -> Result<(), StepError> {
    let callees = report.add(
        "sidecars",
        destination::find(catalog, call.destination, path),
    )?;
    let tls_identity = report.add(
        "certificate",
        destination::verify(catalog, call.source, callers, &callees),
    )?;
    report.add(
        "intention",
        intentions::decide(catalog, call.source, &callees),
    )?;
    // Not every proxy can tell whether it reaches its application, so finding no failure proves
    // nothing. The report therefore gets a line for this step only if it fails.
    match destination::dead_application(catalog, &tls_identity, &callees) {
        Some(why) => report.add("application", Err(StepError::Broken(why))),
        None => Ok(()),
    }
}

impl Step {
    fn row(&self) -> Vec<String> {
        let status = if self.is_ok { "ok" } else { "FAILED" };
        vec![
            format!("{}:", self.name),
            status.to_owned(),
            self.detail.clone(),
        ]
    }
}

impl Report {
    /// Adds a line to the report if the step `name` has passed or found a fault. Returns the step's
    /// result or its error.
    fn add<T>(
        &mut self,
        name: &'static str,
        outcome: Result<PassedStep<T>, StepError>,
    ) -> Result<T, StepError> {
        if let Err(StepError::Broken(why)) = &outcome {
            self.fail(name, why);
        }
        let PassedStep { result, detail } = outcome?;
        self.steps.push(Step {
            name,
            is_ok: true,
            detail,
        });
        Ok(result)
    }

    fn fail(&mut self, name: &'static str, why: &str) {
        self.steps.push(Step {
            name,
            is_ok: false,
            detail: why.to_owned(),
        });
        self.broken = name;
    }
}
