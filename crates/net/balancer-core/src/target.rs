//! One instance of a service with what the balancer knows of it: how many requests it has, how they
//! end, and whether it is ejected.
//!
//! All threads of a balancer share it, so that each learns from the requests of the others.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tribune_api::balancing::BalancedInstance;
use tribune_api::health::{CheckServiceNode, STATUS_CRITICAL, STATUS_PASSING};
use tribune_api::messages::SERVICE_DRAIN_CHECK;
use tribune_api::service::Weights;

use crate::latency::Latencies;
use crate::selection::hash_of;

/// The check that the agent of a node answers.
const AGENT_CHECK: &str = "serfHealth";

/// An instance, as the catalog has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Instance {
    /// The name of its node and the id of the service. No two instances have the same.
    pub id: String,
    pub node: String,
    /// A host and a port.
    pub address: String,
    /// Its share of the requests, relative to the others. With 0 it gets some only if nobody else
    /// can.
    pub weight: u32,
    /// True if it gets requests only while no other instance can take them, however far that is.
    pub is_drained: bool,
    pub region: String,
    pub zone: String,
}

impl Instance {
    /// Reads a row of `health/service`. None if a check is critical. With a warning the instance
    /// has another weight.
    pub fn of(row: &CheckServiceNode) -> Option<Instance> {
        let is_critical = row
            .checks
            .iter()
            .any(|check| check.status == STATUS_CRITICAL);
        (!is_critical).then(|| Instance::of_any(row))
    }

    /// A number that stands for it on every balancer, and does not show its name or its address.
    pub fn pin(&self) -> u64 {
        hash_of(self.id.as_bytes(), 0)
    }

    /// True if a row is about this instance.
    pub fn has_row(&self, row: &CheckServiceNode) -> bool {
        self.id == id_of(row)
    }

    /// An instance with a critical check, and why it gets no requests. None if it has no such one.
    pub fn critical(row: &CheckServiceNode) -> Option<(Instance, String)> {
        let check = row
            .checks
            .iter()
            .find(|check| check.status == STATUS_CRITICAL)?;
        Some((
            Instance::of_any(row),
            format!("its check {} is critical", check.check_id),
        ))
    }

    /// True if the instance may work well, though a check is critical: only its agent does not
    /// answer, or has just started and not run the check yet.
    pub fn is_unchecked(row: &CheckServiceNode) -> bool {
        let mut critical = row
            .checks
            .iter()
            .filter(|check| check.status == STATUS_CRITICAL);
        critical.all(|check| {
            let is_maintenance = check.check_id.starts_with('_');
            // Somebody has set this one to critical, and given no reason.
            let was_set =
                ["", "ttl"].contains(&&*check.kind) && check.modify_index > check.create_index;
            check.check_id == AGENT_CHECK
                || (check.output.is_empty() && !is_maintenance && !was_set)
        })
    }

    pub(crate) fn of_any(row: &CheckServiceNode) -> Instance {
        let node = &row.node;
        let service = &row.service;
        let has_warning = row
            .checks
            .iter()
            .any(|check| check.status != STATUS_PASSING);
        let weights = service.weights.unwrap_or(Weights::ONE);
        let is_drained = row
            .checks
            .iter()
            .any(|check| check.check_id.starts_with(SERVICE_DRAIN_CHECK));
        let weight = if has_warning {
            weights.warning
        } else {
            weights.passing
        };
        let locality = service.locality.as_ref().or(node.locality.as_ref());
        Instance {
            id: id_of(row),
            node: node.node.clone(),
            address: row.address(),
            weight: u32::try_from(weight).unwrap_or(1),
            is_drained,
            region: locality
                .map(|locality| locality.region.clone())
                .unwrap_or_default(),
            zone: locality
                .map(|locality| locality.zone.clone())
                .unwrap_or_default(),
        }
    }

