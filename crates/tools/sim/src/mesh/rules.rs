//! What must hold for each call to a sidecar, and for each update that it is sent.

use std::time::Duration;

use tribune_mesh_model::WILDCARD;
use tribune_mesh_model::plan::SourceKind;
use tribune_mesh_model::stream::Update;
use tribune_sorted::SortedMap;

use super::proxy::{Proxy, SERVICES};
use super::servers::{DATACENTER, NORTH, WEST};
use super::world::World;
use crate::simulated::Simulated as _;
use crate::violation::{RuleResult, hold};

/// A change reaches a proxy within this time. It may need four reads, one after another.
const LAG_MAX: Duration = Duration::from_secs(6);
/// A proxy follows the loss or the return of a datacenter within this time.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(12);
/// The agent says within this time that a proxy is behind.
const NOTICE_TIME_MAX: Duration = Duration::from_secs(15);

/// The intentions that were written, and the calls that have worked.
#[derive(Default)]
pub struct History {
    /// By source and destination.
    intentions: SortedMap<(&'static str, &'static str), bool>,
    verdicts: SortedMap<Call, Verdict>,
    /// When each has last worked with a proxy that was up to date.
    proven_at: SortedMap<Call, Duration>,
    last_write_at: Duration,
    pub last_fault_at: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Call {
    pub caller: &'static str,
    pub proxy: usize,
}

#[derive(Clone, Copy, Default)]
struct Verdict {
    allows: bool,
    since: Duration,
}

impl History {
    pub fn write(
        &mut self,
        pair: (&'static str, &'static str),
        allows: Option<bool>,
        now: Duration,
    ) {
        match allows {
            Some(allows) => self.intentions.insert(pair, allows),
            None => self.intentions.remove(&pair),
        };
        self.last_write_at = now;
        for (proxy, service) in SERVICES.into_iter().enumerate() {
            for caller in SERVICES {
                let by_precedence = [
                    (caller, service),
                    (WILDCARD, service),
                    (caller, WILDCARD),
                    (WILDCARD, WILDCARD),
                ];
                let allows = by_precedence
                    .iter()
                    .find_map(|pair| self.intentions.get(pair))
                    == Some(&true);
                let verdict = self.verdicts.entry(Call { caller, proxy }).or_default();
                if verdict.allows != allows {
                    *verdict = Verdict { allows, since: now };
                }
            }
        }
    }

