//! Sends requests to `migrate machine` on a server. One shell stays open for all of them, so that
//! no login delays a step while writes are paused.

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::time::timeout;
use tribune_cli_base::Failure;
use tribune_config::in_place::Phase;

use super::protocol::{
    DirStatus, GREETING, Inspection, LINE_BYTES_MAX, Request, RequestFrame, Response, Task, VERSION,
};
use crate::shell::{Shell, quoted};
use crate::supervisor::{Program, Supervisor};

/// How long a request may take, in addition to any wait that it asks for. The slowest ones read all
/// of the cluster's data.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(120);
/// How many lines a login may print before the greeting.
const BANNER_LINES_MAX: usize = 1000;
const ERROR_OUTPUT_BYTES_MAX: u64 = 4096;

/// The machine of one server, with the data directory of its Consul server.
pub(crate) struct Machine {
    pub shell: Shell,
    dir: PathBuf,
    /// `None` before the first request, during a request, and after one was cut short.
    connection: RefCell<Option<Connection>>,
}

struct Connection {
    shell: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Machine {
    pub fn new(shell: Shell, dir: &str) -> Machine {
        Machine {
            shell,
            dir: dir.into(),
            connection: RefCell::default(),
        }
    }

    pub fn name(&self) -> &str {
        &self.shell.server
    }

    /// Returns a failure whose message names this machine.
    pub fn failure(&self, problem: impl std::fmt::Display) -> Failure {
        Failure::of_error(&format!("On {}", self.name()), &problem)
    }

    pub async fn inspect(&self, pid: i32) -> Result<Inspection, Failure> {
        let dir = self.dir.clone();
        self.call(Request::Inspect { pid, dir }, &[]).await
    }

    pub async fn kill(&self, pid: i32) -> Result<(), Failure> {
        self.call(Request::Kill { pid }, &[]).await
    }

    pub async fn status(&self) -> Result<DirStatus, Failure> {
        self.ask(Task::Status).await
    }

    /// Stops Tribune without letting it leave the pool. If it is started again, it only waits.
    pub async fn stop_tribune(&self, supervisor: &Supervisor) -> Result<(), Failure> {
        self.perform(Task::SetPhase(Phase::Wait)).await?;
        if let Some(pid) = self.status().await?.tribune_pid {
            self.kill(pid).await?;
        }
        // A waiting agent does no harm, and exits once its handover is gone. So this may fail.
        let _ = supervisor.stop(&self.shell, Program::Tribune).await;
        Ok(())
    }

    /// Performs a task that has no result.
    pub async fn perform(&self, task: Task) -> Result<(), Failure> {
        self.ask(task).await
    }

    pub async fn ask<T: DeserializeOwned>(&self, task: Task) -> Result<T, Failure> {
        let dir = self.dir.clone();
        self.call(Request::InDirectory { dir, task }, &[]).await
    }

    pub async fn send_archive(&self, task: Task, archive: &[u8]) -> Result<(), Failure> {
        let dir = self.dir.clone();
        self.call(Request::InDirectory { dir, task }, archive).await
    }

    async fn call<T: DeserializeOwned>(
        &self,
        request: Request,
        archive: &[u8],
    ) -> Result<T, Failure> {
        let value = self.exchange(request, archive).await;
        let value = value.map_err(|problem| self.failure(problem))?;
        serde_json::from_value(value).map_err(|error| self.failure(error))
    }

    async fn exchange(&self, request: Request, archive: &[u8]) -> Response {
        let time_max = match &request {
            Request::InDirectory {
                task: Task::AwaitPhase(_, wait),
                ..
            } => ANSWER_TIME_MAX + *wait,
            _ => ANSWER_TIME_MAX,
        };
        let frame = RequestFrame {
            request,
            archive_bytes: archive.len() as u64,
        };
        let line = serde_json::to_string(&frame).map_err(|error| error.to_string())? + "\n";
        let exchange = async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => Connection::open(&self.shell).await?,
            };
            connection.write(line.as_bytes()).await?;
            connection.write(archive).await?;
            let response = connection.read_line().await?;
            self.connection.replace(Some(connection));
            serde_json::from_str::<Response>(&response).map_err(|error| error.to_string())?
        };
        let late = |_| Err("the machine has not answered in time".to_owned());
        timeout(time_max, exchange).await.unwrap_or_else(late)
    }
}

impl Connection {
    /// Starts Tribune on the machine: the program at this program's path, or else that on `PATH`.
    async fn open(shell: &Shell) -> Result<Connection, String> {
        let own_path = tribune_os::process::program::path().map_err(|error| error.to_string())?;
        let mut child = shell.open().map_err(|error| error.to_string())?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err("the shell has no pipes".to_owned());
        };
        let mut connection = Connection {
            shell: child,
            input,
            output: BufReader::new(output),
        };
        // A shell may read ahead, so nothing else is sent until the greeting has arrived.
        let script = format!(
            "program={}; [ -x \"$program\" ] || program=tribune; exec \"$program\" migrate machine\n",
            quoted(&own_path.to_string_lossy())
        );
        connection.write(script.as_bytes()).await?;
        for _ in 0..BANNER_LINES_MAX {
            let line = connection.read_line().await?;
            match line.trim().strip_prefix(GREETING) {
                Some(VERSION) => return Ok(connection),
                Some(other) => return Err(format!("it has Tribune {other}: install {VERSION}")),
                None => {}
            }
        }
        Err("the shell does not start Tribune".to_owned())
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        match self.input.write_all(bytes).await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.why_closed().await),
        }
    }

    async fn read_line(&mut self) -> Result<String, String> {
        let mut line = Vec::new();
        let mut limited = (&mut self.output).take(LINE_BYTES_MAX);
        match limited.read_until(b'\n', &mut line).await {
            Ok(1..) => Ok(String::from_utf8_lossy(&line).into_owned()),
            _ => Err(self.why_closed().await),
        }
    }

    async fn why_closed(&mut self) -> String {
        let mut errors = Vec::new();
        if let Some(stderr) = self.shell.stderr.take() {
            let mut limited = stderr.take(ERROR_OUTPUT_BYTES_MAX);
            let _ = limited.read_to_end(&mut errors).await;
        }
        let errors = String::from_utf8_lossy(&errors);
        let reason = errors.lines().find(|line| !line.trim().is_empty());
        format!(
            "the shell has closed ({}). The machine must be reachable, and have Tribune {VERSION}",
            reason.unwrap_or("it gives no reason")
        )
    }
}