    /// Returns the instance's id without the name of its node.
    pub(crate) fn service_id(&self) -> &str {
        let id = self
            .id
            .strip_prefix(&*self.node)
            .and_then(|id| id.strip_prefix('/'));
        id.unwrap_or(&self.id)
    }

    fn describe(&self) -> BalancedInstance {
        BalancedInstance {
            node: self.node.clone(),
            id: self.service_id().to_owned(),
            address: self.address.clone(),
            ..BalancedInstance::default()
        }
    }
}

/// True if the node of a row has an agent, and that answers.
pub(crate) fn has_running_agent(row: &CheckServiceNode) -> bool {
    row.checks
        .iter()
        .any(|check| check.check_id == AGENT_CHECK && check.status != STATUS_CRITICAL)
}

pub(crate) fn id_of(row: &CheckServiceNode) -> String {
    format!("{}/{}", row.node.node, row.service.id)
}

/// An instance and what the balancer knows of it.
#[derive(Clone, Debug)]
pub struct Target {
    pub instance: Instance,
    pub(crate) agent: AgentState,
    outcomes: Arc<Outcomes>,
}

/// What the last answer of the catalog has said of an instance's agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentState {
    /// The node has no agent, or its agent has failed.
    NoneOrFailed,
    Running,
    /// The agent has left the cluster, and has not registered the instance again.
    LeftGracefully,
}

#[derive(Debug, Default)]
struct Outcomes {
    /// When it began to get requests, the first time or after its checks were critical.
    since_ms: AtomicU64,
    /// The requests or connections under way.
    open: AtomicU32,
    requests: AtomicU64,
    errors: AtomicU64,
    /// The failures since the last success.
    failures_in_a_row: AtomicU32,
    /// How often it was ejected since it last worked.
    ejections: AtomicU32,
    ejected_until_ms: AtomicU64,
    /// When it was first ejected since it last worked, became critical, or was drained.
    out_since_ms: AtomicU64,
    latencies: Latencies,
    /// Whether it has ever worked by each protocol.
    has_http1: AtomicBool,
    has_http2: AtomicBool,
    /// Why it was ejected last.
    reason: Mutex<String>,
}

/// How a request ended, as far as the instance is to blame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestResult {
    /// It answered, with any status below 500.
    Good,
    /// It did not answer in time, broke off, or answered with a status that says it cannot work.
    Failed,
    /// It accepts no connections.
    Unreachable,
}

impl Target {
    pub fn new(instance: Instance, since: Duration) -> Target {
        let [since_ms, out_since_ms] = [to_ms(since); 2].map(AtomicU64::new);
        let outcomes = Outcomes {
            since_ms,
            out_since_ms,
            ..Outcomes::default()
        };
        Target {
            instance,
            agent: AgentState::NoneOrFailed,
            outcomes: Arc::new(outcomes),
        }
    }

    /// The same instance with a new weight or place. If it has moved, it is a new one.
    pub(crate) fn renewed(&self, instance: Instance, now: Duration) -> Target {
        if instance.address != self.instance.address {
            return Target::new(instance, now);
        }
        if instance.is_drained && !self.instance.is_drained {
            self.mark_out(now);
        }
        Target {
            instance,
            agent: self.agent,
            outcomes: self.outcomes.clone(),
        }
    }

    /// Shares what is known of another target from now on, if that has the same address.
    pub(crate) fn join(&mut self, other: &Target) {
        if self.instance.address == other.instance.address {
            self.outcomes = other.outcomes.clone();
        }
    }

    /// It gets requests again, and warms up first.
    pub(crate) fn restart(&self, now: Duration) {
        self.outcomes.since_ms.store(to_ms(now), Relaxed);
    }

    /// It gets no requests from now on.
    pub(crate) fn mark_out(&self, now: Duration) {
        self.outcomes.out_since_ms.store(to_ms(now), Relaxed);
    }

