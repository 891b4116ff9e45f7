//! `status`: reports what is wrong in the datacenter. Its exit codes suit monitoring systems.

use std::time::Duration;

use tribune_api::visible;
use tribune_cli_base::output::{FORMAT_FLAG, json, shell_word, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Page, Parsed, Run, decode, hints};
use tribune_client::raw;
use tribune_diagnosis::describe_requests;
use tribune_diagnosis::report::{
    Area, Diagnosis, FailedRequests, Mute, Omitted, Problem, Severity, Unchecked, UncheckedReason,
    Verdict,
};

pub const COMMAND: Command = Command {
    name: "status",
    synopsis: "Shows what is wrong, and what to do about it",
    help: "
Checks the datacenter and lists its problems, worst first. Each problem comes
with its cause and the next step to take. The report also says what could not
be checked, for example because the token lacks a permission.

    $ {program} status
    $ {program} status -format=json

The exit code suits monitoring systems. It is 0 if all is well, 1 for
warnings, and 2 if a problem is critical. It is 3 if the agent does not
answer, or if no problem was found but something could not be checked.
A muted problem is listed last, and does not change the exit code. To mute
one, see `{program} help status mute`.
",
    flags: &[
        FORMAT_FLAG,
        Flag::list(
            "allow-unchecked",
            "An area, such as calls, that may remain unchecked without causing exit code 3. May \
             be repeated. By default, every area must be checked.",
        ),
    ],
    bad_flags_code: EXIT_UNKNOWN,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// The exit code that reports a warning to a monitoring system.
///
/// Source: Monitoring Plugins Development Guidelines, "Plugin Return Codes".
const EXIT_WARNING: u8 = 1;
const EXIT_CRITICAL: u8 = 2;
const EXIT_UNKNOWN: u8 = 3;

const ROUTE: &str = "/v1/status/problems";
const NOT_FOUND: u16 = 404;
/// Limits the request, so that a monitoring system does not hang if the agent does. The limit is
/// longer than the time that an agent waits for its servers.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(10);

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    match show(console, flags) {
        Ok(Verdict::Well) => Ok(()),
        Ok(Verdict::Warning) => Err(Failure::code(EXIT_WARNING)),
        Ok(Verdict::Critical) => Err(Failure::code(EXIT_CRITICAL)),
        Ok(Verdict::Unknown) => Err(Failure::code(EXIT_UNKNOWN)),
        Err(failure) => Err(Failure {
            code: EXIT_UNKNOWN,
            ..failure
        }),
    }
}

/// Fetches and prints the diagnosis, and returns the verdict that decides the exit code.
fn show(console: &mut Console, flags: &Parsed) -> Result<Verdict, Failure> {
    let may_be_unchecked = allowed_areas(flags)?;
    let as_json = wants_json(flags)?;
    let client = console.client(flags)?;
    let request = async {
        let result = raw::read(&client, (ROUTE, ""), &[])
            .timeout(ANSWER_WAIT_MAX)
            .await;
        result.map_err(|error| match error.status() {
            Some(NOT_FOUND) => {
                "the agent runs an older release; upgrade it. If it runs Consul, ask a Tribune \
                 agent"
                    .to_owned()
            }
            _ => error.to_string(),
        })
    };
    let error_prefix = "Error querying the status";
    let answer = console.wait(request, error_prefix)?;
    let diagnosis = decode::answer_with(&answer, Diagnosis::from_json)
        .map_err(|error| Failure::text(format!("{error_prefix}: {error}")))?;
    // Without a token, one hint replaces the list of missing permissions. Under the name `consul`
    // there are no hints, so the list stays.
    let needs_token = hints::lacks_token(&client)
        && !console.is_consul()
        && lacks_permission(&diagnosis, &may_be_unchecked);
    if as_json {
        json(console, &answer);
    } else {
        let mut gaps: Vec<&Unchecked> = diagnosis.unchecked.iter().collect();
        if needs_token {
            gaps.retain(|gap| gap.reason != UncheckedReason::Permission);
        }
        gaps.extend(&diagnosis.caveats);
        console.print(&text(&diagnosis, &gaps));
        if console.is_terminal() && !diagnosis.problems.is_empty() {
            console.hint(&format!("For more on each problem, see {}", Page::PROBLEMS));
        }
    }
    if needs_token {
        console.hint(&hints::missing_token(
            "No token was given, so access control has prevented some checks.",
        ));
    }
    if diagnosis.status != Verdict::Unknown {
        return Ok(diagnosis.status);
    }
    let mut unchecked = diagnosis.unchecked.iter().flat_map(|gap| &gap.areas);
    if unchecked.all(|area| may_be_unchecked.contains(area)) {
        Ok(Verdict::Well)
    } else {
        Ok(Verdict::Unknown)
    }
}

/// Returns true if a missing permission has left an area unchecked that has to be checked.
fn lacks_permission(diagnosis: &Diagnosis, may_be_unchecked: &[Area]) -> bool {
    diagnosis
        .unchecked
        .iter()
        .filter(|gap| gap.reason == UncheckedReason::Permission)
        .flat_map(|gap| &gap.areas)
        .any(|area| !may_be_unchecked.contains(area))
}

