//! Saves a server while a client writes, and restores the archive into three new ones.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use tempfile::TempDir;
use tribune_bench::report::Report;
use tribune_testkit::{Agent, AgentCommand, command, wait_until};

use super::catalog::instance;
use super::run::{SETTLE, mib, millis};
use crate::Options;
use crate::load::{self, Request, Until};

/// How often `tenfold` measures in a round. To fill its servers takes longer than that.
const REPEATS: usize = 5;

pub async fn usual(options: &Options, report: &mut Report) -> Result<()> {
    Source::fill(options.size(100_000), options)
        .await?
        .measure(options, report)
        .await
        .map(drop)
}

/// Measures both sizes in turns, so that a change of the machine's speed affects both.
pub async fn tenfold(options: &Options, report: &mut Report) -> Result<()> {
    let small = Source::fill(options.size(100_000), options).await?;
    let large = Source::fill(options.size(1_000_000), options).await?;
    for _ in 0..REPEATS {
        let (save, restore) = small.measure(options, report).await?;
        let (large_save, large_restore) = large.measure(options, report).await?;
        report.note("ten times the data: save", "x", large_save / save);
        report.note("ten times the data: restore", "x", large_restore / restore);
    }
    Ok(())
}

/// A server with data.
struct Source {
    keys: usize,
    server: Agent,
    folder: TempDir,
}

impl Source {
    /// With half as many instances as keys.
    async fn fill(keys: usize, options: &Options) -> Result<Source> {
        let folder = TempDir::new_in(std::env::current_exe()?.parent().context("no folder")?)?;
        let data = folder.path().join("source");
        let mut server = AgentCommand::server(&options.program, &data).spawn()?;
        server.first_write()?;
        load::run(server.http, 64, Until::Sent(keys), put).await?;
        load::run(server.http, 64, Until::Sent(keys / 2), register).await?;
        Ok(Source {
            keys,
            server,
            folder,
        })
    }

    /// Returns the seconds of a save and of a restore.
    async fn measure(&self, options: &Options, report: &mut Report) -> Result<(f64, f64)> {
        let (
            Source {
                keys,
                server: source,
                ..
            },
            folder,
        ) = (self, TempDir::new_in(&self.folder)?);
        let snapshot = |verb, agent: &Agent| {
            let mut run = command(&options.program);
            run.args([
                "snapshot",
                verb,
                &format!("-http-addr={}", agent.http),
                "backup.snap",
            ]);
            run.current_dir(&folder).stdout(Stdio::null()).spawn()
        };
        let mut note =
            |what, unit, figure| report.note(format!("{keys} keys: {what}"), unit, figure);
        // The disk has work from the files that the last measurement removed.
        ensure!(command("sync").status()?.success(), "sync failed");
        await_idle(source).await?;

        let state = mib(source, "VmRSS")?;
        let mut writer = source.connect()?;
        let mut pause = Duration::ZERO;
        let mut peak = state;
        let began = Instant::now();
        let mut save = snapshot("save", source)?;
        while save.try_wait()?.is_none() {
            let sent = Instant::now();
            writer
                .send("PUT", "/v1/kv/writer", format!("{sent:?}").as_bytes())?
                .good()?;
            (pause, peak) = (pause.max(sent.elapsed()), peak.max(mib(source, "VmRSS")?));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        ensure!(save.wait()?.success(), "the save failed");
        let saved = began.elapsed().as_secs_f64();
        note("save and verify", "s", saved);
        note("slowest write meanwhile", "ms", millis(pause));
        note("memory for the save", "MiB", peak - state);
        note("memory of the server", "MiB", state);

        let servers = cluster(&options.program, folder.path())?;
        let began = Instant::now();
        ensure!(
            snapshot("restore", &servers[0])?.wait()?.success(),
            "the restore failed"
        );
        for server in &servers {
            wait_until("the keys", || server.get("/v1/kv/0/0?stale").map(drop))?;
        }
        let restored = began.elapsed().as_secs_f64();
        note("restore into three servers", "s", restored);
        for server in &servers {
            note(
                "memory for the restore",
                "MiB",
                mib(server, "VmHWM")? - state,
            );
        }
        Ok((saved, restored))
    }
}

/// The server writes a snapshot of its own after the load, which takes longer with more data.
pub(super) async fn await_idle(server: &Agent) -> Result<()> {
    for _ in 0..60 {
        let before = server.process.cpu()?;
        tokio::time::sleep(2 * SETTLE).await;
        if server.process.cpu()?.saturating_sub(before) < SETTLE / 10 {
            return Ok(());
        }
    }
    bail!("the server stays busy")
}

fn cluster(program: &Path, folder: &Path) -> Result<Vec<Agent>> {
    let commands = AgentCommand::cluster(program, folder, 3);
    let mut servers = commands
        .iter()
        .map(AgentCommand::spawn)
        .collect::<Result<Vec<_>>>()?;
    servers
        .iter_mut()
        .try_for_each(|server| server.first_write().map(drop))?;
    Ok(servers)
}

fn put(number: usize) -> Request {
    let path = format!("/v1/kv/{}/{number}", number % 100);
    Request {
        method: "PUT",
        path,
        body: value(number),
    }
}

/// 256 hexadecimal digits, which compress no better than usual settings.
pub(super) fn value(number: usize) -> Vec<u8> {
    let word = |at: usize| {
        format!(
            "{:016x}",
            (16 * number + at).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        )
    };
    (0..16).map(word).collect::<String>().into_bytes()
}

fn register(number: usize) -> Request {
    let body = instance(number / 10, number % 10, "passing");
    Request {
        method: "PUT",
        path: "/v1/catalog/register".into(),
        body,
    }
}
