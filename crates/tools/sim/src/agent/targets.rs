//! The targets of the agent's checks, which change their behaviour.

use std::time::Duration;

use tribune_agent_core::{ProbeRequest, ProbeResult, ProbeSpec};
use tribune_state::catalog::CheckStatus;

use super::desired::PORTS;
use super::world::{Event, World};

/// The behaviour of a target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Behavior {
    #[default]
    Well,
    /// It returns a warning.
    Warns,
    /// It refuses connections.
    Refuses,
    /// It may exceed the timeout.
    Slowly,
    /// It never answers.
    Hangs,
}

const BEHAVIORS: [Behavior; 8] = [
    Behavior::Well,
    Behavior::Well,
    Behavior::Well,
    Behavior::Warns,
    Behavior::Refuses,
    Behavior::Refuses,
    Behavior::Slowly,
    Behavior::Hangs,
];

/// How long a target keeps its behaviour.
const LASTS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// The maximum time for an answer.
const ANSWER_MAX: Duration = Duration::from_millis(20);

/// The maximum additional time until a probe times out.
const GRACE: Duration = Duration::from_secs(2);

/// The targets.
#[derive(Debug)]
pub struct Targets {
    behave: Vec<Behavior>,
    /// True for targets whose output is different each time.
    talks: Vec<bool>,
    /// The number of probes so far.
    pub probes: u64,
}

impl Targets {
    pub fn new(rng: &mut crate::rng::Rng) -> Targets {
        let behave = PORTS.map(|_| Behavior::Well).collect();
        Targets {
            behave,
            talks: PORTS.map(|_| rng.chance(500)).collect(),
            probes: 0,
        }
    }
}

/// Changes the behaviour of a target, and schedules the next change.
pub fn change(world: &mut World, at: usize) {
    if world.host.faults_enabled {
        let ways = world
            .rng
            .targets
            .pick(&BEHAVIORS)
            .copied()
            .unwrap_or_default();
        if let Some(behaves) = world.targets.behave.get_mut(at) {
            *behaves = ways;
        }
        world.note("target", at as u64, format_args!("{ways:?}"));
    }
    let delay = world.rng.targets.between(LASTS.0, LASTS.1);
    world.queue.after(delay, Event::Target(at));
}

/// Runs a probe. Returns its result and duration.
pub fn try_once(world: &mut World, request: &ProbeRequest, number: u64) -> (ProbeResult, Duration) {
    let at = usize::from(port(&request.spec).saturating_sub(PORTS.start));
    let behaves = world.targets.behave.get(at).copied().unwrap_or_default();
    let talks = world.targets.talks.get(at).copied().unwrap_or(false);
    let by_http = matches!(*request.spec, ProbeSpec::Http(_));
    let rng = &mut world.rng.targets;
    let quick = rng.between(Duration::ZERO, ANSWER_MAX);
    let limit = request.timeout + rng.between(Duration::ZERO, GRACE);
    let (status, text, takes) = match behaves {
        Behavior::Well => (CheckStatus::Passing, "well", quick),
        Behavior::Warns if by_http => (CheckStatus::Warning, "too many requests", quick),
        Behavior::Warns => (CheckStatus::Passing, "well", quick),
        Behavior::Refuses => (CheckStatus::Critical, "connection refused", quick),
        Behavior::Slowly => {
            let takes = rng.between(Duration::ZERO, request.timeout * 5 / 4);
            if takes > request.timeout {
                (CheckStatus::Critical, "timed out", limit)
            } else {
                (CheckStatus::Passing, "well", takes)
            }
        }
        Behavior::Hangs => (CheckStatus::Critical, "timed out", limit),
    };
    if takes == limit {
        world.stats.count("probes that timed out", 1);
    }
    let output = if talks {
        format!("{text}, {number}")
    } else {
        text.to_owned()
    };
    let check = request.check.clone();
    let generation = request.generation;
    let waited = Duration::ZERO;
    (
        ProbeResult {
            check,
            generation,
            status,
            output,
            waited,
            took: takes,
        },
        takes,
    )
}

/// The port of a probe's target.
fn port(spec: &ProbeSpec) -> u16 {
    let place = if let ProbeSpec::Http(http) = spec {
        http.url.trim_end_matches('/')
    } else if let ProbeSpec::Tcp(tcp) = spec {
        tcp.address.as_str()
    } else {
        ""
    };
    place
        .rsplit(':')
        .next()
        .and_then(|port| port.parse().ok())
        .unwrap_or(PORTS.start)
}
