//! The start, and an idle agent.

use std::time::Duration;

use anyhow::Result;
use tribune_bench::report::Report;
use tribune_testkit::Agent;

use crate::Options;
use crate::server::{Mode, Server};

pub async fn start(options: &Options, report: &mut Report) -> Result<()> {
    let dev = Server::agent(&options.program, Mode::Dev)?;
    report.note("dev agent, start to first write", "ms", millis(dev.ready));
    tokio::time::sleep(SETTLE).await;
    report.note("dev agent, memory at idle", "MB", dev.rss()? / 1e6);
    let durable = Server::agent(&options.program, Mode::Durable)?;
    report.note(
        "durable server, start to first write",
        "ms",
        millis(durable.ready),
    );
    Ok(())
}

/// A figure of the memory of an agent.
pub fn mib(agent: &Agent, figure: &str) -> Result<f64> {
    Ok(f64::from(u32::try_from(agent.process.memory_kib(figure)?)?) / 1024.0)
}

pub fn millis(span: Duration) -> f64 {
    span.as_secs_f64() * 1e3
}

/// Start-up work is over by then.
pub const SETTLE: Duration = Duration::from_secs(1);
