//! `/debug/pprof/`: profiles under the names that Go programs have for them.
//! Invariant: no answer has a secret or stored data, only names and numbers.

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

const INDEX: &str = "\
profile?seconds=30  where the processor time goes
heap                the counted bytes of tables, caches and queues
goroutine           the threads, and the number of tasks
trace?seconds=1     how busy each thread is over time, as JSON for Perfetto
cmdline             the flags of the agent, without their values

Read the first three with `go tool pprof`, or add the parameter debug=1 for text.
";

/// Source: transcripts/status/http.txt, status/paths.txt.
pub async fn serve(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    if !api.config.role.enable_debug && !api.config.security.acl_enabled {
        return Ok(Reply::status(StatusCode::NOT_FOUND));
    }
    let slot = api.lifecycle.open_stream(call.transfer.client);
    let answer = slot
        .ended
        .run_until_cancelled(answer(api.clone(), call))
        .await;
    answer.unwrap_or(Err(HttpError::busy(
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
    let duration = |default| match Duration::from_secs(seconds.unwrap_or(default)) {
        time if time <= PROFILE_TIME_MAX => Ok(time),
        _ => Err(HttpError::bad(format!(
            "a profile can last at most {PROFILE_TIME_MAX:?}"
        ))),
    };
    let profile = match call.rest.as_slice() {
        b"" => return Ok(Reply::text(StatusCode::OK, INDEX)),
        b"cmdline" => return Ok(Reply::text(StatusCode::OK, command_line())),
        b"trace" => {
            return Ok(Reply::json(
                &threads::trace(duration(1)?).await?,
                Layout::Compact,
            ));
        }
        b"profile" => cpu::profile(duration(30)?).await?,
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

fn heap(api: &Api) -> Profile {
    let of_api = [
        ("rows as JSON", "caches", api.caches.fragments.bytes()),
        ("long paths", "queues", api.budgets.targets.held_bytes()),
        ("long bodies", "queues", api.budgets.bodies.held_bytes()),
        ("long answers", "queues", api.budgets.answers.held_bytes()),
    ];
    let all = api.cluster.memory_use().into_iter().chain(of_api);
    let samples = all.map(|(name, group, bytes)| (vec![name.into(), group.into()], bytes as u64));
    Profile {
        kind: ("inuse_space", "bytes"),
        duration: Duration::ZERO,
        samples: samples.collect(),
    }
}

/// Values may be keys and passwords.
fn command_line() -> String {
    let flags = tribune_config::flags::flags();
    let words = std::env::args_os().enumerate().filter_map(|(at, word)| {
        let word = word.to_string_lossy();
        let name = word.split('=').next()?;
        let is_flag = flags
            .iter()
            .any(|flag| flag.name == name.trim_start_matches('-'));
        (at < 2 || is_flag).then(|| name.to_owned())
    });
    words.collect::<Vec<_>>().join("\0")
}
