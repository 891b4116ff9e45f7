//! The memory of three servers and a client agent after a long time of reads and writes of all
//! kinds, on about 8 MB of keys and services.

use anyhow::{Context, Result};
use tempfile::TempDir;
use tokio::time::{Instant, sleep_until};
use tribune_bench::report::Report;
use tribune_testkit::{Agent, AgentCommand};

use super::catalog::instance;
use crate::Options;
use crate::load::{self, Request, Until};

pub async fn memory(options: &Options, report: &mut Report) -> Result<()> {
    let folder = TempDir::new_in(std::env::current_exe()?.parent().context("no folder")?)?;
    let mut commands = AgentCommand::cluster(&options.program, folder.path(), 3);
    commands.push(AgentCommand::client(
        &options.program,
        "c",
        &folder.path().join("c"),
        &commands,
    ));
    let start = |command: AgentCommand| command.arg("-log-level=warn").spawn();
    let mut agents = commands
        .into_iter()
        .map(start)
        .collect::<Result<Vec<Agent>>>()?;
    for agent in &mut agents {
        agent.first_write()?;
    }
    load::run(agents[0].http, 16, Until::Sent(KEYS), put).await?;
    load::run(
        agents[0].http,
        16,
        Until::Sent(SERVICES * INSTANCES),
        register,
    )
    .await?;
    let started = Instant::now();
    // Every second part goes to the client agent.
    for (part, at) in (0..PARTS).zip([0, 3, 1, 3, 2, 3].into_iter().cycle()) {
        sleep_until(started + options.span() * part / PARTS).await;
        let first = usize::try_from(part)? * REQUESTS;
        let until = Until::Sent(options.size(REQUESTS));
        load::run(agents[at].http, 16, until, move |number| {
            request(first + number)
        })
        .await?;
    }
    for (at, agent) in agents.iter().enumerate() {
        let role = if at < 3 { "server" } else { "client agent" };
        let mib = super::run::mib(agent, "VmRSS")?;
        report.note(format!("memory after mixed load, {role}"), "MiB", mib);
    }
    Ok(())
}

fn request(number: usize) -> Request {
    let random = number.wrapping_mul(0x9e37_79b9) >> 12;
    let path = match number % REQUESTS {
        0 => "/v1/health/state/any".to_owned(),
        1 => "/v1/catalog/nodes".to_owned(),
        2 => "/v1/catalog/services".to_owned(),
        3..8 => format!("/v1/kv/{}/?recurse", random % FOLDERS),
        _ => match number % 10 {
            0..3 => return put(random),
            3 => return register(random),
            4..7 => key(random),
            7 => format!("/v1/catalog/service/s{}?stale", random % SERVICES),
            _ => format!("/v1/health/service/s{}?passing", random % SERVICES),
        },
    };
    Request {
        method: "GET",
        path,
        body: Vec::new(),
    }
}

fn key(number: usize) -> String {
    format!("/v1/kv/{}/{}", number % FOLDERS, number % KEYS)
}

fn put(number: usize) -> Request {
    let body = format!("{number:width$}", width = 100 + number % 1801).into_bytes();
    Request {
        method: "PUT",
        path: key(number),
        body,
    }
}

fn register(number: usize) -> Request {
    let status = if number.is_multiple_of(7) {
        "warning"
    } else {
        "passing"
    };
    let body = instance(number % SERVICES, number / SERVICES % INSTANCES, status);
    Request {
        method: "PUT",
        path: "/v1/catalog/register".into(),
        body,
    }
}

const KEYS: usize = 6_000;
const FOLDERS: usize = 60;
const SERVICES: usize = 200;
const INSTANCES: usize = 10;
/// The load comes in so many parts of so many requests, spread over the time of a round.
const PARTS: u32 = 600;
const REQUESTS: usize = 400;
