//! What one change of the mesh costs with 500 proxies, and with ten times as many. It should follow
//! the number of proxies that the change affects.
//!
//! The proxies are registered at real client agents, read their updates and confirm their plans.
//! They carry no traffic.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tribune_bench::report::Report;
use tribune_mesh_model::stream::{self, HEARTBEAT_INTERVAL, Update};
use tribune_os::process::limits::raise_open_files;
use tribune_testkit::{Agent, AgentCommand, WAIT_MAX};

use super::growth::{Figures, note};
use super::run::{SETTLE, millis};
use crate::Options;
use crate::load::{self, Client as _, Request, Until};
use crate::server::data_directory;
use crate::wire::Connection;

const PROXIES: usize = 500;
const AGENTS: usize = 20;
const PROXIES_PER_SERVICE: usize = 10;
const UPSTREAMS: usize = 3;
/// A plan, a certificate, and the instances of each upstream.
const FIRST_UPDATES: usize = 2 + UPSTREAMS;
/// The system counts CPU time in ticks of 10 ms, so a small change is made many times.
const REPEATS: usize = 100;
/// For a change that affects all proxies.
const REPEATS_FOR_ALL: usize = 15;
const PAUSE: Duration = Duration::from_millis(30);
/// A connection for each proxy, and some to spare.
const OPEN_FILES: u64 = 8192;
const CONFIG: &str = "connect { enabled = true } limits { http_max_conns_per_client = 20000 }";

struct Change {
    name: &'static str,
    /// Differs for each number.
    request: fn(usize) -> Request,
    is_at_agent: bool,
    /// The number of proxies that get an update; none for all.
    affected: Option<usize>,
}