/// Returns the parts of the diagnosis, such as disks or backups, that `-allow-unchecked` names.
/// `status` may report success even if it could not check them.
fn allowed_areas(flags: &Parsed) -> Result<Vec<Area>, Failure> {
    let mut areas = Vec::new();
    for name in flags.list("allow-unchecked") {
        let Some(area) = Area::ALL.into_iter().find(|area| area.name() == *name) else {
            let names = Area::ALL.map(Area::name).join(", ");
            return Err(Failure::text(format!(
                "Unknown area {name:?}. The areas are: {names}"
            )));
        };
        areas.push(area);
    }
    Ok(areas)
}

/// Formats the diagnosis. The first line contains the whole verdict, because a monitoring system
/// may show only that line. `gaps` are the unchecked parts to list.
fn text(diagnosis: &Diagnosis, gaps: &[&Unchecked]) -> String {
    let mut lines = vec![headline(diagnosis)];
    for problem in &diagnosis.problems {
        lines.push(String::new());
        lines.extend(problem_lines(problem));
    }
    if !diagnosis.omitted.is_empty() {
        lines.extend([String::new(), "Not listed:".to_owned()]);
        for Omitted {
            kind,
            severity,
            count,
            is_muted,
        } in &diagnosis.omitted
        {
            lines.push(format!(
                "  {count} more of the kind {} ({})",
                kind.name(),
                label(*severity, *is_muted)
            ));
        }
    }
    if !gaps.is_empty() {
        lines.extend([String::new(), "Not checked, or only in part:".to_owned()]);
        lines.extend(gaps.iter().map(|gap| format!("  {}", gap.summary)));
    }
    lines
        .iter()
        .map(|line| format!("{}\n", visible::line(line)))
        .collect()
}

fn headline(diagnosis: &Diagnosis) -> String {
    let datacenter = &diagnosis.datacenter;
    let problems = count_problems(diagnosis.total.saturating_sub(diagnosis.muted));
    let verdict = match diagnosis.status {
        Verdict::Well => format!("All is well in {datacenter}."),
        Verdict::Warning => format!("Warning: {problems} in {datacenter}."),
        Verdict::Critical => format!("Critical: {problems} in {datacenter}."),
        Verdict::Unknown => format!("Unknown: not everything in {datacenter} could be checked."),
    };
    match diagnosis.muted {
        0 => verdict,
        muted => format!("{verdict} Muted: {}.", count_problems(muted)),
    }
}

fn count_problems(count: usize) -> String {
    if count == 1 {
        "1 problem".to_owned()
    } else {
        format!("{count} problems")
    }
}

fn label(severity: Severity, is_muted: bool) -> String {
    if is_muted {
        format!("muted {}", severity.name())
    } else {
        severity.name().to_owned()
    }
}

/// Formats a problem as its summary, followed by one line for each detail that is not empty.
fn problem_lines(problem: &Problem) -> Vec<String> {
    let flapping = if problem.is_flapping {
        ", flapping"
    } else {
        ""
    };
    let since = problem.since.0.map(|time| format!("{time}{flapping}"));
    // `unavailable` is printed below under the label "Down:". Leave it out if the problem is about
    // a service, because the problem's summary already says that the service is down.
    let is_about_service = !problem.subject.service.is_empty();
    let unavailable = (!is_about_service).then(|| problem.unavailable.to_string());
    let nodes = (problem.nodes.count > 1).then(|| problem.nodes.to_string());
    let details = [
        ("Cause:", problem.cause.replace('\n', " ")),
        ("Failed:", failed_requests(problem)),
        ("Since:", since.unwrap_or_default()),
        ("Nodes:", nodes.unwrap_or_default()),
        ("Down:", unavailable.unwrap_or_default()),
        ("Affects:", problem.affected.to_string()),
        ("Callers:", problem.callers.to_string()),
        ("Calls:", problem.calls.clone()),
        ("Copies:", problem.copies.to_string()),
        (
            "Muted:",
            problem.mute.as_ref().map(describe_mute).unwrap_or_default(),
        ),
        ("Next:", problem.next_step.clone()),
        ("Run:", problem.command.clone()),
        // The ID is quoted, so that it can be pasted after `status mute`.
        ("ID:", shell_word(&problem.id)),
    ];
    let severity = label(problem.severity, problem.mute.is_some());
    let mut lines = vec![format!("[{severity}] {}", problem.summary)];
    for (label, value) in details {
        if !value.is_empty() {
            lines.push(format!("  {label:<9}{value}"));
        }
    }
    lines
}

/// Lists the problem's own failed requests, and those that fail because of it.
fn failed_requests(problem: &Problem) -> String {
    let part = problem.part.filter(|part| !part.is_job());
    let own = part.map(|part| FailedRequests {
        part,
        service: problem.subject.service.clone(),
        attempts: problem.attempts,
        failures: problem.failures,
    });
    let all = own.iter().chain(&problem.requests);
    let phrases: Vec<String> = all.map(describe_requests).collect();
    phrases.join(", ")
}

fn describe_mute(mute: &Mute) -> String {
    let mut text = format!("until {}", mute.until);
    if !mute.by.is_empty() {
        text.push_str(&format!(", by {}", mute.by));
    }
    if !mute.reason.is_empty() {
        text.push_str(&format!(": {}", mute.reason));
    }
    text
}
