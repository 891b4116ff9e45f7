//! What the blocking calls of Consul's agents cost a server, against as many over HTTP.

use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, anyhow};
use serde_json::{Value, json};
use tokio::time::sleep;
use tribune_bench::report::Report;
use tribune_testkit::consul_agent::{ConsulAgent, pack_call};
use tribune_testkit::{Agent, AgentCommand};

use super::catalog::instance;
use super::run::{SETTLE, millis};
use crate::Options;
use crate::wire::Connection;

const WATCHERS: usize = 5_000;
/// The watchers of one agent share its connection, so their replies can share a write.
const WATCHERS_OF_AGENT: [usize; 2] = [1, 10];
const INSTANCES: usize = 10;
/// The kernel counts in hundredths of a second, so one figure needs several changes.
const CHANGES: u32 = 6;
const REGISTER: &str = "/v1/catalog/register";

/// Watchers of one service get each change, and ask again.
pub async fn watchers(options: &Options, report: &mut Report) -> Result<()> {
    let config = "serve_consul_agents = true limits { http_max_conns_per_client = 20000 }";
    // With `-dev`, HTTP would send indented JSON.
    let data = tempfile::tempdir()?;
    let command = AgentCommand::server(&options.program, data.path());
    let command = command.arg("-log-level=error").config(config);
    let mut server = command.spawn()?;
    server.first_write()?;
    for number in 0..INSTANCES {
        server.put(REGISTER, str::from_utf8(&instance(0, number, "passing"))?)?;
    }
    let count = options.size(WATCHERS);
    let own = millis(over_http(&server, count).await? / CHANGES);
    let name = format!("{count} watchers, server CPU for a change");
    report.note(format!("{name}: HTTP"), "ms", own);
    for of_agent in WATCHERS_OF_AGENT {
        let of_consul = millis(over_rpc(&server, &command, count, of_agent).await? / CHANGES);
        let name = format!("{name}: Consul's agents with {of_agent} each");
        report.note(name.clone(), "ms", of_consul);
        report.note(
            format!("{name}, ratio to HTTP"),
            "x",
            of_consul / own.max(1.0),
        );
    }
    Ok(())
}

async fn over_http(server: &Agent, count: usize) -> Result<Duration> {
    let path = "/v1/health/service/s0";
    let mut watchers = Vec::new();
    for _ in 0..count {
        let mut watcher = Connection::open(server.http).await?;
        watcher.send("GET", path, b"").await?;
        watchers.push(watcher);
    }
    measure(server, async || {
        let mut index = 0;
        for watcher in &mut watchers {
            index = watcher.receive().await?.good()?.index;
        }
        let path = format!("{path}?index={index}");
        for watcher in &mut watchers {
            watcher.send("GET", &path, b"").await?;
        }
        Ok(())
    })
    .await
}

async fn over_rpc(
    server: &Agent,
    command: &AgentCommand,
    count: usize,
    of_agent: usize,
) -> Result<Duration> {
    let method = "Health.ServiceNodes";
    let mut agents = Vec::new();
    for _ in 0..count.div_ceil(of_agent) {
        let socket = TcpStream::connect(command.rpc())?;
        socket.set_nodelay(true)?;
        let mut agent = ConsulAgent::new(socket)?;
        // A server accepts only a few handshakes at a time from one address.
        agent
            .call("Status.Ping", &json!({}))?
            .map_err(|error| anyhow!(error))?;
        let streams = (0..of_agent)
            .map(|_| agent.open())
            .collect::<Result<Vec<_>>>()?;
        for stream in &streams {
            agent.send(*stream, method, &arguments(&json!(0)))?;
        }
        agents.push((agent, streams));
    }
    measure(server, async || {
        // As over HTTP, the client must not compete with the server by decoding each reply.
        let mut index = Value::Null;
        let mut first = Vec::new();
        for (agent, streams) in &mut agents {
            for stream in streams {
                if first.is_empty() {
                    let (reply, bytes) = agent.reply_with_bytes(*stream)?;
                    index = reply.map_err(|error| anyhow!(error))?["Index"].take();
                    first = bytes;
                } else {
                    agent.expect_bytes(*stream, &first)?;
                }
            }
        }
        let call = pack_call(method, &arguments(&index))?;
        for (agent, streams) in &mut agents {
            for stream in streams {
                agent.send_bytes(*stream, &call)?;
            }
        }
        Ok(())
    })
    .await
}

/// An agent sends every field, and the server must read past them.
///
/// Source: a recorded call of Consul 1.21.4.
fn arguments(index: &Value) -> Value {
    let source = json!({
        "Datacenter": "dc1", "DisableNode": false, "Ip": "127.0.0.1", "Node": "",
        "NodePartition": "", "Segment": ""
    });
    json!({
        "AllowNotModifiedResponse": false, "AllowStale": false, "Connect": false,
        "Datacenter": "dc1", "Filter": "", "HealthFilterType": 0, "Ingress": false, "MaxAge": 0,
        "MaxQueryTime": 0, "MaxStaleDuration": 0, "MergeCentralConfig": false,
        "MinQueryIndex": index, "MustRevalidate": false, "NodeMetaFilters": null, "PeerName": "",
        "RequireConsistent": false, "SamenessGroup": "", "ServiceAddress": "", "ServiceKind": "",
        "ServiceName": "s0", "ServiceTag": "", "ServiceTags": null, "Source": source,
        "StaleIfError": 0, "TagFilter": false, "Token": "", "UseCache": false
    })
}

/// The processor time of the server for all changes. `ask_again` reads one answer of each watcher,
/// and only then sends all requests: a slower client would wake the server once for each.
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