const CHANGES: [Change; 4] = [
    Change {
        name: "an intention",
        request: |number| intention(1, number),
        is_at_agent: false,
        affected: Some(PROXIES_PER_SERVICE),
    },
    Change {
        name: "an instance",
        request: |number| {
            let service = sidecar("extra", 1, 20_000 + number, "");
            let body = format!(r#"{{"Node":"other","Address":"127.0.0.1","Service":{service}}}"#);
            // The catalog has another word for the name of a service.
            put(
                "catalog/register",
                body.replace(r#""Name""#, r#""Service""#),
            )
        },
        is_at_agent: false,
        affected: Some(PROXIES_PER_SERVICE * UPSTREAMS),
    },
    Change {
        name: "an instance at an agent",
        request: |number| {
            put(
                "agent/service/register",
                sidecar("extra", 1, 20_000 + number, ""),
            )
        },
        is_at_agent: true,
        affected: Some(PROXIES_PER_SERVICE * UPSTREAMS),
    },
    Change {
        name: "proxy-defaults",
        request: proxy_defaults,
        is_at_agent: false,
        affected: None,
    },
];

/// One server, with the proxies on one client agent, and spread over 20.
pub async fn changes(options: &Options, report: &mut Report) -> Result<()> {
    let proxies = options.size(PROXIES);
    raise_open_files(OPEN_FILES)?;
    for agents in [1, options.size(AGENTS)] {
        let usual = measure(proxies, agents, options).await?;
        let tenfold = measure(10 * proxies, agents, options).await?;
        let layout = if agents == 1 {
            "one agent".to_owned()
        } else {
            format!("{agents} agents")
        };
        for ((what, usual), (_, tenfold)) in usual.into_iter().zip(tenfold) {
            note(
                &format!("{proxies} proxies on {layout}, {what}"),
                [usual, tenfold],
                report,
            );
        }
    }
    Ok(())
}

async fn measure(
    proxies: usize,
    agents: usize,
    options: &Options,
) -> Result<Vec<(&'static str, Figures)>> {
    let data = data_directory()?;
    let start = |command: AgentCommand| command.arg("-log-level=warn").config(CONFIG).spawn();
    let servers = [AgentCommand::server(
        &options.program,
        &data.path().join("server"),
    )];
    let mut server = start(servers[0].clone())?;
    server.first_write()?;
    let mut clients = Vec::new();
    for name in (0..agents).map(|number| format!("client{number}")) {
        let folder = data.path().join(&name);
        clients.push(start(AgentCommand::client(
            &options.program,
            &name,
            &folder,
            &servers,
        ))?);
    }
    clients
        .iter_mut()
        .try_for_each(|client| client.first_write().map(drop))?;
    let (tasks, counts) = Default::default();
    let mut mesh = Mesh {
        tasks,
        counts,
        proxies,
        clients,
        server,
    };
    mesh.register().await?;
    let mut all = vec![("all connect", mesh.connect().await?)];
    sleep(SETTLE).await;

    let began = Instant::now();
    let before = mesh.cpu_ms()?;
    sleep(if options.smoke {
        SETTLE
    } else {
        HEARTBEAT_INTERVAL
    })
    .await;
    let idle = mesh
        .cpu_ms()?
        .minus(before)
        .times(1.0 / began.elapsed().as_secs_f64());
    all.push(("an idle second", idle.figures()));
    for change in &CHANGES {
        let repeats = if change.affected.is_some() {
            REPEATS
        } else {
            REPEATS_FOR_ALL
        };
        let figures = mesh
            .repeat(change, options.size(repeats), idle)
            .await
            .context(change.name)?;
        all.push((change.name, figures));
    }
    Ok(all)
}

/// Sums over all proxies.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    updates: usize,
    unconfirmed_plans: usize,
}

struct Mesh {
    /// The proxies, and the senders of their confirmations. They end only with an error.
    tasks: JoinSet<Result<()>>,
    counts: watch::Sender<Counts>,
    proxies: usize,
    clients: Vec<Agent>,
    server: Agent,
}

impl Mesh {
    /// Each service has an intention, so the entries grow with the proxies.
    async fn register(&self) -> Result<()> {
        let services = self.proxies / PROXIES_PER_SERVICE;
        let agents = self.clients.len();
        let mut server = Connection::open(self.server.http).await?;
        let unlimited = r#"{"Provider":"consul","Config":{"CSRMaxPerSecond":0}}"#;
        server
            .call(put("connect/ca/configuration", unlimited.to_owned()))
            .await?;
        server.call(proxy_defaults(0)).await?;
        for service in 0..services {
            server.call(intention(service, 0)).await?;
        }
        for (first, client) in self.clients.iter().enumerate() {
            let count = (first..self.proxies).step_by(agents).count();
            let add_instance = move |number| instance(first + number * agents);
            load::run(client.http, 32, Until::Sent(count), add_instance).await?;
            let register = move |number| registration(first + number * agents, services);
            load::run(client.http, 32, Until::Sent(count), register).await?;
        }
        Ok(())
    }

    async fn connect(&mut self) -> Result<Figures> {
        let began = Instant::now();
        let before = self.cpu_ms()?;
        for (first, client) in self.clients.iter().enumerate() {
            let (versions, received) = mpsc::channel(self.proxies);
            self.tasks
                .spawn(confirm(client.http, received, self.counts.clone()));
            for number in (first..self.proxies).step_by(self.clients.len()) {
                let mut connection = Connection::open(client.http).await?;
                let path = format!("/v1/agent/connect/updates?format=3&id=p{number}");
                connection.send("GET", &path, b"").await?;
                self.tasks
                    .spawn(run_proxy(connection, versions.clone(), self.counts.clone()));
            }
        }
        let expected = self.proxies * FIRST_UPDATES;
        self.wait_for(|counts| counts.updates >= expected).await?;
        let mut figures = vec![("time to the last update", "ms", millis(began.elapsed()))];
        figures.extend(self.cpu_ms()?.minus(before).figures());
        Ok(figures)
    }

    /// The figures are for one change. `idle` is for one second, and does not count.
    async fn repeat(&mut self, change: &Change, repeats: usize, idle: CpuMs) -> Result<Figures> {
        let agent = if change.is_at_agent {
            &self.clients[0]
        } else {
            &self.server
        };
        let mut connection = Connection::open(agent.http).await?;
        let began = Instant::now();
        let before = self.cpu_ms()?;
        let updates_before = self.update_count();
        let mut times = Vec::new();
        for number in 1..=repeats {
            let expected = self.update_count() + change.affected.unwrap_or(self.proxies);
            let sent = Instant::now();
            connection.call((change.request)(number)).await?;
            self.wait_for(|counts| counts.updates >= expected).await?;
            times.push(sent.elapsed());
            // Otherwise the next change would compete with the rest of this one.
            self.wait_for(|counts| counts.unconfirmed_plans == 0)
                .await?;
            sleep(PAUSE).await;
        }
        // The agents' own bookkeeping comes later.
        sleep(SETTLE).await;
        let cpu = self
            .cpu_ms()?
            .minus(before)
            .minus(idle.times(began.elapsed().as_secs_f64()));
        let updates = f64::from(u32::try_from(self.update_count() - updates_before)?);
        let share = 1.0 / f64::from(u32::try_from(repeats)?);
        times.sort_unstable();
        let mut figures = vec![
            ("updates", "", updates * share),
            ("time to the last update", "ms", millis(times[repeats / 2])),
        ];
        figures.extend(cpu.times(share).figures());
        Ok(figures)
    }

    fn update_count(&self) -> usize {
        self.counts.borrow().updates
    }

    async fn wait_for(&mut self, is_done: impl Fn(Counts) -> bool) -> Result<()> {
        let mut counts = self.counts.subscribe();
        while !is_done(*counts.borrow_and_update()) {
            tokio::select! {
                changed = timeout(WAIT_MAX, counts.changed()) => {
                    ensure!(changed.is_ok(), "the proxies stopped at {:?}", *self.counts.borrow());
                }
                Some(ended) = self.tasks.join_next() => ended??,
            }
        }
        Ok(())
    }

    fn cpu_ms(&self) -> Result<CpuMs> {
        let cpu = |agent: &Agent| agent.process.cpu().map(millis);
        Ok(CpuMs {
            server: cpu(&self.server)?,
            agents: self.clients.iter().map(cpu).sum::<Result<_>>()?,
        })
    }
}

#[derive(Clone, Copy)]
struct CpuMs {
    server: f64,
    agents: f64,
}

impl CpuMs {
    fn minus(self, other: CpuMs) -> CpuMs {
        CpuMs {
            server: self.server - other.server,
            agents: self.agents - other.agents,
        }
    }

    fn times(self, factor: f64) -> CpuMs {
        CpuMs {
            server: self.server * factor,
            agents: self.agents * factor,
        }
    }

    fn figures(self) -> Figures {
        vec![
            ("CPU of the server", "ms", self.server),
            ("CPU of all agents", "ms", self.agents),
        ]
    }
}

/// Counts the updates of one stream, and passes on the versions of its plans.
async fn run_proxy(
    mut connection: Connection,
    versions: mpsc::Sender<u64>,
    counts: watch::Sender<Counts>,
) -> Result<()> {
    let status = connection.line().await?;
    ensure!(
        status.starts_with(b"HTTP/1.1 200"),
        "a proxy got {}",
        status.escape_ascii()
    );
    loop {
        let line = connection.line().await?;
        // Headers, the sizes of chunks and heartbeats have lines of their own.
        if !line.starts_with(b"{") {
            continue;
        }
        match Update::from_line(&line)? {
            Update::Plan(plan) => {
                counts.send_modify(|counts| counts.unconfirmed_plans += 1);
                versions.send(plan.version).await?;
            }
            Update::Certificate(_) | Update::Instances(_) => {}
            other => bail!("a proxy got {other:?}"),
        }
        counts.send_modify(|counts| counts.updates += 1);
    }
}

async fn confirm(
    agent: SocketAddr,
    mut versions: mpsc::Receiver<u64>,
    counts: watch::Sender<Counts>,
) -> Result<()> {
    let mut connection = Connection::open(agent).await?;
    while let Some(version) = versions.recv().await {
        let report = serde_json::to_string(&stream::Report::Applied(version))?;
        connection.call(put("agent/connect/report", report)).await?;
        counts.send_modify(|counts| counts.unconfirmed_plans -= 1);
    }
    Ok(())
}

/// Registers the instance behind a proxy. Callers watch its health too.
fn instance(proxy: usize) -> Request {
    let service = proxy / PROXIES_PER_SERVICE;
    let body = format!(r#"{{"ID":"i{proxy}","Name":"s{service}","Port":80}}"#);
    put("agent/service/register", body)
}

/// A proxy calls the services that follow its own.
fn registration(proxy: usize, services: usize) -> Request {
    let service = proxy / PROXIES_PER_SERVICE;
    let upstream = |step: usize| {
        let destination = (service + step) % services;
        let port = 9000 + step;
        format!(r#"{{"DestinationName":"s{destination}","LocalBindPort":{port}}}"#)
    };
    let upstreams = (1..=UPSTREAMS).map(upstream).collect::<Vec<_>>().join(",");
    put(
        "agent/service/register",
        sidecar(&format!("p{proxy}"), service, 10_000 + proxy, &upstreams),
    )
}

fn sidecar(id: &str, service: usize, port: usize, upstreams: &str) -> String {
    format!(
        r#"{{"ID":"{id}","Name":"s{service}-proxy","Kind":"connect-proxy","Port":{port},
            "Proxy":{{"DestinationServiceName":"s{service}","LocalServicePort":80,
            "Upstreams":[{upstreams}]}}}}"#
    )
}

fn intention(service: usize, number: usize) -> Request {
    let action = if number.is_multiple_of(2) {
        "allow"
    } else {
        "deny"
    };
    let path = format!("connect/intentions/exact?source=web&destination=s{service}");
    put(&path, format!(r#"{{"Action":"{action}"}}"#))
}

fn proxy_defaults(number: usize) -> Request {
    let config = format!(r#"{{"local_connect_timeout_ms":{}}}"#, 1000 + number);
    put(
        "config",
        format!(r#"{{"Kind":"proxy-defaults","Name":"global","Config":{config}}}"#),
    )
}

fn put(path: &str, body: String) -> Request {
    Request {
        method: "PUT",
        path: format!("/v1/{path}"),
        body: body.into(),
    }
}
