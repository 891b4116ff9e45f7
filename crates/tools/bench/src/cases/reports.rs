//! What the reports of healthy agents cost their servers. Such an agent sends one empty report when
//! it starts, and from then on only asks for the leader's time now and then.
//!
//! The agents are otherwise idle and do not gossip, so the share of the reports is higher than in
//! any real cluster. Turns with and without them alternate, because the machine's speed changes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};
use tribune_agent_core::clock_comparison::{ClockReading, Comparison, ComparisonSchedule};
use tribune_bench::report::Report;
use tribune_client_agent::ClientAgent;
use tribune_cluster::{
    Cluster as _, ClusterError, ClusterStatus as _, OutcomeReport, Signal, SignalOutcome,
};
use tribune_outcomes::Reporter;
use tribune_state::Caller;

use super::catalog::instance;
use super::run::SETTLE;
use super::views::{REGISTER, Servers};
use crate::Options;
use crate::wire::Connection;

/// A multiple of the five seconds after which an idle agent asks for its server's status.
const TURN: Duration = Duration::from_secs(20);
const TURNS: usize = 5;
const CHANGE_EVERY: Duration = Duration::from_millis(100);
const CONNECT_WAIT_MAX: Duration = Duration::from_secs(300);
/// How many agents start in one second.
const STARTS_PER_SECOND: u32 = 1000;

pub async fn healthy_agents(options: &Options, report: &mut Report) -> Result<()> {
    let servers = Servers::start(options, 3, (options.size(3000), 10)).await?;
    let fleet = servers.fleet(options.size(10_000));
    await_connections(&fleet.agents).await?;
    sleep(5 * SETTLE).await;

    let (turn, turns) = if options.smoke {
        (TURN / 4, 1)
    } else {
        (TURN, TURNS)
    };
    let idle = async || {
        sleep(turn).await;
        Ok(())
    };
    let before = measure(&servers, idle()).await?;
    report.note("reports: CPU of all servers before", "%", before.percent());
    for _ in 0..turns {
        let changing = measure(&servers, change_catalog(&servers, turn)).await?;
        let what = "reports: CPU of all servers while the catalog changes";
        report.note(what, "%", changing.percent());
    }
    // Older servers accept no reports. For them, the figures above are the ones to compare.
    let time = fleet.agents[0]
        .signal(Signal::Time, Caller::Anonymous)
        .await;
    if matches!(time, Err(ClusterError::UnknownRequest)) {
        return Ok(());
    }

    let start = measure(&servers, start_reporting(&fleet.agents)).await?;
    let idle_ms = before.cpu_ms * start.seconds / before.seconds;
    let what = "reports: extra CPU of all servers for the start of all agents";
    report.note(what, "ms", start.cpu_ms - idle_ms);

    for _ in 0..turns {
        let without = measure(&servers, idle()).await?.percent();
        let comparisons = compare_clocks(&fleet.agents, turn);
        let with = measure(&servers, comparisons).await?.percent();
        report.note("reports: CPU of all servers when idle", "%", without);
        report.note(
            "reports: CPU of all servers with clock comparisons",
            "%",
            with,
        );
        report.note(
            "reports: clock comparisons against idle",
            "x",
            with / without,
        );
    }
    Ok(())
}

/// The CPU time that all servers have used during some seconds.
struct Usage {
    cpu_ms: f64,
    seconds: f64,
}

impl Usage {
    /// In percent of one core.
    fn percent(&self) -> f64 {
        self.cpu_ms / self.seconds / 10.0
    }
}

async fn measure(servers: &Servers, work: impl Future<Output = Result<()>>) -> Result<Usage> {
    let before = servers.used()?;
    let began = Instant::now();
    work.await?;
    let [cpu_ms, _] = servers.used_since(before)?;
    let seconds = began.elapsed().as_secs_f64();
    Ok(Usage { cpu_ms, seconds })
}

async fn await_connections(agents: &[ClientAgent]) -> Result<()> {
    let began = Instant::now();
    while !agents.iter().all(|agent| agent.contact().known_leader) {
        ensure!(began.elapsed() < CONNECT_WAIT_MAX, "an agent has no server");
        sleep(SETTLE).await;
    }
    Ok(())
}

/// Changes the health of one instance again and again. A server looks at the whole catalog for its
/// diagnosis only after a change.
async fn change_catalog(servers: &Servers, time: Duration) -> Result<()> {
    let mut connection = Connection::open(servers.http()).await?;
    let mut ticks = interval(CHANGE_EVERY);
    let began = Instant::now();
    for status in ["warning", "passing"].into_iter().cycle() {
        ticks.tick().await;
        if began.elapsed() >= time {
            break;
        }
        let body = instance(0, 0, status);
        connection.ask("PUT", REGISTER, &body).await?.good()?;
    }
    Ok(())
}

/// Lets each agent send its first report, and compare its clock for the first time.
async fn start_reporting(agents: &[ClientAgent]) -> Result<()> {
    let mut ticks = interval(Duration::from_secs(1) / STARTS_PER_SECOND);
    let mut starts = JoinSet::new();
    for (number, agent) in agents.iter().cloned().enumerate() {
        ticks.tick().await;
        starts.spawn(async move {
            send_first_report(&agent, format!("client{number}")).await?;
            ask_for_time(agent).await
        });
    }
    starts.join_all().await.into_iter().collect()
}

/// Compares as many clocks as all agents together do in this time.
async fn compare_clocks(agents: &[ClientAgent], time: Duration) -> Result<()> {
    let mut ticks = interval(shortest_comparison_pause() / u32::try_from(agents.len())?);
    let mut comparisons = JoinSet::new();
    let began = Instant::now();
    for agent in agents {
        ticks.tick().await;
        if began.elapsed() >= time {
            break;
        }
        comparisons.spawn(ask_for_time(agent.clone()));
    }
    comparisons.join_all().await.into_iter().collect()
}

/// The shortest time for which a real agent trusts a correct clock.
fn shortest_comparison_pause() -> Duration {
    let after = |time| ClockReading {
        monotonic: time,
        wall: time,
    };
    let without_jitter = 0;
    let mut schedule = ComparisonSchedule::new(without_jitter);
    let mut pause = Duration::ZERO;
    schedule.record(after(pause), Comparison::Agrees);
    while !schedule.is_due(after(pause)) {
        pause += Duration::from_secs(1);
    }
    pause
}

async fn send_first_report(agent: &ClientAgent, node: String) -> Result<()> {
    let reporter = Reporter::agent(&node, [127, 0, 0, 1].into());
    let message = OutcomeReport {
        reporter: reporter.key(),
        order: tribune_cluster::ReportOrder::default(),
        is_all_clear: true,
        has_notes: false,
        json: tribune_outcomes::Report::new(reporter, Vec::new(), Vec::new())
            .into_json()
            .into(),
    };
    let signal = Signal::ReportOutcomes(Box::new(message));
    let outcome = agent.signal(signal, Caller::Anonymous).await?;
    ensure!(matches!(outcome, SignalOutcome::Done), "{outcome:?}");
    Ok(())
}

async fn ask_for_time(agent: ClientAgent) -> Result<()> {
    let outcome = agent.signal(Signal::Time, Caller::Anonymous).await?;
    ensure!(matches!(outcome, SignalOutcome::Time(_)), "{outcome:?}");
    Ok(())
}
