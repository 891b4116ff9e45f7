//! Selects the instance for a request.
//!
//! The closest instances that can take a request get it. If there is none, others do, and if all
//! are ejected, one of them: most likely the fault is elsewhere.
//!
//! Nobody checks an instance while its agent restarts. If that would leave a service without any
//! instance, the last ones stay for some time. An instance that is missing from the catalog stays
//! only if its agent was running and has then left the cluster. In any other case, somebody has
//! deregistered the instance.

mod group;
mod hash;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tribune_api::balancing::BalancedInstance;
use tribune_api::health::{CheckServiceNode, STATUS_CRITICAL};
use tribune_api::service::panic_threshold::{MassFailure, PANIC_THRESHOLD, is_maintenance};

use self::group::Group;
use self::hash::next;
pub use self::hash::{by_weight, hash_of};
pub use self::settings::{Policy, Prefer, SelectionSettings};
use crate::target::{AgentState, Instance, Target, has_running_agent, id_of};

/// The instances of a service at a time.
#[derive(Debug, Default)]
pub struct Selection {
    settings: SelectionSettings,
    /// The closest first.
    groups: Vec<Group>,
    /// Those that get no requests, with the reason.
    out: Vec<(Target, String)>,
    turn: AtomicU64,
    /// Set if the instances are only used because their agents are away: the end of that.
    away_until: Option<Duration>,
    /// False until the first update.
    pub is_known: bool,
    /// True if the token of the balancer may not read the instances.
    pub is_hidden: bool,
}

/// A request, as far as it matters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Request<'a> {
    pub now: Duration,
    /// A random number.
    pub random: u64,
    /// The hash of its key; only [`Policy::Hash`] needs it.
    pub key: u64,
    /// The ids of the instances that have failed already.
    pub tried: &'a [String],
}

impl Selection {
    pub fn new(settings: SelectionSettings) -> Selection {
        Selection {
            settings,
            ..Selection::default()
        }
    }

    /// The nodes to look up in the catalog before [`Selection::follow`] with these rows: the nodes
    /// of the instances that the rows lack, if no other instance is left. They have left the
    /// cluster if the catalog does not have them either.
    pub fn missing_nodes(&self, rows: &[CheckServiceNode]) -> BTreeSet<String> {
        if rows.iter().any(|row| Instance::of(row).is_some()) {
            return BTreeSet::new();
        }
        let mut nodes = BTreeSet::<&str>::new();
        nodes.extend(rows.iter().map(|row| row.node.node.as_str()));
        let with_agent = self
            .targets()
            .filter(|target| target.agent == AgentState::Running);
        let missing = with_agent.filter(|target| !nodes.contains(target.instance.node.as_str()));
        missing
            .map(|target| target.instance.node.clone())
            .take(LOOKUPS_MAX)
            .collect()
    }

    /// The selection after an answer of `health/service`. `left` has the nodes that have left the
    /// cluster: their agents stop, perhaps for a restart.
    #[must_use]
    pub fn follow(
        &self,
        rows: &[CheckServiceNode],
        left: &BTreeSet<String>,
        now: Duration,
    ) -> Selection {
        self.follow_borrowed(&Vec::from_iter(rows), left, now)
    }

    /// As [`Selection::follow`], for rows that are not in one slice.
    #[must_use]
    pub fn follow_borrowed(
        &self,
        rows: &[&CheckServiceNode],
        left: &BTreeSet<String>,
        now: Duration,
    ) -> Selection {
        let mut next = self.select_rows(rows, left, now);
        let agents: BTreeMap<(&str, &str), bool> = rows
            .iter()
            .map(|row| ((&*row.node.node, &*row.service.id), has_running_agent(row)))
            .collect();
        for target in next.groups.iter_mut().flat_map(|group| &mut group.targets) {
            let key = (&*target.instance.node, target.instance.service_id());
            target.agent = match agents.get(&key) {
                Some(true) => AgentState::Running,
                Some(false) => AgentState::NoneOrFailed,
                // `select_rows` keeps an instance without a row only if its agent has left.
                None => AgentState::LeftGracefully,
            };
        }
        next
    }

