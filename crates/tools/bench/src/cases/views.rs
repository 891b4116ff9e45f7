//! What the views of client agents cost their servers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tribune_bench::report::Report;
use tribune_client_agent::ClientAgent;
use tribune_cluster::{Cluster as _, ClusterStatus as _, Read, Wait};
use tribune_state::catalog::{Catalog, CatalogQuery, ServiceRead};
use tribune_state::{Caller, Query, Source};
use tribune_testkit::{Agent, AgentCommand};

use super::catalog::instance;
use super::run::{SETTLE, mib, millis};
use crate::Options;
use crate::fleet::Fleet;
use crate::load::{self, Request, Until};
use crate::wire::Connection;

const CHANGES: u32 = 30;
const SERVICES_OF_AGENT: usize = 10;
const CHANGE_EVERY: Duration = Duration::from_millis(5);
const START_EVERY: Duration = Duration::from_millis(3);
const STEADY_TIME: Duration = Duration::from_secs(15);
const QUIET_WAIT_MAX: Duration = Duration::from_secs(300);

pub struct Servers {
    commands: Vec<AgentCommand>,
    agents: Vec<Agent>,
    services: usize,
    _folder: TempDir,
}

impl Servers {
    pub async fn start(
        options: &Options,
        count: usize,
        (services, instances): (usize, usize),
    ) -> Result<Servers> {
        let folder = TempDir::new_in(std::env::current_exe()?.parent().context("no folder")?)?;
        let limits = "limits { rpc_max_conns_per_client = 20000 }";
        let commands = AgentCommand::cluster(&options.program, folder.path(), count).into_iter();
        let commands = commands
            .map(|it| it.arg("-log-level=warn").config(limits))
            .collect();
        let mut servers = Servers {
            commands,
            agents: Vec::new(),
            services,
            _folder: folder,
        };
        servers.spawn()?;
        servers
            .agents
            .iter_mut()
            .try_for_each(|agent| agent.first_write().map(drop))?;
        let register = move |number| {
            let body = instance(number / instances, number % instances, "passing");
            Request {
                method: "PUT",
                path: REGISTER.into(),
                body,
            }
        };
        load::run(
            servers.http(),
            64,
            Until::Sent(services * instances),
            register,
        )
        .await?;
        Ok(servers)
    }

    fn spawn(&mut self) -> Result<()> {
        self.agents = self
            .commands
            .iter()
            .map(AgentCommand::spawn)
            .collect::<Result<_>>()?;
        Ok(())
    }

    pub fn http(&self) -> SocketAddr {
        self.commands[0].http()
    }

    pub fn fleet(&self, count: usize) -> Fleet {
        let addresses: Vec<_> = self.commands.iter().map(AgentCommand::rpc).collect();
        Fleet::start(count, &addresses, Arc::default())
    }

    /// The milliseconds of CPU of all servers, and the bytes of all packets on this machine.
    pub fn used(&self) -> Result<[f64; 2]> {
        let cpu = self
            .agents
            .iter()
            .map(|it| it.process.cpu())
            .sum::<Result<Duration>>()?;
        let bytes = tribune_os::inspect::loopback_sent_bytes()?;
        Ok([millis(cpu), bytes as f64])
    }

    pub fn used_since(&self, [cpu, bytes]: [f64; 2]) -> Result<[f64; 2]> {
        self.used().map(|now| [now[0] - cpu, now[1] - bytes])
    }
}

pub const REGISTER: &str = "/v1/catalog/register";

/// A program at each of 1,000 agents waits for the changes of one service with 100 instances.
pub async fn one_change(options: &Options, report: &mut Report) -> Result<()> {
    let mut costs = Vec::new();
    // The agent's own reads get no view, so each one is a blocking query at the server.
    for (name, source) in [("blocking queries", Source::Agent), ("views", Source::Http)] {
        let servers = Servers::start(options, 1, (1, 100)).await?;
        let fleet = servers.fleet(options.size(1000));
        let (sender, mut answers) = mpsc::channel(1000);
        let watch = |agent: &ClientAgent| watch(agent.clone(), source, sender.clone());
        let _watchers = JoinSet::from_iter(fleet.agents.iter().map(watch));
        let mut changer = Connection::open(servers.http()).await?;
        let mut before = [0.0; 2];
        for round in 0..=CHANGES + 2 {
            for _ in &fleet.agents {
                timeout(QUIET_WAIT_MAX, answers.recv())
                    .await
                    .ok()
                    .flatten()
                    .context("no answer")?;
            }
            sleep(if round < 3 { SETTLE } else { SETTLE / 10 }).await;
            if round == 2 {
                before = servers.used()?;
            }
            if round < CHANGES + 2 {
                let status = if round % 2 == 0 { "warning" } else { "passing" };
                changer
                    .ask("PUT", REGISTER, &instance(0, 0, status))
                    .await?
                    .good()?;
            }
        }
        let [cpu, bytes] = servers
            .used_since(before)?
            .map(|all| all / f64::from(CHANGES));
        report.note(format!("one change, {name}: server CPU"), "ms", cpu);
        report.note(format!("one change, {name}: packets"), "kB", bytes / 1e3);
        costs.push([cpu, bytes]);
    }
    report.note(
        "one change: less CPU with views",
        "x",
        costs[0][0] / costs[1][0],
    );
    report.note(
        "one change: fewer bytes with views",
        "x",
        costs[0][1] / costs[1][1],
    );
    Ok(())
}

