//! Time and memory at a usual size and at ten times that. A lookup should take about as long at
//! both, and a list at most ten times as long.

use std::time::Instant;

use anyhow::{Result, ensure};
use tribune_testkit::{Agent, AgentCommand, wait_until};

use super::acl::{ACL, create_token};
use super::catalog::instance;
use super::run::{SETTLE, mib};
use crate::Options;
use crate::counts::paths::Workload;
use crate::load::{self, Request, Until};
use crate::report::Report;
use crate::server::data_directory;

struct DataKind {
    name: &'static str,
    usual: usize,
    create: fn(usize) -> Request,
    reads: &'static [&'static str],
}

const KINDS: [DataKind; 6] = [
    DataKind {
        name: "keys",
        usual: 20_000,
        create: |it| request("PUT", &format!("kv/{it}"), format!("{it:256}")),
        reads: &["kv/7"],
    },
    DataKind {
        name: "instances",
        usual: 5_000,
        create: |it| request("PUT", "catalog/register", instance(it / 10, it % 10, "passing")),
        reads: &["health/service/s7?passing", "catalog/services"],
    },
    DataKind {
        name: "instances of one service",
        usual: 200,
        create: |it| request("PUT", "catalog/register", instance(0, it, "passing")),
        reads: &["health/service/s0?passing"],
    },
    DataKind {
        name: "tokens",
        usual: 1_000,
        create: token,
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
        reads: &["query/q7/execute"],
    },
];

pub async fn compare(options: &Options, report: &mut Report) -> Result<()> {
    for kind in &KINDS {
        let usual = options.size(kind.usual);
        let figures =
            [measure(kind, usual, options).await?, measure(kind, 10 * usual, options).await?];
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
            [of_path(path, usual, options).await?, of_path(path, 10 * usual, options).await?],
            report,
        );
    }
    note(
        "3 datacenters",
        [datacenters(3, options).await?, datacenters(30, options).await?],
        report,
    );
    Ok(())
}

/// Names, units and values.
type Figures = Vec<(&'static str, &'static str, f64)>;

fn note(name: &str, [usual, tenfold]: [Figures; 2], report: &mut Report) {
    for ((what, unit, usual), (.., tenfold)) in usual.into_iter().zip(tenfold) {
        report.note(format!("{name}: {what}"), unit, usual);
        report.note(format!("{name}: {what}, with ten times as many"), "x", tenfold / usual);
    }
}

async fn measure(kind: &DataKind, count: usize, options: &Options) -> Result<Figures> {
    let data = data_directory()?;
    let server = AgentCommand::server(&options.program, data.path()).config(ACL).start()?;
    create_token(&server)?;
    let (before, began) = (mib(&server, "RssAnon")?, Instant::now());
    load::run(server.http, 32, Until::Sent(count), kind.create).await?;
    let mut figures = vec![("creating all", "s", began.elapsed().as_secs_f64())];
    figures.push(("memory", "MiB", mib(&server, "RssAnon")? - before));
    figures.extend(time_reads(&server, kind.reads).await?);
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
    let (data, mut first) = (data_directory()?, None);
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
    let mut figures =
        time_reads(&servers[0], &["health/service/consul?dc=dc2", "health/service/consul?dc=*"])
            .await?;
    figures.push(("memory", "MiB", mib(&servers[0], "RssAnon")?));
    Ok(figures)
}

async fn time_reads(server: &Agent, paths: &[&'static str]) -> Result<Figures> {
    let mut figures = Vec::new();
    for &path in paths {
        let read = move |_| request("GET", path, "");
        let load = load::run(server.http, 1, Until::Elapsed(SETTLE / 5), read).await?;
        figures.push((path, "µs", load.quantile_us(0.5)));
    }
    Ok(figures)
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

fn request(method: &'static str, path: &str, body: impl Into<Vec<u8>>) -> Request {
    let separator = if path.contains('?') { '&' } else { '?' };
    Request { method, path: format!("/v1/{path}{separator}token=root"), body: body.into() }
}