    /// The healthy instances of these rows, or else the known ones whose agents are away.
    fn select_rows(
        &self,
        rows: &[&CheckServiceNode],
        left: &BTreeSet<String>,
        now: Duration,
    ) -> Selection {
        let ignores_checks = mass_failure(rows).is_some();
        let (kept, checked): (Vec<_>, Vec<_>) = rows
            .iter()
            .copied()
            .partition(|row| ignores_checks && !is_in_maintenance(row));
        let healthy = checked.iter().copied().filter_map(Instance::of);
        let healthy: Vec<_> = healthy
            .chain(kept.into_iter().map(Instance::of_any))
            .collect();
        let out: Vec<_> = checked.into_iter().filter_map(Instance::critical).collect();
        let until = self.away_until.unwrap_or(now + AWAY_TIME_MAX);
        if !healthy.is_empty() || now >= until {
            return self.update_all(healthy, out, now);
        }
        let mut by_id = BTreeMap::new();
        for row in rows {
            by_id.insert(id_of(row), *row);
        }
        let is_away = |target: &&Target| match (by_id.get(&target.instance.id), target.agent) {
            (Some(row), _) => Instance::is_unchecked(row),
            (None, AgentState::NoneOrFailed) => false,
            (None, AgentState::Running) => left.contains(&target.instance.node),
            // An agent that is back registers its services a moment after its node.
            (None, AgentState::LeftGracefully) => true,
        };
        let away: Vec<Instance> = self
            .targets()
            .filter(is_away)
            .map(|target| target.instance.clone())
            .collect();
        if away.is_empty() {
            return self.update_all(healthy, out, now);
        }
        let mut used = BTreeSet::<&str>::new();
        used.extend(away.iter().map(|instance| instance.id.as_str()));
        let out = out
            .into_iter()
            .filter(|(instance, _)| !used.contains(instance.id.as_str()))
            .collect();
        Selection {
            away_until: Some(until),
            ..self.update_all(away, out, now)
        }
    }

    /// The selection after a change of the instances. What is known of those that stay is kept.
    #[must_use]
    pub fn update(&self, instances: Vec<Instance>, now: Duration) -> Selection {
        self.update_all(instances, Vec::new(), now)
    }

    /// As [`Selection::update`]. What is known of the instances in `out`, which get no requests, is
    /// kept too.
    #[must_use]
    pub fn update_all(
        &self,
        instances: Vec<Instance>,
        out: Vec<(Instance, String)>,
        now: Duration,
    ) -> Selection {
        let known = self.targets().map(|target| (target, false));
        let known = known.chain(self.out.iter().map(|(target, _)| (target, true)));
        // With whether it got no requests.
        let known: BTreeMap<&str, (&Target, bool)> = known
            .map(|(target, was_out)| (&*target.instance.id, (target, was_out)))
            .collect();
        let renew = |instance: Instance| match known.get(&*instance.id) {
            Some((target, _)) => target.renewed(instance, now),
            None => Target::new(instance, now),
        };
        let mut groups: BTreeMap<u8, Group> = BTreeMap::new();
        for instance in instances {
            let group = groups.entry(self.settings.distance(&instance)).or_default();
            let was_out = known
                .get(&*instance.id)
                .is_some_and(|(_, was_out)| *was_out);
            let target = renew(instance);
            if was_out {
                target.restart(now);
            }
            group.add(target);
        }
        let take_out = |(instance, reason): (Instance, String)| {
            let was_out = known
                .get(&*instance.id)
                .is_some_and(|(old, was_out)| *was_out && old.instance.address == instance.address);
            let target = renew(instance);
            if !was_out {
                target.mark_out(now);
            }
            (target, reason)
        };
        let out = out.into_iter().map(take_out).collect();
        let turn = AtomicU64::new(self.turn.load(Relaxed));
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.iter_mut().for_each(Group::shrink_to_fit);
        groups.shrink_to_fit();
        Selection {
            settings: self.settings.clone(),
            groups,
            out,
            turn,
            away_until: None,
            is_known: true,
            is_hidden: false,
        }
    }

    /// The instances of another selection, with the settings of this one.
    #[must_use]
    pub fn take_over(&self, earlier: &Selection, now: Duration) -> Selection {
        let settings = self.settings.clone();
        let groups = earlier.groups.clone();
        let known = Selection {
            settings,
            groups,
            ..Selection::default()
        };
        let instances = earlier
            .targets()
            .map(|target| target.instance.clone())
            .collect();
        Selection {
            away_until: earlier.away_until,
            ..known.update(instances, now)
        }
    }

    /// Makes the selections of one service count requests and failures together. `known` has the
    /// targets of the others by id, and gets the new ones of this selection.
    pub fn share(&mut self, known: &mut BTreeMap<String, Target>) {
        let used = self.groups.iter_mut().flat_map(|group| &mut group.targets);
        for target in used.chain(self.out.iter_mut().map(|(target, _)| target)) {
            known
                .get(&target.instance.id)
                .inspect(|other| target.join(other));
            known.insert(target.instance.id.clone(), target.clone());
        }
    }

    /// Also those that get no requests because of their checks.
    pub fn all_targets(&self) -> impl Iterator<Item = &Target> {
        self.targets()
            .chain(self.out.iter().map(|(target, _)| target))
    }

    /// True if its instances have left the catalog.
    pub fn is_away(&self) -> bool {
        self.away_until.is_some()
    }

    /// When such instances stop getting requests.
    pub fn away_until(&self) -> Option<Duration> {
        self.away_until
    }

    /// True if its instances have been away for too long, and get no more requests.
    pub fn has_expired(&self, now: Duration) -> bool {
        self.away_until.is_some_and(|until| now >= until)
    }