    /// How long it has got no requests, if it gets none.
    pub(crate) fn out_for(&self, now: Duration) -> Duration {
        Duration::from_millis(to_ms(now).saturating_sub(self.outcomes.out_since_ms.load(Relaxed)))
    }

    /// Begins a request. It ends when the result is dropped.
    pub fn begin(&self) -> OpenRequest {
        self.outcomes.open.fetch_add(1, Relaxed);
        self.outcomes.requests.fetch_add(1, Relaxed);
        OpenRequest(self.outcomes.clone())
    }

    /// Learns from the outcome of a request. Returns how long the instance gets no requests, if
    /// that begins now.
    pub fn learn(&self, result: RequestResult, now: Duration) -> Option<Duration> {
        let outcomes = &self.outcomes;
        if result == RequestResult::Good {
            if outcomes.failures_in_a_row.load(Relaxed) > 0 {
                outcomes.failures_in_a_row.store(0, Relaxed);
                outcomes.ejections.store(0, Relaxed);
            }
            return None;
        }
        outcomes.errors.fetch_add(1, Relaxed);
        let failures = outcomes.failures_in_a_row.fetch_add(1, Relaxed) + 1;
        let is_over = result == RequestResult::Unreachable || failures >= FAILURES_MAX;
        if !is_over || self.is_ejected(now) {
            return None;
        }
        if !self.is_on_trial() {
            self.mark_out(now);
        }
        let doubled = 1 << outcomes.ejections.fetch_add(1, Relaxed).min(10);
        let time = (EJECTED_FIRST * doubled).min(EJECTED_MAX);
        outcomes.ejected_until_ms.store(to_ms(now + time), Relaxed);
        Some(time)
    }

    /// True if it gets no requests for a while, because it failed.
    pub fn is_ejected(&self, now: Duration) -> bool {
        self.outcomes.ejected_until_ms.load(Relaxed) > to_ms(now)
    }

    /// True from an ejection to the next success.
    pub fn is_on_trial(&self) -> bool {
        self.outcomes.ejections.load(Relaxed) > 0
    }

    /// The requests or connections under way.
    pub fn open(&self) -> u32 {
        self.outcomes.open.load(Relaxed)
    }

    /// Remembers how long the instance took to answer.
    pub fn add_latency(&self, time: Duration, now: Duration) {
        self.outcomes.latencies.add(time, now);
    }

    /// Remembers by which protocol it has worked.
    pub fn add_protocol(&self, is_http2: bool) {
        let known = if is_http2 {
            &self.outcomes.has_http2
        } else {
            &self.outcomes.has_http1
        };
        if !known.load(Relaxed) {
            known.store(true, Relaxed);
        }
    }

    /// True if it has never worked by this protocol, but by the other one.
    pub fn lacks_protocol(&self, is_http2: bool) -> bool {
        let known =
            [&self.outcomes.has_http1, &self.outcomes.has_http2].map(|has| has.load(Relaxed));
        known == [is_http2, !is_http2]
    }

    /// Remembers why it is ejected.
    pub fn set_reason(&self, reason: &str) {
        let reason = reason.chars().take(REASON_CHARS_MAX).collect();
        *self
            .outcomes
            .reason
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = reason;
    }

    /// What the balancer knows of the instance. `out` is why it gets no requests, if that does not
    /// follow from its own state.
    pub fn status(&self, open_max: u32, now: Duration, out: &str) -> BalancedInstance {
        let outcomes = &self.outcomes;
        let left_ms = outcomes
            .ejected_until_ms
            .load(Relaxed)
            .saturating_sub(to_ms(now));
        let out = if left_ms > 0 {
            let reason = outcomes
                .reason
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            format!(
                "it failed, and gets requests again in {} s: {reason}",
                left_ms.div_ceil(1000)
            )
        } else if self.open() >= open_max {
            "it has reached max_requests".to_owned()
        } else {
            out.to_owned()
        };
        let [p50, p99] = outcomes.latencies.p50_and_p99(now).map(Into::into);
        let has_start = left_ms > 0 || self.instance.is_drained && !out.is_empty();
        BalancedInstance {
            out,
            out_for: if has_start {
                self.out_for(now)
            } else {
                Duration::ZERO
            }
            .into(),
            retry_in: Duration::from_millis(left_ms).into(),
            open: self.open(),
            requests: outcomes.requests.load(Relaxed),
            errors: outcomes.errors.load(Relaxed),
            p50,
            p99,
            ..self.instance.describe()
        }
    }

