//! What the history of keys costs: puts and memory, against a server that keeps none.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;
use tribune_bench::report::Report;

use super::kv::measured;
use super::run::SETTLE;
use crate::Options;
use crate::load::{self, Request, Until};
use crate::server::{Mode, Server};

const CLIENTS: usize = 64;
const HOT_KEYS: usize = 8;
const VALUE_BYTES: u32 = 256;
const OFF: &str = "history=0&all";
/// Far more bytes than all versions take.
const ROOMY: &str = "bytes=8000000000";
/// The history thins out changes of a key that are less than a second apart.
const ROUND_PAUSE: Duration = Duration::from_millis(1100);

pub async fn puts(options: &Options, report: &mut Report) -> Result<()> {
    for (name, keys) in [
        ("put of distinct keys", usize::MAX),
        ("put of 8 hot keys", HOT_KEYS),
    ] {
        // In this order, a machine that becomes slower or faster favours neither.
        let order = [true, false, false, true];
        let order = &order[..if options.smoke { 2 } else { 4 }];
        let mut with = [0.0; 2];
        let mut without = [0.0; 2];
        for has_history in order {
            let server = start(options, (!has_history).then_some(OFF)).await?;
            let found = measured(&server, CLIENTS, options, move |it| put(it % keys, it)).await?;
            let sums = if *has_history {
                &mut with
            } else {
                &mut without
            };
            *sums = [sums[0] + found.load.rate, sums[1] + found.cpu_us_each];
        }
        let runs = f64::from(u32::try_from(order.len() / 2)?);
        for (how, [rate, cpu]) in [("with history", with), ("without history", without)] {
            report.note(format!("{name}, {how}"), "/s", rate / runs);
            report.note(format!("{name}, {how}, server CPU each"), "µs", cpu / runs);
        }
        report.note(
            format!("{name}: rate with history, of that without"),
            "x",
            with[0] / without[0],
        );
        report.note(
            format!("{name}: CPU with history, of that without"),
            "x",
            with[1] / without[1],
        );
    }
    Ok(())
}

/// 100,000 keys with 10 versions each. The newest value of a key is there without history too.
pub async fn bytes(options: &Options, report: &mut Report) -> Result<()> {
    let (keys, versions): (u32, u32) = if options.smoke {
        (1000, 2)
    } else {
        (100_000, 10)
    };
    let servers = [
        start(options, Some(ROOMY)).await?,
        start(options, Some(OFF)).await?,
    ];
    for version in 0..versions as usize {
        for server in &servers {
            let request = move |key| put(key, version * keys as usize + key);
            load::run(server.http, CLIENTS, Until::Sent(keys as usize), request).await?;
        }
        sleep(ROUND_PAUSE).await;
    }
    let [with, without] = &servers;
    let oldest = format!("{}?history", put(0, 0).path);
    let history = with
        .connect()
        .await?
        .ask("GET", &oldest, b"")
        .await?
        .good()?
        .body;
    let kept = String::from_utf8(history)?
        .matches(r#""Missing":false"#)
        .count();
    ensure!(
        kept == versions as usize,
        "a key has {kept} versions instead of {versions}"
    );
    if !options.smoke {
        sleep(3 * SETTLE).await;
    }
    let name = format!("{keys} keys with {versions} versions");
    let all = f64::from(keys * versions);
    let with = with.rss()?;
    let without = without.rss()?;
    let old_values = f64::from(keys * (versions - 1) * VALUE_BYTES);
    report.note(format!("{name}: memory with history"), "MB", with / 1e6);
    report.note(
        format!("{name}: memory without history"),
        "MB",
        without / 1e6,
    );
    report.note(
        format!("{name}: memory per version"),
        "B",
        (with - without) / all,
    );
    let beyond = (with - without - old_values) / all;
    report.note(
        format!("{name}: memory per version beyond its value"),
        "B",
        beyond,
    );
    Ok(())
}

/// A durable server, with these limits for all keys or the default ones.
async fn start(options: &Options, limits: Option<&str>) -> Result<Server> {
    let server = Server::agent(&options.program, Mode::Durable)?;
    if let Some(limits) = limits {
        let path = format!("/v1/kv-limits/?{limits}");
        server
            .connect()
            .await?
            .ask("PUT", &path, b"")
            .await?
            .good()?;
    }
    Ok(server)
}

/// Each number gives another value, so that each put is a change.
fn put(key: usize, number: usize) -> Request {
    let mut body = vec![b'v'; VALUE_BYTES as usize];
    body[..size_of::<usize>()].copy_from_slice(&number.to_le_bytes());
    Request {
        method: "PUT",
        path: format!("/v1/kv/h/{key:08}"),
        body,
    }
}
