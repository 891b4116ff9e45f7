//! `/debug/pprof/`: profiles of the agent, under the names that Go programs use for them.
//! Invariant: responses contain only names and numbers, never secrets or stored data.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use tribune_api::json::Layout;
use tribune_base::task::spawn_blocking;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_telemetry::profile::{Profile, cpu, threads};

/// The longest profile or trace.
const PROFILE_TIME_MAX: Duration = Duration::from_secs(3600);

const PROFILE_DEFAULT_S: u64 = 30;
const TRACE_DEFAULT_S: u64 = 1;

/// The page that lists the available profiles.
const INDEX: &str = "\
profile?seconds=30  where the processor time goes
heap                the counted bytes of tables, caches and queues
goroutine           the threads, and the number of tasks
trace?seconds=1     how busy each thread is over time, as JSON for Perfetto
cmdline             the flags of the agent, without their values

Read the first three with `go tool pprof`, or add the parameter debug=1 for text.
";

/// Serves a profile, if debugging or ACLs are enabled.
///
/// Source: Consul's behaviour, as recorded in transcripts/status/http.txt, status/paths.txt.
pub async fn serve(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    if !api.config.role.enable_debug && !api.config.security.acl_enabled {
        return Ok(Reply::status(StatusCode::NOT_FOUND));
    }
    // A profile takes one of the limited slots for streams. `slot.ended` is cancelled if the agent
    // stops, or if a newer request takes the slot.
    let slot = api.lifecycle.open_stream(call.transfer.client);
    let finished = slot
        .ended
        .run_until_cancelled(answer(api.clone(), call))
        .await;
    finished.unwrap_or(Err(HttpError::busy(
        "the agent is stopping, or too many profiles are running",
    )))
}

async fn answer(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    let seconds = call
        .params
        .get("seconds")
        .parse()
        .ok()
        .filter(|seconds| *seconds > 0);
    let profile = match call.rest.as_slice() {
        b"" => return Ok(Reply::text(StatusCode::OK, INDEX)),
        b"cmdline" => return Ok(Reply::text(StatusCode::OK, command_line())),
        b"trace" => {
            let duration = profile_duration(seconds.unwrap_or(TRACE_DEFAULT_S))?;
            let trace = threads::trace(duration).await?;
            return Ok(Reply::json(&trace, Layout::Compact));
        }
        b"profile" => cpu::profile(profile_duration(seconds.unwrap_or(PROFILE_DEFAULT_S))?).await?,
        b"heap" | b"allocs" => spawn_blocking(move || heap(&api))
            .await
            .map_err(io::Error::from)?,
        b"goroutine" | b"threadcreate" => threads::profile()?,
        _ => return Err(HttpError::new(StatusCode::NOT_FOUND, "Unknown profile\n")),
    };
    let binary = HeaderValue::from_static("application/octet-stream");
    Ok(match call.params.get("debug") {
        "" | "0" => Reply::bytes(StatusCode::OK, binary, profile.encode()?),
        _ => Reply::text(StatusCode::OK, profile.text()),
    })
}

fn profile_duration(seconds: u64) -> Result<Duration, HttpError> {
    let duration = Duration::from_secs(seconds);
    if duration > PROFILE_TIME_MAX {
        return Err(HttpError::bad(format!(
            "a profile can last at most {PROFILE_TIME_MAX:?}"
        )));
    }
    Ok(duration)
}

/// Returns a heap profile that is built from the agent's own memory counters. In place of a call
/// stack, each sample has two labels: what the memory holds, such as "long bodies", and a broader
/// category, such as "queues".
fn heap(api: &Api) -> Profile {
    let api_uses = [
        ("rows as JSON", "caches", api.caches.fragments.bytes()),
        ("long paths", "queues", api.budgets.targets.held_bytes()),
        ("long bodies", "queues", api.budgets.bodies.held_bytes()),
        ("long answers", "queues", api.budgets.answers.held_bytes()),
    ];
    let uses = api.cluster.memory_use().into_iter().chain(api_uses);
    let samples = uses.map(|(name, group, bytes)| (vec![name.into(), group.into()], bytes as u64));
    Profile {
        kind: ("inuse_space", "bytes"),
        duration: Duration::ZERO,
        samples: samples.collect(),
    }
}

/// Returns the program, the subcommand and the names of the flags, separated by NUL bytes. The
/// values of flags are left out, because they may be keys or passwords.
fn command_line() -> String {
    let flags = tribune_config::flags::flags();
    let mut words = Vec::new();
    for (position, word) in std::env::args_os().enumerate() {
        let word = word.to_string_lossy();
        let name = word.split_once('=').map_or(&*word, |(name, _)| name);
        let is_flag = flags
            .iter()
            .any(|flag| flag.name == name.trim_start_matches('-'));
        let is_program_or_subcommand = position < 2;
        if is_program_or_subcommand || is_flag {
            words.push(name.to_owned());
        }
    }
    words.join("\0")
}
