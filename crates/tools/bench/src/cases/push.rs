//! How long a push takes to reach the files of client agents.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tempfile::TempDir;
use tokio::time::sleep;
use tribune_bench::report::Report;
use tribune_testkit::{AgentCommand, WAIT_MAX};

use super::run::{SETTLE, millis};
use crate::Options;
use crate::wire::Connection;

const NODES: usize = 20;
const PUSHES: usize = 20;
/// Longer than a block waits between two updates.
const PAUSE: Duration = Duration::from_millis(300);
/// Each look reads one file. The timers of tokio have only whole milliseconds.
const LOOK_INTERVAL: Duration = Duration::from_micros(500);

/// Three servers, and 20 client agents with a `sync` block each.
pub async fn last_node(options: &Options, report: &mut Report) -> Result<()> {
    // In the build folder: that for temporary files may be in memory, where a sync takes no time.
    let folder = TempDir::new_in(std::env::current_exe()?.parent().context("no folder")?)?;
    let servers = AgentCommand::cluster(&options.program, folder.path(), 3);
    let spawn = |command: &AgentCommand| command.clone().arg("-log-level=warn").spawn();
    let mut agents = servers.iter().map(spawn).collect::<Result<Vec<_>>>()?;
    agents
        .iter_mut()
        .try_for_each(|agent| agent.first_write().map(drop))?;
    let mut files = Vec::new();
    for name in (0..options.size(NODES)).map(|number| format!("client{number}")) {
        let data = folder.path().join(&name);
        let app = folder.path().join(format!("{name}-app"));
        let client = AgentCommand::client(&options.program, &name, &data, &servers);
        let block = format!(r#"sync {{ prefix = "app/" folder = {app:?} }}"#);
        agents.push(spawn(&client.config(&block))?);
        files.push(app.join("key"));
    }
    let mut connection = Connection::open(servers[0].http()).await?;
    push(&mut connection, "first").await?;
    await_files(&files, "first")?;
    sleep(SETTLE).await;

    let mut writes = Vec::new();
    let mut arrivals = Vec::new();
    for value in (0..options.size(PUSHES)).map(|number| format!("version {number}")) {
        sleep(PAUSE).await;
        writes.push(push(&mut connection, &value).await?);
        arrivals.push(await_files(&files, &value)?);
    }
    let last = format!(
        "push, from its answer to the file on the last of {} nodes",
        files.len()
    );
    for (name, mut times) in [("push, to its answer", writes), (&last, arrivals)] {
        times.sort_unstable();
        report.note(format!("{name}, p50"), "ms", millis(times[times.len() / 2]));
        report.note(
            format!("{name}, slowest"),
            "ms",
            millis(times[times.len() - 1]),
        );
    }
    Ok(())
}

/// Returns the time until the answer.
async fn push(connection: &mut Connection, value: &str) -> Result<Duration> {
    let edits = format!(
        r#"[{{"Key":"app/key","Value":"{}"}}]"#,
        STANDARD.encode(value)
    );
    let began = Instant::now();
    connection
        .ask("PUT", "/v1/kv-push/app/", edits.as_bytes())
        .await?
        .good()?;
    Ok(began.elapsed())
}

/// Returns the time until all files have the value. Nothing else runs on this thread meanwhile.
fn await_files(files: &[PathBuf], value: &str) -> Result<Duration> {
    let began = Instant::now();
    for file in files {
        while !std::fs::read(file).is_ok_and(|found| found == value.as_bytes()) {
            ensure!(
                began.elapsed() < WAIT_MAX,
                "{} does not get {value:?}",
                file.display()
            );
            std::thread::sleep(LOOK_INTERVAL);
        }
    }
    Ok(began.elapsed())
}
