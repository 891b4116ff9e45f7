//! Ten thousand HTTP checks on one agent, a thousand probes a second: their lateness, drift and
//! cost. Then the same with bad targets, which hang, send garbage, redirect in circles or never
//! end. The target measures the lateness, against an ideal schedule from each check's earliest
//! probe.

use std::time::Duration;

use anyhow::{Context, Result};
use tribune_bench::beats::{Beats, INTERVAL};
use tribune_bench::report::Report;

use crate::Options;
use crate::load::{self, Request, Until};
use crate::server::{Mode, Server};

const CHECKS: usize = 10_000;
/// Targets of each bad kind.
const BAD_EACH: usize = 50;
const BAD: [&str; 4] = ["hang", "noise", "loop", "flood"];
/// The longest time of a measurement, and the shortest: three intervals.
const SPAN_MIN: Duration = Duration::from_secs(35);
/// Loopback addresses that stand for the hosts of a network.
const HOSTS: usize = 50;

pub async fn good(options: &Options, report: &mut Report) -> Result<()> {
    measure("HTTP checks", &[], options, report).await
}

pub async fn with_bad(options: &Options, report: &mut Report) -> Result<()> {
    measure("HTTP checks beside 200 bad ones", &BAD, options, report).await
}

async fn measure(
    name: &str,
    bad: &'static [&'static str],
    options: &Options,
    report: &mut Report,
) -> Result<()> {
    let agent = Server::agent(&options.program, Mode::Durable)?;
    let target = Server::target("0.0.0.0")?;
    let checks = options.size(CHECKS);
    let port = target.http.port();
    let all = checks + bad.len() * options.size(BAD_EACH);
    load::run(agent.http, 64, Until::Sent(all), move |number| {
        let path = match number.checked_sub(checks) {
            None => format!("good/{number}"),
            Some(at) => format!(
                "{}/{at}",
                bad.get(at % bad.len()).copied().unwrap_or_default()
            ),
        };
        register(number, port, &path)
    })
    .await?;
    // Every check has run once, and the registration is complete.
    tokio::time::sleep(INTERVAL + INTERVAL / 2).await;
    let span = options.span().max(SPAN_MIN);
    let before = agent.cpu()?;
    let from = seen(&target).await?.len();
    tokio::time::sleep(span).await;
    let used = agent.cpu()?.saturating_sub(before);
    let seen = seen(&target).await?;
    let beats = Beats::of(seen.get(from..).unwrap_or_default());
    let name = format!("{checks} {name}");
    #[expect(clippy::cast_precision_loss, reason = "far fewer than 2^52")]
    let rate = beats.count as f64 / span.as_secs_f64();
    report.note(format!("{name}, probes of the good ones"), "/s", rate);
    report.note(format!("{name}, p50 late"), "ms", beats.late_ms(0.5));
    report.note(format!("{name}, p99 late"), "ms", beats.late_ms(0.99));
    report.note(format!("{name}, latest"), "ms", beats.late_ms(1.0));
    report.note(format!("{name}, drift in a minute"), "ms", beats.drift_ms);
    let share = 100.0 * used.as_secs_f64() / span.as_secs_f64();
    report.note(format!("{name}, agent's CPU of one core"), "%", share);
    report.note(format!("{name}, agent's memory"), "MB", agent.rss()? / 1e6);
    Ok(())
}

fn register(number: usize, port: u16, path: &str) -> Request {
    let host = 1 + number % HOSTS;
    let every = INTERVAL.as_secs();
    let body = format!(
        r#"{{"ID":"c{number}","Name":"c{}","Port":80,"Check":
        {{"HTTP":"http://127.0.0.{host}:{port}/{path}","Interval":"{every}s","Timeout":"5s"}}}}"#,
        number / 10
    );
    let path = "/v1/agent/service/register".into();
    Request {
        method: "PUT",
        path,
        body: body.into_bytes(),
    }
}

/// The requests at the target: paths and times.
async fn seen(target: &Server) -> Result<Vec<(String, Duration)>> {
    let answer = target
        .connect()
        .await?
        .ask("GET", "/seen", b"")
        .await?
        .good()?;
    let text = String::from_utf8(answer.body)?;
    let lines = text.lines().map(|line| {
        let (path, us) = line.rsplit_once(' ').context("a strange line")?;
        Ok((path.to_owned(), Duration::from_micros(us.parse()?)))
    });
    lines.collect()
}
