//! The load balancer, compared with nginx and HAProxy, on one core each. All tell the instance who
//! the client is. The clients, and the server that answers, have the other cores.

pub mod faults;
pub mod front_door;
pub mod restart;
pub mod routes;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tempfile::TempDir;
use tribune_bench::report::Report;
use tribune_testkit::{command, free_port};

use super::kv::{Measured, measured};
use crate::Options;
use crate::load::{self, Request, Until};
use crate::server::{Mode, Server};
use crate::wire::Connection;

const CLIENTS: usize = 64;
const ANSWER_BYTES: usize = 1024;
/// Opens the connections to the instance.
const WARM_UP: usize = 2_000;
/// The balancers take turns within a round, because the machine's speed changes in seconds.
const TURNS: u32 = 3;
const BALANCER_CORE: &str = "0";
/// taskset leaves out the cores that a machine does not have.
const OTHER_CORES: &str = "1-1023";
const ALL_CORES: &str = "0-1023";

pub async fn http(options: &Options, report: &mut Report) -> Result<()> {
    apart(compare("http", options, report)).await
}

pub async fn tcp(options: &Options, report: &mut Report) -> Result<()> {
    apart(compare("tcp", options, report)).await
}

/// Needs no other program, and no second core. It trains the packaged program.
pub async fn alone(options: &Options, report: &mut Report) -> Result<()> {
    let origin = Server::bare(ANSWER_BYTES)?;
    for protocol in ["http", "tcp"] {
        let (balancer, _agent) = tribune_with_agent(protocol, origin.http, options).await?;
        let measured = load(&balancer, options).await?;
        note(&format!("{protocol}, Tribune alone"), &measured, report);
    }
    front_door::alone(options, report).await
}

async fn tribune_with_agent(
    protocol: &str,
    origin: SocketAddr,
    options: &Options,
) -> Result<(Server, Server)> {
    let agent = Server::agent(&options.program, Mode::Dev)?;
    register(agent.http, "web", origin).await?;
    let arguments = ["-service=web", &format!("-protocol={protocol}")];
    Ok((
        tribune(&options.program, agent.http, free_address(), &arguments)?,
        agent,
    ))
}

async fn compare(protocol: &str, options: &Options, report: &mut Report) -> Result<()> {
    let folder = TempDir::new()?;
    let origin = Server::bare(ANSWER_BYTES)?;
    let mut others = vec![("HAProxy", haproxy(protocol, origin.http, folder.path())?)];
    if protocol == "http" {
        others.push(("nginx", nginx(&origin, folder.path())?));
    }
    let (balancer, _agent) = tribune_with_agent(protocol, origin.http, options).await?;
    let options = &Options {
        seconds: options.seconds / f64::from(TURNS),
        ..options.clone()
    };
    for _ in 0..TURNS {
        let through_tribune = load(&balancer, options).await?;
        note(&format!("{protocol}, Tribune"), &through_tribune, report);
        for (name, server) in &others {
            let other = load(server, options).await?;
            note(&format!("{protocol}, {name}"), &other, report);
            let ratio = through_tribune.cpu_us_each / other.cpu_us_each;
            report.note(
                format!("{protocol}, core time per request: ratio to {name}"),
                "x",
                ratio,
            );
        }
    }
    Ok(())
}

async fn load(balancer: &Server, options: &Options) -> Result<Measured> {
    load::run(balancer.http, CLIENTS, Until::Sent(WARM_UP), |_| get("/")).await?;
    measured(balancer, CLIENTS, options, |_| get("/")).await
}

fn note(name: &str, measured: &Measured, report: &mut Report) {
    report.note(
        format!("{name}: core time per request"),
        "µs",
        measured.cpu_us_each,
    );
    report.note(format!("{name}: requests"), "/s", measured.load.rate);
    report.note(
        format!("{name}: p99"),
        "ms",
        measured.load.quantile_us(0.99) / 1e3,
    );
}

fn get(path: &str) -> Request {
    Request {
        method: "GET",
        path: path.to_owned(),
        body: Vec::new(),
    }
}

/// Adds an instance of a service.
async fn register(agent: SocketAddr, service: &str, at: SocketAddr) -> Result<()> {
    let host = at.ip();
    let port = at.port();
    let body = format!(
        r#"{{"ID":"{service}-{host}","Name":"{service}","Address":"{host}","Port":{port}}}"#
    );
    let path = "/v1/agent/service/register";
    Connection::open(agent)
        .await?
        .ask("PUT", path, body.as_bytes())
        .await?
        .good()
        .map(drop)
}

