//! `migrate machine` does the part of a move that concerns the files and processes on one server's
//! machine. `migrate run` and `migrate back` start it there through a shell, and send it requests.
//! The module `connection` is their end, and `protocol` has the messages.
//!
//! Invariant: files are touched, and Consul is started, only with the rights of the user who owns
//! Consul's data. That user could otherwise gain root's rights through a symbolic link.

pub(crate) mod connection;
mod handover;
mod installation;
mod process;
pub(crate) mod protocol;
mod raft_files;
mod recovery;

use std::io::{self, BufRead, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;

use serde::Serialize;
use serde_json::Value as Json;
use tribune_cli_base::{Command, Console, Failure, Parsed, Run, failed};
use tribune_os::posix::geteuid;
use tribune_state::backup::RESTORE_BYTES_MAX;

use self::protocol::{GREETING, LINE_BYTES_MAX, Request, RequestFrame, Response, Task, VERSION};

pub const COMMAND: Command = Command {
    name: "migrate machine",
    synopsis: "Performs the steps of a move on one server",
    help: "
You do not run this command yourself. `migrate run -in-place` and `migrate
back` start it on each server's machine, and send it requests on its standard
input.
",
    run: Run::Flags(run),
    ..Command::LOCAL
};

fn run(_: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    flags.no_words()?;
    answer_all().map_err(failed("Cannot talk to the migrate command"))
}

fn answer_all() -> io::Result<()> {
    let mut output = io::stdout().lock();
    writeln!(output, "\n{GREETING}{VERSION}")?;
    let mut input = io::stdin().lock();
    while let Some((frame, archive)) = read_frame(&mut input)? {
        let response: Response = answer(frame, &archive).map_err(|error| error.to_string());
        let line = serde_json::to_string(&response)?;
        writeln!(output, "{line}")?;
    }
    Ok(())
}

/// Returns the next request with its archive, or `None` at the end of the input.
fn read_frame(input: &mut dyn BufRead) -> io::Result<Option<(RequestFrame, Vec<u8>)>> {
    let mut line = String::new();
    if input.take(LINE_BYTES_MAX).read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let frame: RequestFrame = serde_json::from_str(&line)?;
    let mut archive = Vec::new();
    input
        .take(frame.archive_bytes.min(RESTORE_BYTES_MAX))
        .read_to_end(&mut archive)?;
    if archive.len() as u64 != frame.archive_bytes {
        return Err(io::Error::other("the archive has not arrived in full"));
    }
    Ok(Some((frame, archive)))
}

fn answer(frame: RequestFrame, archive: &[u8]) -> io::Result<Json> {
    match &frame.request {
        Request::Inspect { pid, dir } => encoded(process::inspect(*pid, dir)),
        Request::Kill { pid } => encoded(process::kill(*pid)),
        Request::InDirectory { dir, task } => {
            let owner = dir.join("raft").metadata().map_err(about(dir))?;
            if geteuid().is_root() && owner.uid() != 0 {
                forward_to_owner(&frame, archive, owner.uid(), owner.gid())
            } else {
                perform(dir, task, archive)
            }
        }
    }
}

fn perform(dir: &Path, task: &Task, archive: &[u8]) -> io::Result<Json> {
    match task {
        Task::Status => encoded(handover::status(dir)),
        Task::RehearseRecovery(consul) => encoded(recovery::rehearse(dir, consul)),
        Task::HandOver(new) => encoded(handover::begin(dir, new)),
        Task::SetPhase(phase) => encoded(handover::set_phase(dir, *phase)),
        Task::AdvancePhase(phase) => encoded(handover::advance_phase(dir, *phase)),
        Task::AwaitPhase(phase, time_max) => encoded(handover::await_phase(dir, *phase, *time_max)),
        Task::Recover(consul) => encoded(recovery::recover(dir, consul)),
        Task::Pack => encoded(recovery::pack(dir)),
        Task::Tidy => encoded(handover::tidy(dir)),
        Task::TidyIfUnused => encoded(handover::tidy_if_unused(dir)),
        Task::RemoveTribune => encoded(handover::remove_tribune(dir)),
        Task::Claim(id) => encoded(installation::claim(dir, id)),
        Task::Release(id) => encoded(installation::release(dir, id)),
        Task::CheckConsul(consul) => encoded(installation::check_consul(dir, consul)),
        Task::RehearseInstallation(consul, new) => {
            encoded(installation::rehearse(dir, consul, new, archive))
        }
        Task::Install(new) => encoded(installation::install(dir, new, archive)),
    }
}

/// Has a copy of this command, which runs as the given user and group, answer one request.
fn forward_to_owner(frame: &RequestFrame, archive: &[u8], uid: u32, gid: u32) -> io::Result<Json> {
    let mut child = std::process::Command::new(tribune_os::process::program::running_version()?)
        .args(["migrate", "machine"])
        .current_dir("/")
        .uid(uid)
        .gid(gid)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    if let Some(mut input) = child.stdin.take() {
        writeln!(input, "{}", serde_json::to_string(frame)?)?;
        input.write_all(archive)?;
    }
    let output = child.wait_with_output()?.stdout;
    let output = String::from_utf8_lossy(&output);
    let response: Response = serde_json::from_str(output.lines().last().unwrap_or_default())?;
    response.map_err(io::Error::other)
}

fn encoded(result: io::Result<impl Serialize>) -> io::Result<Json> {
    Ok(serde_json::to_value(result?)?)
}

/// Returns a function that adds `path` to an error's message.
fn about(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Treats the absence of a file as success, as when it is to be deleted.
fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
