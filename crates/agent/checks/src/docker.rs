//! Runs a Docker check: starts a program in a container through the Docker Engine's HTTP API. As
//! for a script, the exit code decides the status. A probe takes three requests: it creates an
//! `Exec`, starts it and reads its output, and then asks for its exit code.
//!
//! Invariant: if a probe is cancelled, its program is killed. The engine has no API for that, so
//! each run gets a unique environment variable, its mark, by which a script can find its processes.
//!
//! Source: Consul 2.1 documentation, "Define health checks"; the Docker Engine API documentation,
//! Exec and the stream format of ContainerAttach.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::time::Duration;

use futures_util::FutureExt as _;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value as Json, json};
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tribune_agent_core::{DockerProbe, ProbeOutcome};
use tribune_client::io_text;
use tribune_os::posix::{Pid, Signal, kill_process, kill_process_group};
use tribune_os::process::has_arguments;
use tribune_reporting::{Cause, cause_of_file, cause_of_io};

use super::dial::ConnectError;
use super::output::Tail;
use super::script::of_exit_code;
use super::{SocketProber, Stream, http};

/// The environment variable with the engine's address. Docker's own client reads it too.
const ENGINE_VARIABLE: &str = "DOCKER_HOST";
const ENGINE_DEFAULT: &str = "unix:///var/run/docker.sock";
/// The size limit for a JSON response or an error from the engine, which usually has a few hundred
/// bytes. The limit does not apply to the program's output.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
/// The size of the header before each part of the program's output: the stream type, three zero
/// bytes, and a big-endian length of four bytes.
const PART_HEADER_BYTES: usize = 8;

/// An environment variable with a unique value for each run. It identifies the run's processes
/// inside the container.
const MARK_VARIABLE: &str = "CONSUL_CHECK_RUN";
/// A shell script that kills every process whose environment contains `$1`, and fails if it finds
/// none.
const KILL_SCRIPT: &str = r#"code=1
for process in /proc/[0-9]*; do
  case "$(cat "$process/environ" 2>/dev/null)" in
    *"$1"*) kill -9 "${process#/proc/}" && code=0 ;;
  esac
done
exit $code"#;
/// How long the attempt to kill a program may take.
const KILL_TIME_MAX: Duration = Duration::from_secs(10);

/// The Docker Engine that runs the programs of checks.
#[derive(Clone)]
pub(super) struct Engine {
    /// `unix:///path` or `tcp://host:port`.
    pub address: String,
}

impl Default for Engine {
    /// Uses the address in `DOCKER_HOST`, or else Docker's default socket.
    fn default() -> Engine {
        let named = std::env::var_os(ENGINE_VARIABLE).filter(|address| !address.is_empty());
        let named = named.map(|address| address.to_string_lossy().into_owned());
        Engine {
            address: named.unwrap_or(ENGINE_DEFAULT.to_owned()),
        }
    }
}

/// Why the engine could not run or kill a program.
#[derive(Debug, thiserror::Error)]
pub(super) enum EngineError {
    #[error("cannot reach the engine at {address}: {cause}")]
    Unreachable {
        address: String,
        cause: TransportError,
    },
    #[error(transparent)]
    InvalidRequest(hyper::http::Error),
    #[error("the engine hung up: {0}")]
    HungUp(#[from] hyper::Error),
    #[error("the engine does not answer")]
    Silent,
    /// The engine has refused the request with this message.
    #[error("{0}")]
    Refused(String),
    #[error("the engine answered {0}")]
    Status(StatusCode),
    #[error("the engine's answer: {0}")]
    NotJson(serde_json::Error),
    #[error("the engine returned no exec id")]
    NoExecId,
    #[error("the container has no shell, or its user may not kill the program")]
    CannotKill,
}

impl EngineError {
    /// Returns a cause if the agent cannot reach the engine, and so can run no Docker check.
    pub fn obstacle(&self) -> Option<Cause> {
        let EngineError::Unreachable { cause, .. } = self else {
            return None;
        };
        Some(match cause {
            TransportError::UnknownScheme => Cause::InvalidConfiguration,
            TransportError::Socket(error) => cause_of_file(error),
            TransportError::Tcp(ConnectError::Unreachable { error, .. }) => cause_of_io(error),
            TransportError::Tcp(_) => Cause::Unknown,
        })
    }
}

/// Why the agent cannot connect to the Docker Engine.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransportError {
    #[error("{ENGINE_VARIABLE} must begin with unix:// or tcp://")]
    UnknownScheme,
    #[error("{}", io_text(.0))]
    Socket(io::Error),
    #[error(transparent)]
    Tcp(ConnectError),
}

