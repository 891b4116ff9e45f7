//! Time and memory at a usual size and at ten times that. A lookup should take about as long at
//! both, and a list at most ten times as long.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tribune_bench::report::Report;
use tribune_state::acl::ANONYMOUS_ID;
use tribune_testkit::{Agent, AgentCommand, wait_until};

use super::acl::{ACL, create_token};
use super::catalog::instance;
use super::run::mib;
use crate::Options;
use crate::counts::paths::Workload;
use crate::load::{self, Request, Until};
use crate::server::data_directory;
use crate::wire::Connection;

struct DataKind {
    name: &'static str,
    usual: usize,
    create: fn(usize) -> Request,
    /// Changes the answers of `reads`, so that the cache of answers does not have them.
    change: fn(usize) -> Request,
    reads: &'static [&'static str],
}

const READ_SAMPLES: usize = 51;

const KINDS: [DataKind; 6] = [
    DataKind {
        name: "keys",
        usual: 20_000,
        create: |it| request("PUT", &format!("kv/{it}"), format!("{it:256}")),
        change: |number| request("PUT", "kv/7", format!("{number:256}")),
        reads: &["kv/7"],
    },
    DataKind {
        name: "instances",
        usual: 5_000,
        create: |it| {
            request(
                "PUT",
                "catalog/register",
                instance(it / 10, it % 10, "passing"),
            )
        },
        change: |number| change_instance(7, number),
        reads: &["health/service/s7?passing", "catalog/services"],
    },
    DataKind {
        name: "instances of one service",
        usual: 200,
        create: |it| request("PUT", "catalog/register", instance(0, it, "passing")),
        change: |number| change_instance(0, number),
        reads: &["health/service/s0?passing"],
    },
    DataKind {
        name: "tokens",
        usual: 1_000,
        create: token,
        change: change_token,
        reads: &[
            "acl/token/self",
            "acl/tokens",
            "acl/who-can?resource=service&name=s7&access=write",
        ],
    },
    DataKind {
        name: "intentions",
        usual: 500,
        create: intention,
        change: |number| {
            let body = format!(r#"{{"Action":"allow","Description":"{number}"}}"#);
            Request {
                body: body.into(),
                ..intention(7)
            }
        },
        reads: &[
            "connect/intentions/check?source=web&destination=s7",
            "connect/intentions/match?by=destination&name=s7",
            "discovery-chain/s7",
        ],
    },
    DataKind {
        name: "prepared queries",
        usual: 1_000,
        create: |it| {
            request(
                "POST",
                "query",
                format!(r#"{{"Name":"q{it}","Service":{{"Service":"consul"}}}}"#),
            )
        },
        change: |_| request("POST", "query", r#"{"Service":{"Service":"consul"}}"#),
        reads: &["query/q7/execute"],
    },
];

pub async fn compare(options: &Options, report: &mut Report) -> Result<()> {
    for kind in &KINDS {
        let usual = options.size(kind.usual);
        let figures = [
            measure(kind, usual, options).await?,
            measure(kind, 10 * usual, options).await?,
        ];
        note(&format!("{usual} {}", kind.name), figures, report);
    }
    for (path, usual, what) in [
        ("dns", 100, "instances"),
        ("watch", 500, "watchers"),
        ("balancer", 20, "instances"),
        ("sidecar", 20, "instances"),
    ] {
        note(
            &format!("{path} with {usual} {what}"),
            [
                of_path(path, usual, options).await?,
                of_path(path, 10 * usual, options).await?,
            ],
            report,
        );
    }
    note(
        "3 datacenters",
        [
            datacenters(3, options).await?,
            datacenters(30, options).await?,
        ],
        report,
    );
    Ok(())
}

/// Names, units and values.
pub(super) type Figures = Vec<(&'static str, &'static str, f64)>;

pub(super) fn note(name: &str, [usual, tenfold]: [Figures; 2], report: &mut Report) {
    for ((what, unit, usual), (.., tenfold)) in usual.into_iter().zip(tenfold) {
        report.note(format!("{name}: {what}"), unit, usual);
        report.note(
            format!("{name}: {what}, with ten times as many"),
            "x",
            tenfold / usual,
        );
    }
}

async fn measure(kind: &DataKind, count: usize, options: &Options) -> Result<Figures> {
    let data = data_directory()?;
    let server = AgentCommand::server(&options.program, data.path())
        .config(ACL)
        .start()?;
    create_token(&server)?;
    let before = mib(&server, "RssAnon")?;
    let began = Instant::now();
    load::run(server.http, 32, Until::Sent(count), kind.create).await?;
    let mut figures = vec![("creating all", "s", began.elapsed().as_secs_f64())];
    figures.push(("memory", "MiB", mib(&server, "RssAnon")? - before));
    figures.extend(time_reads(&server, kind.reads, Some(kind.change)).await?);
    Ok(figures)
}

async fn of_path(path: &str, size: usize, options: &Options) -> Result<Figures> {
    let mut workload = Workload::start(path, size, &options.program, &options.program).await?;
    let mut latencies = Vec::new();
    for _ in 0..101 {
        latencies.push(workload.operate().await?);
    }
    latencies.sort();
    Ok(vec![
        ("latency", "µs", latencies[50].as_secs_f64() * 1e6),
        ("memory", "MB", workload.servers[0].rss()? / 1e6),
    ])
}

async fn datacenters(count: usize, options: &Options) -> Result<Figures> {
    let data = data_directory()?;
    let mut first = None;
    let start = |number| {
        let name = format!("dc{number}");
        let server = AgentCommand::server(&options.program, &data.path().join(&name));
        let port = *first.get_or_insert(server.ports["serf_wan"]);
        server
            .arg(format!("-datacenter={name}"))
            .arg(format!("-retry-join-wan=127.0.0.1:{port}"))
            .start()
    };
    let servers = (1..=count).map(start).collect::<Result<Vec<_>>>()?;
    wait_until("all datacenters answer", || {
        let nodes = servers[0].get("/v1/health/service/consul?dc=*")?;
        ensure!(nodes.matches("serfHealth").count() == count);
        Ok(())
    })?;
    let reads = ["health/service/consul?dc=dc2", "health/service/consul?dc=*"];
    let mut figures = time_reads(&servers[0], &reads, None).await?;
    figures.push(("memory", "MiB", mib(&servers[0], "RssAnon")?));
    Ok(figures)
}

/// The median time of each read. `change` comes before each, and is not timed.
async fn time_reads(
    server: &Agent,
    paths: &[&'static str],
    change: Option<fn(usize) -> Request>,
) -> Result<Figures> {
    let mut connection = Connection::open(server.http).await?;
    let mut figures = Vec::new();
    for &path in paths {
        let mut times = Vec::new();
        for number in 0..READ_SAMPLES {
            if let Some(change) = change {
                time(&mut connection, change(number)).await?;
            }
            times.push(time(&mut connection, request("GET", path, "")).await?);
        }
        figures.push((path, "µs", median(times).as_secs_f64() * 1e6));
    }
    Ok(figures)
}

/// How long a request takes. It must succeed.
pub(super) async fn time(connection: &mut Connection, request: Request) -> Result<Duration> {
    let Request { method, path, body } = request;
    let began = Instant::now();
    connection.send(method, &path, &body).await?;
    connection
        .receive_and_discard()
        .await?
        .good()
        .with_context(|| format!("{method} {path}"))?;
    Ok(began.elapsed())
}

pub(super) fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// Changes one more instance of a service.
pub(super) fn change_instance(service: usize, number: usize) -> Request {
    let body = format!(
        r#"{{"Node":"changing","Address":"127.0.0.9",
            "Service":{{"Service":"s{service}","Meta":{{"change":"{number}"}}}}}}"#
    );
    request("PUT", "catalog/register", body)
}

pub(super) fn change_token(number: usize) -> Request {
    request(
        "PUT",
        &format!("acl/token/{ANONYMOUS_ID}"),
        format!(r#"{{"Description":"{number}"}}"#),
    )
}

fn token(number: usize) -> Request {
    request(
        "PUT",
        "acl/token",
        format!(
            r#"{{"Policies":[{{"Name":"p"}}],"ServiceIdentities":[{{"ServiceName":"s{number}"}}]}}"#
        ),
    )
}

fn intention(number: usize) -> Request {
    request(
        "PUT",
        &format!("connect/intentions/exact?source=web&destination=s{number}"),
        r#"{"Action":"allow"}"#,
    )
}

pub(super) fn request(method: &'static str, path: &str, body: impl Into<Vec<u8>>) -> Request {
    let separator = if path.contains('?') { '&' } else { '?' };
    Request {
        method,
        path: format!("/v1/{path}{separator}token=root"),
        body: body.into(),
    }
}