    pub fn has_recent_change(&self, now: Duration) -> bool {
        now < self.last_write_at + LAG_MAX
    }
}

/// Since when nothing has stood between the servers and a proxy, if that is so now. Whether the
/// agent has given it a stream is for the rules to see.
fn reachable_since(world: &World, proxy: &Proxy) -> Option<Duration> {
    let started_at = world.agent.as_ref()?.started_at;
    let obstacles = [
        started_at,
        world.servers_cut_until,
        proxy.cut_until,
        proxy.stalled_until,
    ];
    obstacles
        .into_iter()
        .max()
        .filter(|since| *since <= world.now())
}

pub fn check_call(world: &mut World, call: Call) -> RuleResult {
    let now = world.now();
    let proxy = &world.proxies[call.proxy];
    let verdict = world
        .history
        .verdicts
        .get(&call)
        .copied()
        .unwrap_or_default();
    let changed_at = verdict
        .since
        .max(proxy.registration_changed_at)
        .max(proxy.process.started_at);
    let is_current =
        reachable_since(world, proxy).is_some_and(|since| since.max(changed_at) + LAG_MAX <= now);
    let works = proxy.process.accepts(call.caller, now);
    let what = || format!("the call from {} to {}", call.caller, proxy.service);
    if is_current && !verdict.allows {
        let is_served = works || proxy.process.keeps_serving(call.caller);
        hold(
            "a deny holds at every proxy that the agent can reach",
            !is_served,
            what,
        )?;
    }
    if is_current && !proxy.is_registered {
        hold("a deregistered proxy accepts nothing new", !works, what)?;
    }
    let is_wanted = verdict.allows && proxy.is_registered;
    if is_current && is_wanted && proxy.token_deleted_at.is_none() {
        hold("an allowed call works", works, what)?;
    }
    let is_proven = world
        .history
        .proven_at
        .get(&call)
        .is_some_and(|at| *at >= changed_at);
    if is_proven && is_wanted && proxy.process.has_certificate(now) {
        hold("no fault takes away a call that works", works, what)?;
    }
    if works
        && !verdict.allows
        && changed_at.max(world.history.last_fault_at) + NOTICE_TIME_MAX <= now
    {
        check_notice(world, proxy)?;
    }
    if is_current && works {
        world.history.proven_at.insert(call, now);
    }
    world.stats.done(if works {
        "call: accepted"
    } else {
        "call: refused"
    });
    Ok(())
}

/// For a proxy that has accepted a call which has long been denied.
fn check_notice(world: &World, proxy: &Proxy) -> RuleResult {
    let now = world.now();
    let Some(agent) = &world.agent else {
        return Ok(());
    };
    let opened_at = agent.streams.values().map(|stream| stream.opened_at).max();
    if agent.started_at.max(opened_at.unwrap_or_default()) + NOTICE_TIME_MAX > now {
        return Ok(());
    }
    // Only after an outage can the agent send the change, and wait for its confirmation.
    let restored_at = world.servers_cut_until;
    if proxy.stalled_until > restored_at
        && (restored_at..restored_at + NOTICE_TIME_MAX).contains(&now)
    {
        return Ok(());
    }
    let state = agent
        .roster
        .faults(now.as_secs())
        .remove(&proxy.registration.id);
    let is_named = state.is_some_and(|state| state.outdated.is_some());
    let has_just_recovered = reachable_since(world, proxy).is_some();
    hold(
        "the agent names a proxy with old intentions",
        is_named || has_just_recovered,
        || proxy.service.to_owned(),
    )
}

/// West is tried last exactly while its servers do not answer, and is never given up.
pub fn check_failover(world: &World) -> RuleResult {
    let now = world.now();
    let (expected, changed_at) = if world.west_cut.contains(&now) {
        ([DATACENTER, NORTH, WEST], world.west_cut.start)
    } else {
        ([DATACENTER, WEST, NORTH], world.west_cut.end)
    };
    for proxy in world
        .proxies
        .iter()
        .filter(|proxy| proxy.token_deleted_at.is_none())
    {
        let Some(reachable_at) = reachable_since(world, proxy) else {
            continue;
        };
        let settled_at = [reachable_at, changed_at, proxy.process.started_at]
            .into_iter()
            .fold(proxy.registration_changed_at, Duration::max);
        if proxy.is_registered && settled_at + FAILOVER_TIME_MAX <= now {
            let order = proxy.process.failover_order();
            hold(
                "a datacenter that does not answer is tried last",
                order == expected,
                || format!("{} tries {order:?}", proxy.service),
            )?;
        }
    }
    Ok(())
}

/// A proxy that listens keeps its port from new sidecars, with or without its registration.
pub fn check_ports(world: &World) -> RuleResult {
    let Some(agent) = &world.agent else {
        return Ok(());
    };
    let held = agent.roster.held_ports(world.now().as_secs());
    let listens = |proxy: &&Proxy| proxy.process.has_certificate(world.now());
    let can_return = |proxy: &&Proxy| reachable_since(world, proxy) == Some(agent.started_at);
    world
        .proxies
        .iter()
        .filter(listens)
        .filter(can_return)
        .try_for_each(|proxy| {
            let is_held = held
                .iter()
                .any(|(port, _)| *port == proxy.registration.port);
            hold("the port of a running proxy is held", is_held, || {
                proxy.service.to_owned()
            })
        })
}

pub fn check_update(world: &World, place: usize, update: &Update) -> RuleResult {
    let proxy = &world.proxies[place];
    let deleted_at = proxy
        .token_deleted_at
        .filter(|deleted_at| *deleted_at + LAG_MAX <= world.now());
    let is_known = deleted_at.is_some() && world.servers_cut_until + LAG_MAX <= world.now();
    let is_news = match update {
        Update::Certificate(_) | Update::Instances(_) => true,
        Update::Plan(new) if new.is_partial => new
            .targets
            .iter()
            .any(|target| target.source.kind != SourceKind::Address),
        Update::Plan(new) if proxy.process.unread.is_empty() => proxy
            .process
            .plan
            .as_ref()
            .is_some_and(|old| old.targets != new.targets),
        _ => false,
    };
    hold(
        "a deleted token gets nothing but intentions",
        !(is_known && is_news),
        || format!("{update:?}"),
    )
}