/// Runs a check's program in its container, and waits for the exit code.
pub(super) async fn probe(
    probe: &DockerProbe,
    prober: &SocketProber,
    bytes_max: usize,
) -> Result<ProbeOutcome, EngineError> {
    let random = RandomState::new().hash_one(());
    let mark = format!("{MARK_VARIABLE}={random:016x}");
    let exec = Exec::create(prober, &probe.container, &probe.args, &[&mark]).await?;
    let mut run = Run {
        prober: prober.clone(),
        probe: probe.clone(),
        exec,
        mark: Some(mark),
    };
    let mut decoder = OutputDecoder::new(bytes_max);
    run.exec.start(prober, |bytes| decoder.push(bytes)).await?;
    let state = run.exec.state(prober).await?;
    // The program has exited, so dropping `run` has nothing to kill.
    run.mark = None;
    Ok(ProbeOutcome::new(
        of_exit_code(state.exit_code),
        decoder.tail.text(),
    ))
}

/// The engine's id for one execution of a program in a container.
#[derive(Clone)]
struct Exec(String);

/// What the engine reports about an execution.
struct ExecState {
    is_running: bool,
    /// The exit code, or `None` while the program runs.
    exit_code: Option<i32>,
    /// The program's process id on the engine's machine.
    pid: Option<i32>,
}

impl Exec {
    async fn create(
        prober: &SocketProber,
        container: &str,
        args: &[String],
        variables: &[&str],
    ) -> Result<Exec, EngineError> {
        let container = utf8_percent_encode(container, NON_ALPHANUMERIC);
        let program =
            json!({ "AttachStdout": true, "AttachStderr": true, "Cmd": args, "Env": variables });
        let path = format!("/containers/{container}/exec");
        let created = request_json(prober, Method::POST, &path, program.to_string()).await?;
        let id = created
            .get("Id")
            .and_then(Json::as_str)
            .ok_or(EngineError::NoExecId)?;
        Ok(Exec(utf8_percent_encode(id, NON_ALPHANUMERIC).to_string()))
    }

    /// Runs the program to completion, and passes its output to `on_data`.
    async fn start(
        &self,
        prober: &SocketProber,
        on_data: impl FnMut(&[u8]),
    ) -> Result<(), EngineError> {
        let start = json!({ "Detach": false, "Tty": false }).to_string();
        send(
            prober,
            Method::POST,
            &format!("/exec/{}/start", self.0),
            start,
            on_data,
        )
        .await
    }

    async fn state(&self, prober: &SocketProber) -> Result<ExecState, EngineError> {
        let path = format!("/exec/{}/json", self.0);
        let state = request_json(prober, Method::GET, &path, String::new()).await?;
        let number = |name| {
            let number = state.get(name).and_then(Json::as_i64);
            number.and_then(|number| i32::try_from(number).ok())
        };
        Ok(ExecState {
            is_running: state
                .get("Running")
                .and_then(Json::as_bool)
                .unwrap_or_default(),
            exit_code: number("ExitCode"),
            pid: number("Pid"),
        })
    }
}

/// One run of a check. Dropping it before the program has exited kills the program.
struct Run {
    prober: SocketProber,
    probe: DockerProbe,
    exec: Exec,
    /// The environment variable, as `NAME=value`, by which the processes of this check run can be
    /// found in the container and killed. It is `None` once the program has exited.
    mark: Option<String>,
}

