//! Sends the request of an exchange to an agent.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::mpsc::channel;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tribune_os::posix::{Pid, Signal, kill_process};

use super::compare::Answer;
use super::dns;
use super::transcript::{Request, split_words};
use crate::{command, http};

/// A client of one agent.
#[derive(Debug, Clone)]
pub struct Client {
    pub http: SocketAddr,
    pub dns: SocketAddr,
    /// The program with the command line.
    pub program: PathBuf,
    /// The working directory of the command line.
    pub folder: PathBuf,
}

impl Client {
    /// Sends the request. An agent that closes the connection gives [`Answer::NoConnection`].
    pub fn send(&self, request: &Request) -> Answer {
        let answer = match request {
            Request::Http {
                method,
                path,
                headers,
                body,
            } => http::request(self.http, method, path, headers, body.as_deref()).map(Answer::Http),
            Request::Cli { line, stdin } => self.cli(line, stdin.as_deref().unwrap_or_default()),
            Request::Dig { line } => dns::dig(self.dns, line).map(Answer::Dns),
        };
        answer.unwrap_or_else(|error| Answer::NoConnection(format!("{error:#}")))
    }

    fn cli(&self, line: &str, stdin: &str) -> Result<Answer> {
        let mut cli = command(&self.program);
        cli.args(split_words(line));
        cli.current_dir(&self.folder);
        cli.env("CONSUL_HTTP_ADDR", self.http.to_string());
        cli.stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut cli = cli.spawn().context("start the command line")?;
        let pid = Pid::from_child(&cli);
        if let Some(mut sink) = cli.stdin.take() {
            // A command that does not read its input closes the pipe, which is not an error.
            let _ = sink.write_all(stdin.as_bytes());
        }
        let (sender, ended) = channel();
        std::thread::spawn(move || sender.send(cli.wait_with_output()));
        let Ok(done) = ended.recv_timeout(CLI_TIME_MAX) else {
            kill_process(pid, Signal::TERM)?;
            bail!("the command did not end within {CLI_TIME_MAX:?}");
        };
        let done = done?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let exit = done.status.code().context("ended by a signal")?;
        Ok(Answer::Cli {
            exit,
            out: text(&done.stdout),
            err: text(&done.stderr),
        })
    }
}

/// The longest recorded command waits for five seconds.
const CLI_TIME_MAX: Duration = Duration::from_secs(20);
