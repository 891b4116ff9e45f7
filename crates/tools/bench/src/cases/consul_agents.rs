//! What the blocking calls of Consul's agents cost a server, against as many over HTTP.

use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, anyhow};
use serde_json::json;
use tokio::time::sleep;
use tribune_testkit::consul_agent::ConsulAgent;
use tribune_testkit::{Agent, AgentCommand};

use super::catalog::instance;
use super::run::{SETTLE, millis};
use crate::Options;
use crate::report::Report;
use crate::wire::Connection;

const WATCHERS: usize = 5_000;
const WATCHERS_OF_AGENT: usize = 10;
const INSTANCES: usize = 10;
/// The kernel counts in hundredths of a second, so one figure needs several changes.
const CHANGES: u32 = 6;
const REGISTER: &str = "/v1/catalog/register";

/// Watchers of one service get each change, and ask again.
pub async fn watchers(options: &Options, report: &mut Report) -> Result<()> {
    let config = "serve_consul_agents = true limits { http_max_conns_per_client = 20000 }";
    let command = AgentCommand::dev(&options.program).arg("-log-level=error").config(config);
    let mut server = command.spawn()?;
    server.first_write()?;
    for number in 0..INSTANCES {
        server.put(REGISTER, str::from_utf8(&instance(0, number, "passing"))?)?;
    }
    let count = options.size(WATCHERS);
    let own = millis(over_http(&server, count).await? / CHANGES);
    let of_consul = millis(over_rpc(&server, &command, count).await? / CHANGES);
    let name = format!("{count} watchers at Consul's agents, server CPU for a change");
    report.note(name.clone(), "ms", of_consul);
    report.note(format!("{name}: over HTTP"), "ms", own);
    report.note(format!("{name}: ratio"), "x", of_consul / own.max(1.0));
    Ok(())
}

async fn over_http(server: &Agent, count: usize) -> Result<Duration> {
    let (path, mut watchers) = ("/v1/health/service/s0", Vec::new());
    for _ in 0..count {
        let mut watcher = Connection::open(server.http).await?;
        watcher.send("GET", path, b"").await?;
        watchers.push(watcher);
    }
    measure(server, async || {
        for watcher in &mut watchers {
            let index = watcher.receive().await?.good()?.index;
            watcher.send("GET", &format!("{path}?index={index}"), b"").await?;
        }
        Ok(())
    })
    .await
}

async fn over_rpc(server: &Agent, command: &AgentCommand, count: usize) -> Result<Duration> {
    let (method, mut agents) = ("Health.ServiceNodes", Vec::new());
    for _ in 0..count.div_ceil(WATCHERS_OF_AGENT) {
        let socket = TcpStream::connect(command.rpc())?;
        socket.set_nodelay(true)?;
        let mut agent = ConsulAgent::new(socket)?;
        let streams = (0..WATCHERS_OF_AGENT).map(|_| agent.open()).collect::<Result<Vec<_>>>()?;
        for stream in &streams {
            agent.send(*stream, method, &json!({"ServiceName": "s0"}))?;
        }
        agents.push((agent, streams));
    }
    measure(server, async || {
        for (agent, streams) in &mut agents {
            for stream in streams {
                let reply = agent.reply(*stream)?.map_err(|error| anyhow!(error))?;
                let next = json!({"ServiceName": "s0", "MinQueryIndex": reply["Index"]});
                agent.send(*stream, method, &next)?;
            }
        }
        Ok(())
    })
    .await
}

/// The processor time of the server for all changes. `ask_again` reads one answer of each watcher.
async fn measure(
    server: &Agent,
    mut ask_again: impl AsyncFnMut() -> Result<()>,
) -> Result<Duration> {
    ask_again().await?;
    sleep(SETTLE).await;
    let before = server.process.cpu()?;
    for round in 0..CHANGES {
        let status = if round % 2 == 0 { "warning" } else { "passing" };
        server.put(REGISTER, str::from_utf8(&instance(0, 0, status))?)?;
        ask_again().await?;
        sleep(SETTLE).await;
    }
    Ok(server.process.cpu()?.saturating_sub(before))
}