impl Drop for Run {
    fn drop(&mut self) {
        let Some(mark) = self.mark.take() else {
            return;
        };
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let prober = self.prober.clone();
        let probe = self.probe.clone();
        let exec = self.exec.clone();
        let killing = async move {
            let killed = timeout(KILL_TIME_MAX, kill(&prober, &probe, &exec, &mark)).await;
            if let Err(error) = killed.unwrap_or(Err(EngineError::Silent)) {
                let container = probe.container;
                tracing::warn!(
                    container,
                    why = error.to_string(),
                    "cannot kill the program of a Docker check that timed out: it may still be \
                     running"
                );
            }
        };
        runtime.spawn(killing.boxed());
    }
}

/// Kills a program and its children. This uses a signal if the engine runs on this machine and the
/// agent's user is allowed to send one. Otherwise it runs a shell script in the container.
async fn kill(
    prober: &SocketProber,
    probe: &DockerProbe,
    exec: &Exec,
    mark: &str,
) -> Result<(), EngineError> {
    let state = exec.state(prober).await?;
    if !state.is_running {
        return Ok(());
    }
    let is_killed = state
        .pid
        .is_some_and(|id| kill_local_process(id, &probe.args));
    if is_killed {
        return Ok(());
    }

    let args = ["/bin/sh", "-c", KILL_SCRIPT, "sh", mark].map(str::to_owned);
    let killer = Exec::create(prober, &probe.container, &args, &[]).await?;
    killer.start(prober, |_| {}).await?;
    match killer.state(prober).await?.exit_code {
        Some(0) => Ok(()),
        _ => Err(EngineError::CannotKill),
    }
}

/// Kills the local process `id`, and returns true on success. Does nothing unless the process's
/// command line matches `args`. The Docker engine may run elsewhere, such as in a virtual machine
/// on a Mac, and the id that it reports may then belong to an unrelated local process.
fn kill_local_process(id: i32, args: &[String]) -> bool {
    let Some(id) = Pid::from_raw(id) else {
        return false;
    };
    if !has_arguments(id, args) {
        return false;
    }
    let killed_group = kill_process_group(id, Signal::KILL);
    killed_group
        .or_else(|_| kill_process(id, Signal::KILL))
        .is_ok()
}

/// Sends a request to the engine, which answers with JSON.
async fn request_json(
    prober: &SocketProber,
    method: Method,
    path: &str,
    body: String,
) -> Result<Json, EngineError> {
    let mut answer = Vec::new();
    send(prober, method, path, body, |bytes| {
        append_limited(&mut answer, bytes)
    })
    .await?;
    serde_json::from_slice(&answer).map_err(EngineError::NotJson)
}

/// Appends bytes to `answer`, and discards those beyond `ANSWER_BYTES_MAX`.
fn append_limited(answer: &mut Vec<u8>, bytes: &[u8]) {
    let room = ANSWER_BYTES_MAX.saturating_sub(answer.len());
    answer.extend_from_slice(bytes.get(..room).unwrap_or(bytes));
}

/// Sends a request to the engine, and passes the body of a successful response to `on_data`.
async fn send(
    prober: &SocketProber,
    method: Method,
    path: &str,
    body: String,
    on_data: impl FnMut(&[u8]),
) -> Result<(), EngineError> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, "docker");
    let request = request
        .header(CONTENT_TYPE, "application/json")
        .body(Full::from(body));
    let request = request.map_err(EngineError::InvalidRequest)?;
    let stream = connect(prober).await;
    let stream = stream.map_err(|cause| EngineError::Unreachable {
        address: prober.engine.address.clone(),
        cause,
    })?;
    let sent = http::send(stream, request, async |response| {
        read_body(response, on_data).await
    })
    .await;
    sent?
}

