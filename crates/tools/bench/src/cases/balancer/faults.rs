//! Faults that a balancer meets: instances that do not answer as they should, and a catalog that
//! changes all the time.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};
use tribune_bench::report::Report;

use super::{ANSWER_BYTES, apart, free_address, get, register, tribune};
use crate::Options;
use crate::cases::catalog::{bulk_register, instance};
use crate::cases::kv::measured;
use crate::cases::run::SETTLE;
use crate::server::{Mode, Server};
use crate::wire::Connection;

const GOOD: [&str; 3] = ["good", "good2", "good3"];
/// As the target of the requests names them.
const BAD: [&str; 3] = ["hang", "noise", "headers"];
const CLIENTS: usize = 16;
/// So many for each of three services, in addition to those that are measured.
const OTHER_CLIENTS: usize = 20;
const OTHER_PAUSE: Duration = Duration::from_millis(100);
/// A client of an instance that hangs gives up.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(1);

const INSTANCES: usize = 1_000;
const CHANGE_EVERY: Duration = Duration::from_millis(10);
const CHANGES_TIME_MIN: Duration = Duration::from_secs(10);

/// Measures the clients of a good service, first with others of good instances, and then while
/// the same others ask bad ones.
pub async fn with_bad_instances(options: &Options, report: &mut Report) -> Result<()> {
    apart(async {
        let good = Server::bare(ANSWER_BYTES)?;
        let bad = Server::target("127.0.0.1")?;
        let agent = Server::agent(&options.program, Mode::Dev)?;
        for name in GOOD {
            register(agent.http, name, good.http).await?;
        }
        for name in BAD {
            register(agent.http, name, bad.http).await?;
        }
        let balancer = tribune(
            &options.program,
            agent.http,
            free_address(),
            &["-service=*"],
        )?;
        let (with_good, memory) = p99_and_memory(&balancer, GOOD, options).await?;
        let (with_bad, memory_with_bad) = p99_and_memory(&balancer, BAD, options).await?;
        sleep(SETTLE).await;
        report.note(
            "balancer with good instances: p99 of others",
            "ms",
            with_good,
        );
        report.note("balancer with bad instances: p99 of others", "ms", with_bad);
        report.note(
            "balancer with bad instances: ratio of the p99",
            "x",
            with_bad / with_good,
        );
        report.note("balancer with good instances: memory", "MB", memory);
        report.note("balancer with bad instances: memory", "MB", memory_with_bad);
        report.note(
            "balancer after the bad instances: memory",
            "MB",
            balancer.rss()? / 1e6,
        );
        Ok(())
    })
    .await
}

/// The figures, in ms and MB, while other clients ask for these services.
async fn p99_and_memory(
    balancer: &Server,
    services: [&str; 3],
    options: &Options,
) -> Result<(f64, f64)> {
    let mut others = JoinSet::new();
    for name in services.repeat(OTHER_CLIENTS) {
        others.spawn(ask_again(balancer.http, format!("http://{name}/{name}")));
    }
    sleep(2 * REQUEST_TIME_MAX).await;
    let measurement = measured(balancer, CLIENTS, options, |_| get("http://good/")).await?;
    let memory = balancer.rss()? / 1e6;
    others.shutdown().await;
    Ok((measurement.load.quantile_us(0.99) / 1e3, memory))
}

/// Sends each request on a new connection, whatever becomes of it.
async fn ask_again(balancer: SocketAddr, path: String) {
    loop {
        let asked = async {
            Connection::open(balancer)
                .await?
                .ask("GET", &path, b"")
                .await
        };
        let _ = timeout(REQUEST_TIME_MAX, asked).await;
        sleep(OTHER_PAUSE).await;
    }
}

/// The checks of a large service change all the time, while nobody sends a request.
pub async fn many_changes(options: &Options, report: &mut Report) -> Result<()> {
    let agent = Server::agent(&options.program, Mode::Dev)?;
    let instances = options.size(INSTANCES);
    bulk_register(&agent, 1, instances).await?;
    let balancer = tribune(
        &options.program,
        agent.http,
        free_address(),
        &["-service=s0"],
    )?;
    let mut changer = agent.connect().await?;
    let changing = tokio::spawn(async move {
        let mut next = interval(CHANGE_EVERY);
        for change in 0.. {
            next.tick().await;
            let is_even = (change / instances).is_multiple_of(2);
            let body = instance(
                0,
                change % instances,
                if is_even { "critical" } else { "passing" },
            );
            if changer
                .ask("PUT", "/v1/catalog/register", &body)
                .await
                .is_err()
            {
                return;
            }
        }
    });
    sleep(SETTLE).await;
    let span = if options.smoke {
        options.span()
    } else {
        options.span().max(CHANGES_TIME_MIN)
    };
    let before = balancer.cpu()?;
    sleep(span).await;
    let used = balancer.cpu()?.saturating_sub(before);
    changing.abort();
    let name = format!("balancer of {instances} instances, 100 changes a second: CPU of a core");
    report.note(name, "%", 100.0 * used.as_secs_f64() / span.as_secs_f64());
    Ok(())
}