    /// How many instances get no requests because of their checks.
    pub fn out_count(&self) -> usize {
        self.out.len()
    }

    /// All instances that may get requests, the closest first.
    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        self.groups.iter().flat_map(|group| &group.targets)
    }

    /// What is known of each instance, the closest first.
    pub fn status(&self, now: Duration) -> Vec<BalancedInstance> {
        let open_max = self.settings.open_max;
        let mut has_closer = false;
        let mut instances = Vec::new();
        for group in &self.groups {
            let out = |target: &Target| match (has_closer, target.instance.is_drained) {
                (true, true) => "it is drained",
                (true, false) => "closer instances get the requests",
                (false, _) => "",
            };
            let group = group
                .targets
                .iter()
                .map(|target| target.status(open_max, now, out(target)));
            instances.extend(group);
            has_closer |= instances.iter().any(|instance| instance.out.is_empty());
        }
        let out = self.out.iter();
        instances.extend(out.map(|(target, why)| BalancedInstance {
            out: why.clone(),
            out_for: target.out_for(now).into(),
            // The end of an ejection does not bring it back.
            retry_in: Duration::ZERO.into(),
            ..target.status(open_max, now, "")
        }));
        instances
    }

    /// The instance for a request. None if there is no other than those that were tried.
    pub fn select(&self, request: &Request<'_>) -> Option<&Target> {
        self.select_by(self.settings.policy, request)
    }

    /// The instance with this [pin](Instance::pin), however far it is, if it can take the request.
    pub fn select_pinned(&self, pin: u64, request: &Request<'_>) -> Option<&Target> {
        let has_expired = self.has_expired(request.now);
        let found = self.targets().find(|target| target.instance.pin() == pin)?;
        (!has_expired && !found.instance.is_drained && self.can_take(found, request))
            .then_some(found)
    }

    #[inline]
    fn can_take(&self, target: &Target, request: &Request<'_>) -> bool {
        // After a failure, one request shows whether it works again.
        let open_max = if target.is_on_trial() {
            1
        } else {
            self.settings.open_max
        };
        !request.tried.contains(&target.instance.id)
            && !target.is_ejected(request.now)
            && target.open() < open_max
    }

    /// As [`Selection::select`], with another policy for this request.
    pub fn select_by(&self, policy: Policy, request: &Request<'_>) -> Option<&Target> {
        if self.has_expired(request.now) {
            return None;
        }
        let is_new = |target: &&Target| !request.tried.contains(&target.instance.id);
        let can_take = |target: &&Target| self.can_take(target, request);
        for group in &self.groups {
            if policy == Policy::Hash {
                match group.by_key(request.key, can_take) {
                    None => continue,
                    found => return found,
                }
            }
            let mut random = request.random;
            for _ in 0..ATTEMPTS {
                let target = match policy {
                    Policy::LeastRequests => group.less_busy(&mut random),
                    _ => group.in_turn(self.turn.fetch_add(1, Relaxed)),
                };
                let is_warm = |target: &&Target| {
                    let warmth = target.warmth(self.settings.slow_start, request.now);
                    warmth == 100 || next(&mut random) % 100 < warmth
                };
                if let Some(target) = target.filter(can_take).filter(is_warm) {
                    return Some(target);
                }
            }
            let has_weight = |target: &&Target| target.instance.weight > 0 && can_take(target);
            let found = group
                .from(random, has_weight)
                .or_else(|| group.from(random, can_take));
            if found.is_some() {
                return found;
            }
        }
        // More requests do not help an instance that has too many.
        let is_last_resort =
            |target: &&Target| is_new(target) && target.open() < self.settings.open_max;
        self.groups.iter().find_map(|group| match policy {
            Policy::Hash => group.by_key(request.key, is_last_resort),
            _ => group.from(request.random, is_last_resort),
        })
    }
}

fn mass_failure(rows: &[&CheckServiceNode]) -> Option<MassFailure> {
    MassFailure::of(
        rows.iter()
            .filter(|row| !is_in_maintenance(row))
            .map(|row| {
                let threshold = row
                    .service
                    .meta
                    .as_ref()
                    .and_then(|meta| meta.get(PANIC_THRESHOLD));
                (
                    row.checks.iter().all(|it| it.status != STATUS_CRITICAL),
                    threshold.map(String::as_str),
                )
            }),
    )
}

fn is_in_maintenance(row: &CheckServiceNode) -> bool {
    row.checks
        .iter()
        .any(|check| is_maintenance(&check.check_id))
}

/// How long an instance gets requests while its agent is away: a machine may restart meanwhile.
const AWAY_TIME_MAX: Duration = Duration::from_secs(120);
/// One node that has left is enough to keep a service alive.
const LOOKUPS_MAX: usize = 16;
/// So many proposals of the policy can be refused before any other instance gets the request.
const ATTEMPTS: usize = 4;