async fn connect(prober: &SocketProber) -> Result<Box<dyn Stream>, TransportError> {
    let address = &prober.engine.address;
    if let Some(path) = address.strip_prefix("unix://") {
        let stream = UnixStream::connect(path)
            .await
            .map_err(TransportError::Socket)?;
        return Ok(Box::new(stream));
    }
    let Some(address) = address.strip_prefix("tcp://") else {
        return Err(TransportError::UnknownScheme);
    };
    let tls = None;
    let is_h2 = false;
    prober
        .connect(address.trim_end_matches('/'), tls, is_h2)
        .await
        .map_err(TransportError::Tcp)
}

/// Passes the body of a successful response to `on_data`. Any other response becomes an error.
async fn read_body(
    response: Response<Incoming>,
    mut on_data: impl FnMut(&[u8]),
) -> Result<(), EngineError> {
    let status = response.status();
    let mut body = response.into_body();
    let mut error_body = Vec::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else {
            continue;
        };
        if status.is_success() {
            on_data(&data);
        } else {
            append_limited(&mut error_body, &data);
        }
    }
    if status.is_success() {
        return Ok(());
    }

    let error: Option<Json> = serde_json::from_slice(&error_body).ok();
    let message = error
        .as_ref()
        .and_then(|error| error.get("message"))
        .and_then(Json::as_str);
    Err(message.map_or(EngineError::Status(status), |text| {
        EngineError::Refused(text.to_owned())
    }))
}

/// Joins the program's output. The engine sends it in parts, each after a header with its length.
struct OutputDecoder {
    /// The last bytes that the program has printed, up to the size limit for a check's output.
    tail: Tail,
    /// The bytes of the next part's header that have arrived so far.
    header: Vec<u8>,
    /// How many bytes of the current part of the output have not arrived yet. At 0, the next bytes
    /// are the header of a new part.
    part_bytes_missing: usize,
}

impl OutputDecoder {
    fn new(bytes_max: usize) -> OutputDecoder {
        OutputDecoder {
            tail: Tail::new(bytes_max),
            header: Vec::new(),
            part_bytes_missing: 0,
        }
    }

    /// Adds the next bytes of the engine's output stream. They may start or end in the middle of a
    /// header or a part.
    fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.part_bytes_missing > 0 {
                let (output, rest) = bytes.split_at(self.part_bytes_missing.min(bytes.len()));
                self.tail.push(output);
                self.part_bytes_missing -= output.len();
                bytes = rest;
            } else {
                let header_bytes_missing = PART_HEADER_BYTES - self.header.len();
                let (header, rest) = bytes.split_at(header_bytes_missing.min(bytes.len()));
                self.header.extend_from_slice(header);
                if let Some(length) = part_length(&self.header) {
                    self.part_bytes_missing = length;
                    self.header.clear();
                }
                bytes = rest;
            }
        }
    }
}

/// Returns the length of the part of the output that follows `header`, or `None` if the header is
/// incomplete.
fn part_length(header: &[u8]) -> Option<usize> {
    let [_stream_type, _, _, _, length @ ..] = *header.first_chunk::<PART_HEADER_BYTES>()?;
    Some(usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn frames_are_joined_from_any_chunks(
            parts in prop::collection::vec(
                (1u8..3, prop::collection::vec(any::<u8>(), 0..30)), 0..8,
            ),
            step in 1usize..20,
        ) {
            let mut stream = Vec::new();
            let mut said = Vec::new();
            for (kind, part) in parts {
                stream.extend([kind, 0, 0, 0]);
                stream.extend(u32::try_from(part.len()).unwrap().to_be_bytes());
                stream.extend(&part);
                said.extend(part);
            }
            let mut found = OutputDecoder::new(10_000);
            stream.chunks(step).for_each(|chunk| found.push(chunk));
            prop_assert_eq!(found.tail.text(), String::from_utf8_lossy(&said));
        }

        #[test]
        fn any_bytes_can_be_parsed(chunks in prop::collection::vec(any::<Vec<u8>>(), 0..8)) {
            let mut parts = OutputDecoder::new(100);
            chunks.iter().for_each(|chunk| parts.push(chunk));
            prop_assert!(parts.tail.text().chars().count() < 200);
        }
    }
}