    /// The share of its weight that it gets now, in percent: a new instance first warms up.
    pub fn warmth(&self, slow_start: Duration, now: Duration) -> u64 {
        let since = Duration::from_millis(self.outcomes.since_ms.load(Relaxed));
        let age = now.saturating_sub(since);
        if age >= slow_start {
            return 100;
        }
        (to_ms(age) * 100 / to_ms(slow_start).max(1)).max(WARMTH_MIN)
    }
}

/// A request that is under way at an instance.
#[derive(Debug)]
pub struct OpenRequest(Arc<Outcomes>);

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

fn to_ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// One failure may be that of the request.
const FAILURES_MAX: u32 = 5;
/// An ejected instance is tried again after this time, which doubles each time.
const EJECTED_FIRST: Duration = Duration::from_secs(1);
const EJECTED_MAX: Duration = Duration::from_secs(60);
/// A new instance gets this share at first, in percent.
const WARMTH_MIN: u64 = 10;
/// An instance decides how long its errors are.
const REASON_CHARS_MAX: usize = 200;

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_instance_that_fails_is_ejected_longer_each_time_until_it_works() {
        let target = Target::new(Instance::default(), Duration::ZERO);
        assert_eq!(
            target.learn(RequestResult::Unreachable, SECOND),
            Some(SECOND)
        );
        assert_eq!(
            target.learn(RequestResult::Unreachable, SECOND),
            None,
            "it is ejected already"
        );
        assert!(target.is_ejected(SECOND) && !target.is_ejected(2 * SECOND));
        assert_eq!(
            target.learn(RequestResult::Unreachable, 2 * SECOND),
            Some(2 * SECOND)
        );
        target.learn(RequestResult::Good, 5 * SECOND);
        for _ in 1..FAILURES_MAX {
            assert_eq!(target.learn(RequestResult::Failed, 5 * SECOND), None);
        }
        assert_eq!(
            target.learn(RequestResult::Failed, 5 * SECOND),
            Some(SECOND)
        );
        target.set_reason("refused");
        let status = target.status(1, 5 * SECOND, "");
        assert_eq!((status.requests, status.errors), (0, 8));
        assert_eq!(
            status.out,
            "it failed, and gets requests again in 1 s: refused"
        );
        let status = target.status(1, 5 * SECOND + SECOND / 4, "");
        assert_eq!(
            [status.out_for, status.retry_in],
            [SECOND / 4, SECOND * 3 / 4].map(Into::into)
        );
        assert_eq!(target.status(1, 6 * SECOND, "").out, "");
    }

    #[test]
    fn a_new_instance_warms_up() {
        let target = Target::new(Instance::default(), 10 * SECOND);
        let warmth = [10, 11, 15, 20, 99].map(|at| target.warmth(10 * SECOND, at * SECOND));
        assert_eq!(warmth, [10, 10, 50, 100, 100]);
        assert_eq!(target.warmth(Duration::ZERO, 10 * SECOND), 100);
    }

    #[test]
    fn an_open_request_ends_when_it_is_dropped() {
        let target = Target::new(Instance::default(), Duration::ZERO);
        let open = target.begin();
        assert_eq!(target.open(), 1);
        assert!(target.status(1, SECOND, "").out.contains("max_requests"));
        drop(open);
        let status = target.status(1, SECOND, "");
        assert_eq!((status.open, status.requests, status.errors), (0, 1, 0));
    }
}
