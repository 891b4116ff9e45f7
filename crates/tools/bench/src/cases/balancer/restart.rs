//! What clients see while a balancer is reloaded or restarted. Each of their requests takes a
//! while, so that some are always under way.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use anyhow::Result;
use tempfile::TempDir;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;
use tribune_bench::report::Report;
use tribune_testkit::AgentCommand;

use super::{CLIENTS, free_address, register, tribune};
use crate::Options;
use crate::cases::run::{SETTLE, millis};
use crate::server::Server;
use crate::target::SLOW_TIME;
use crate::wire::{Answer, Connection};

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Answered,
    /// The connection was accepted, but no good answer came.
    Failed,
    /// Nobody listened.
    Refused,
}

pub async fn under_load(options: &Options, report: &mut Report) -> Result<()> {
    let folder = TempDir::new()?;
    let target = Server::target("127.0.0.1")?;
    let server = AgentCommand::server(&options.program, &folder.path().join("server"));
    let _running = server.start()?;
    register(server.http(), "web", target.http).await?;
    let listen = free_address();
    let file = folder.path().join("balancer.hcl");
    let configure = move |policy: &str| {
        let block = format!("service = \"web\" listen = \"{listen}\" policy = \"{policy}\"");
        std::fs::write(&file, format!("load_balancer {{ {block} }}")).map(|()| file.clone())
    };
    let file = format!("-config-file={}", configure("round_robin")?.display());
    let data = folder.path().join("client");
    let command = AgentCommand::client(
        &options.program,
        "client",
        &data,
        std::slice::from_ref(&server),
    );
    let command = command.arg(file);
    let agent = command.start()?;
    let reload = move || {
        configure("least_requests")?;
        agent.put("/v1/agent/reload", "")?;
        Ok(agent)
    };
    let mut agent = during("reload of an agent", listen, report, reload).await?;
    let restart = move || {
        agent.process.interrupt()?;
        command.start()
    };
    drop(during("restart of an agent", listen, report, restart).await?);
    let program = options.program.clone();
    let start = move || tribune(&program, server.http(), listen, &["-service=web"]);
    let balancer = start()?;
    let restart = move || {
        balancer.terminate()?;
        start()
    };
    during("restart of `tribune lb`", listen, report, restart)
        .await
        .map(drop)
}

/// Makes a change under load, and reports what the clients saw.
async fn during<T: Send + 'static>(
    name: &str,
    balancer: SocketAddr,
    report: &mut Report,
    change: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let is_over = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        clients.spawn(client(balancer, is_over.clone()));
    }
    sleep(SETTLE).await;
    let changed = spawn_blocking(change).await??;
    sleep(2 * SETTLE).await;
    is_over.store(true, Relaxed);
    let outcomes: Vec<_> = clients.join_all().await.into_iter().flatten().collect();
    let refused = outcomes
        .iter()
        .filter(|(_, outcome)| *outcome == Outcome::Refused);
    let refused: Vec<Instant> = refused.map(|(at, _)| *at).collect();
    let failed = outcomes
        .iter()
        .filter(|(_, outcome)| *outcome == Outcome::Failed)
        .count();
    let gap = refused
        .iter()
        .max()
        .zip(refused.iter().min())
        .map(|(end, begin)| *end - *begin);
    for (what, count) in [
        ("requests", outcomes.len()),
        ("failed", failed),
        ("refused", refused.len()),
    ] {
        report.note(
            format!("{name} under load: {what}"),
            "",
            f64::from(u32::try_from(count)?),
        );
    }
    report.note(
        format!("{name}: nobody listens for"),
        "ms",
        millis(gap.unwrap_or_default()),
    );
    Ok(changed)
}

/// Sends one request after the other. After a refusal it waits as long as a request takes.
async fn client(balancer: SocketAddr, is_over: Arc<AtomicBool>) -> Vec<(Instant, Outcome)> {
    let mut open = None;
    let mut outcomes = Vec::new();
    while !is_over.load(Relaxed) {
        let connection = match open.take() {
            Some(connection) => Ok(connection),
            None => Connection::open(balancer).await,
        };
        let outcome = match connection {
            Ok(mut connection) => {
                match connection
                    .ask("GET", "/slow", b"")
                    .await
                    .and_then(Answer::good)
                {
                    Ok(answer) => {
                        open = (!answer.closes).then_some(connection);
                        Outcome::Answered
                    }
                    Err(_) => Outcome::Failed,
                }
            }
            Err(_) => Outcome::Refused,
        };
        outcomes.push((Instant::now(), outcome));
        if outcome != Outcome::Answered {
            sleep(SLOW_TIME).await;
        }
    }
    outcomes
}