/// A service whose tag claims a host.
#[derive(Clone, Copy)]
struct Tagged<'a> {
    service: &'a str,
    host: &'a str,
}

async fn register_tagged(agent: &Server, tagged: Tagged<'_>, at: SocketAddr) -> Result<()> {
    let Tagged { service, host } = tagged;
    let body = json!({
        "Name": service,
        "Address": at.ip().to_string(),
        "Port": at.port(),
        "Tags": [format!("urlprefix-{host}/")],
    });
    let path = "/v1/agent/service/register";
    agent
        .connect()
        .await?
        .ask("PUT", path, body.to_string().as_bytes())
        .await?
        .good()
        .map(drop)
}

/// Starts `tribune lb`, which follows the services of an agent.
fn tribune(
    program: &Path,
    agent: SocketAddr,
    listen: SocketAddr,
    arguments: &[&str],
) -> Result<Server> {
    let mut run = on_balancer_core(&program.display().to_string());
    run.arg("lb")
        .arg(format!("-http-addr={agent}"))
        .arg(format!("-listen={listen}"));
    Server::start("tribune lb", run.args(arguments), listen)
}

fn haproxy(protocol: &str, origin: SocketAddr, folder: &Path) -> Result<Server> {
    let listen = free_address();
    let file = folder.join("haproxy.cfg");
    let headers = match protocol {
        "http" => " option forwardfor\n http-request set-header X-Forwarded-Proto http\n",
        _ => "",
    };
    let config = format!(
        "global\n nbthread 1\n\
         defaults\n mode {protocol}\n\
         timeout connect 1s\n timeout client 60s\n timeout server 60s\n\
         listen web\n bind {listen}\n server origin {origin}\n{headers}"
    );
    std::fs::write(&file, config)?;
    require("haproxy")?;
    Server::start(
        "haproxy",
        on_balancer_core("haproxy").args(["-db", "-f"]).arg(file),
        listen,
    )
}

fn nginx(origin: &Server, folder: &Path) -> Result<Server> {
    let listen = free_address();
    let servers = format!(
        "server {{
             listen {listen};
             location / {{
                 proxy_pass http://web;
                 proxy_http_version 1.1;
                 proxy_set_header Connection \"\";
                 proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
                 proxy_set_header X-Forwarded-Proto $scheme;
             }}
         }}"
    );
    start_nginx(&servers, listen, origin, folder)
}

/// Starts one process, in which `servers` know the origin as `web`.
fn start_nginx(
    servers: &str,
    listen: SocketAddr,
    origin: &Server,
    folder: &Path,
) -> Result<Server> {
    let origin = origin.http;
    let file = folder.join("nginx.conf");
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr;
         events {{ worker_connections 1024; }}
         http {{
             access_log off; keepalive_requests 1000000000;
             client_body_temp_path t1; proxy_temp_path t2; fastcgi_temp_path t3;
             uwsgi_temp_path t4; scgi_temp_path t5;
             upstream web {{ server {origin}; keepalive 256; keepalive_requests 1000000000; }}
             {servers}
         }}"
    );
    std::fs::write(&file, config)?;
    require("nginx")?;
    let mut run = on_balancer_core("nginx");
    run.args(["-e", "stderr", "-p"])
        .arg(folder)
        .arg("-c")
        .arg(file);
    Server::start("nginx", &mut run, listen)
}

fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

fn require(program: &str) -> Result<()> {
    let missing = || format!("cannot run {program}: install the package {program}");
    command(program)
        .arg("-v")
        .output()
        .with_context(missing)
        .map(drop)
}

fn on_balancer_core(program: &str) -> Command {
    let mut run = command("taskset");
    run.args(["-c", BALANCER_CORE, program]);
    run
}

/// Keeps this program, and what it starts, away from the core of the balancers.
async fn apart(case: impl Future<Output = Result<()>>) -> Result<()> {
    pin(OTHER_CORES)?;
    let done = case.await;
    pin(ALL_CORES)?;
    done
}

fn pin(cores: &str) -> Result<()> {
    let own_pid = std::process::id().to_string();
    let pinned = command("taskset")
        .args(["-cp", cores, &own_pid])
        .output()
        .context("taskset")?;
    let error = String::from_utf8_lossy(&pinned.stderr);
    ensure!(
        pinned.status.success(),
        "the load balancer needs a core of its own: {error}"
    );
    Ok(())
}