async fn watch(agent: ClientAgent, source: Source, answers: mpsc::Sender<()>) {
    let query = Query::Catalog(CatalogQuery::service("s0".into()));
    let mut wait = None;
    loop {
        let read = Read {
            wait,
            source,
            ..Read::stale(&Caller::Anonymous)
        };
        let Ok(answer) = agent.ask(query.clone(), read).await else {
            // Without a pause, the watchers would starve the handshakes on this thread.
            sleep(SETTLE / 10).await;
            continue;
        };
        let index = answer.answer().index;
        if wait
            .replace(Wait {
                index,
                max: QUIET_WAIT_MAX,
            })
            .is_none_or(|it| it.index < index)
        {
            let _ = answers.send(()).await;
        }
    }
}

/// 10,000 agents follow 10 of 3,000 services each, while 200 instances change a second.
pub async fn fleet(options: &Options, report: &mut Report) -> Result<()> {
    let services = options.size(3000);
    let mut servers = Servers::start(options, 3, (services, 10)).await?;
    change_steadily(&servers, "without agents", "critical", report).await?;
    let fleet = servers.fleet(options.size(10_000));
    let queries = |agent: usize| {
        let service =
            move |own| format!("s{}", (agent * SERVICES_OF_AGENT + own) * 7919 % services);
        let read = move |own| ServiceRead {
            service: service(own).into(),
            ..ServiceRead::default()
        };
        (0..SERVICES_OF_AGENT)
            .map(|own| Catalog::ServiceStatus(read(own)).into())
            .collect::<Vec<_>>()
    };
    let agents: Vec<_> = fleet
        .agents
        .iter()
        .cloned()
        .zip((0..).map(queries))
        .collect();
    let _resolvers = JoinSet::from_iter((0..).zip(agents.iter().cloned()).map(resolve));
    await_views(&agents).await?;
    sleep(5 * SETTLE).await;

    change_steadily(&servers, "fleet", "warning", report).await?;
    for server in &servers.agents {
        report.note("fleet: memory of a server", "MiB", mib(server, "VmRSS")?);
    }

    servers.agents.clear();
    sleep(Duration::from_secs(options.outage)).await;
    let answers = |(agent, queries): &(ClientAgent, Vec<Query>)| {
        queries
            .iter()
            .all(|query| agent.memory(&Caller::Anonymous).answer(query).is_some())
    };
    let whole = u32::try_from(agents.iter().filter(|agent| answers(agent)).count())?;
    report.note(
        "fleet: agents that answer for all their services without servers",
        "",
        whole.into(),
    );
    servers.spawn()?;
    report.note(
        "fleet: from the return of the servers until all are current",
        "s",
        await_views(&agents).await?,
    );
    Ok(())
}

async fn change_steadily(
    servers: &Servers,
    name: &str,
    status: &str,
    report: &mut Report,
) -> Result<()> {
    let mut changer = Connection::open(servers.http()).await?;
    let mut ticks = interval(CHANGE_EVERY);
    let before = servers.used()?;
    let began = Instant::now();
    let mut changes = 0_u32;
    while began.elapsed() < STEADY_TIME {
        ticks.tick().await;
        let service = changes as usize % servers.services;
        let round = changes as usize / servers.services;
        changer
            .ask("PUT", REGISTER, &instance(service, round % 10, status))
            .await?
            .good()?;
        changes += 1;
    }
    let seconds = began.elapsed().as_secs_f64();
    let [cpu, bytes] = servers.used_since(before)?.map(|all| all / seconds);
    report.note(
        format!("{name}: changes"),
        "/s",
        f64::from(changes) / seconds,
    );
    report.note(
        format!("{name}: CPU of all servers, of one core"),
        "%",
        cpu / 10.0,
    );
    report.note(format!("{name}: all packets"), "Mb/s", bytes * 8.0 / 1e6);
    Ok(())
}

/// Reads as DNS does: all its services, and then one each second.
async fn resolve((turn, (agent, queries)): (u32, (ClientAgent, Vec<Query>))) {
    // All agents share one thread, so they begin one after the other.
    sleep(START_EVERY * turn).await;
    for (number, query) in queries.iter().cycle().enumerate() {
        if agent.memory(&Caller::Anonymous).answer(query).is_none() {
            let _ = agent
                .ask(query.clone(), Read::stale(&Caller::Anonymous))
                .await;
        }
        if number >= queries.len() {
            sleep(Duration::from_secs(1)).await;
        }
    }
}

/// The seconds until a server keeps each view current.
async fn await_views(agents: &[(ClientAgent, Vec<Query>)]) -> Result<f64> {
    let began = Instant::now();
    for (agent, queries) in agents {
        let memory = agent.memory(&Caller::Anonymous);
        while !agent.contact().known_leader || queries.iter().any(|it| memory.index(it).is_none()) {
            ensure!(began.elapsed() < QUIET_WAIT_MAX, "an agent gets no views");
            sleep(SETTLE / 10).await;
        }
    }
    Ok(began.elapsed().as_secs_f64())
}
