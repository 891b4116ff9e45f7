//! Tracks how long a datacenter must still trust a CA root, for the certificates that it has
//! signed. The remaining time is called a *hold*. Holds are stored in the CA's replicated records
//! (the *ledger*), one for each `RootUse`: a root and a kind of certificate, service or agent.
//!
//! Before a server signs, it makes sure that the root is held for longer than the certificate's
//! lifetime. The leader counts each hold down by its monotonic clock, so neither a shorter lifetime
//! in the settings nor a wrong wall clock can end a hold early.
//!
//! `has_ledger` is false until all servers run a version that can store holds.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_ordering::CollectOrdered as _;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::Command;
use tribune_state::mesh_ca::{LeafKind, LedgerChange, RootUse};

use crate::context::made_at_s;
use crate::{CaContext, chains, change_ledger};

/// A CA root must stay trusted until the certificates that it has signed have expired. The leader
/// counts that time down, and this is the longest that it waits before it writes the remaining time
/// to the log. A new leader resumes from the last written value, so an election extends the trust
/// by at most this much.
const STEP_MS_MAX: u64 = 3_600_000;
/// Once a CA root must stay trusted for only this much longer, the leader waits out the remaining
/// time and sets it to zero. Until then, the leader subtracts only a fraction of the remaining time
/// in each update, which would never reach zero.
const LAST_STEP_MS: u64 = 3000;

/// A CA root must stay trusted until the certificates that it has signed expire. So before a server
/// signs one, the root's remaining time of trust must be at least this many half lifetimes of the
/// certificate: 1.5 lifetimes. The extra half is needed because each update of the remaining time
/// takes a Raft write, so the leader subtracts up to a third of that time at once (see
/// `STEP_DIVISOR`). Even if it does so just after the signing, one whole lifetime is left.
const SIGNING_HOLD_LIFE_HALVES: u64 = 3;
/// The leader counts down the time for which a CA root must stay trusted, with one Raft write for
/// each step. A step subtracts at most the remaining time divided by this number, until only a few
/// seconds are left.
const STEP_DIVISOR: u64 = 3;
/// A replaced root stays trusted for twice the lifetime of a certificate, as it does in Consul.
const FULL_HOLD_LIVES: u64 = 2;

/// Returns the command that extends the time for which the signing CA root stays trusted, so that
/// it covers the certificate that is about to be signed. The server must apply the command before
/// signing. Returns `None` if the root's hold is already long enough.
pub fn before_signing(context: CaContext<'_>, kind: LeafKind) -> Option<Command> {
    if !context.has_ledger() {
        return None;
    }
    let root_id = match kind {
        LeafKind::Service => chains::signing_root(context)?,
        LeafKind::Agent => context.view.connect().active()?.id.clone(),
    };
    let root_use = RootUse { root_id, kind };
    let needed_ms = life_ms(context, kind).saturating_mul(SIGNING_HOLD_LIFE_HALVES) / 2;
    let hold_ms = match context.ledger().holds_ms.get(&root_use) {
        Some(held_ms) if *held_ms >= needed_ms => return None,
        Some(_) => full_hold_ms(context, kind),
        None => first_hold_ms(context, kind),
    };
    Some(change_ledger(LedgerChange::Extend { root_use, hold_ms }))
}

/// The leader's timers for counting down how much longer each CA root must stay trusted. They live
/// only in memory, so a new leader starts them afresh.
#[derive(Debug, Default)]
pub struct Countdown {
    timers: SortedMap<RootUse, StepTimer>,
}

/// A timer for counting down how much longer a CA root must stay trusted. The Raft state stores
/// that as a duration and not as a deadline, so that a wrong wall clock cannot end the trust early.
/// The leader uses this timer to subtract the time that has passed.
#[derive(Clone, Copy, Debug)]
struct StepTimer {
    /// How much longer the root must stay trusted, as stored in the Raft state.
    hold_ms: u64,
    /// When the leader began to count down from `hold_ms`, the time for which the CA root must
    /// still be trusted.
    since: Duration,
}

impl Countdown {
    /// Returns the commands that update how much longer each CA root must stay trusted. `now` comes
    /// from the monotonic clock.
    ///
    /// While a root is still used for signing, its hold is kept at twice the lifetime of a
    /// certificate, which safely covers any certificate signed now. Once the root has been
    /// replaced, its hold is counted down to zero.
    pub fn step(&mut self, context: CaContext<'_>, now: Duration) -> Vec<Command> {
        if !context.has_ledger() {
            return Vec::new();
        }
        let holds_ms = &context.ledger().holds_ms;
        let in_use = current_uses(context);
        let mut changes = Vec::new();

        // For each replaced CA root, record how much longer it must stay trusted, unless that is
        // recorded already.
        for root_use in trusted_uses(context) {
            if !in_use.contains(&root_use) && !holds_ms.contains_key(&root_use) {
                let hold_ms = first_hold_ms(context, root_use.kind);
                changes.push(LedgerChange::Extend { root_use, hold_ms });
            }
        }

        // `holds_ms` says how much longer each CA root must stay trusted, and each timer measures
        // the elapsed time that the leader will subtract from one of those values. Drop a timer if
        // its value has changed since the timer started. Otherwise, time from before the change
        // would be subtracted, and the trust in the root would end too early.
        self.timers
            .retain(|root_use, timer| holds_ms.get(root_use) == Some(&timer.hold_ms));

        // Update how much longer each CA root must stay trusted (`hold_ms`). The minimum is twice a
        // certificate's lifetime for a root that still signs, and zero for a replaced root. A value
        // below the minimum is raised at once. A value above it is lowered as time passes.
        for (root_use, &hold_ms) in holds_ms {
            let root_use = root_use.clone();
            let floor_ms = if in_use.contains(&root_use) {
                full_hold_ms(context, root_use.kind)
            } else {
                0
            };
            if hold_ms < floor_ms {
                changes.push(LedgerChange::Extend {
                    root_use,
                    hold_ms: floor_ms,
                });
            } else if hold_ms == floor_ms {
                self.timers.remove(&root_use);
            } else if let Some(to_ms) = self.lowered_ms(&root_use, hold_ms, now) {
                let to_ms = to_ms.max(floor_ms);
                changes.push(LedgerChange::CountDown {
                    root_use,
                    from_ms: hold_ms,
                    to_ms,
                });
            }
        }
        changes.into_iter().map(change_ledger).collect()
    }

    /// Counts down `hold_ms`, the time for which a CA root must still be trusted, and returns the
    /// new value. Each new value takes a Raft write, so the countdown moves in steps, normally a
    /// third of `hold_ms` and at most `STEP_MS_MAX`. Returns `None` until the time of one step has
    /// passed since the first call with this `hold_ms`.
    fn lowered_ms(&mut self, root_use: &RootUse, hold_ms: u64, now: Duration) -> Option<u64> {
        let new_timer = StepTimer {
            hold_ms,
            since: now,
        };
        let timer = self.timers.entry(root_use.clone()).or_insert(new_timer);
        let step_ms = if hold_ms <= LAST_STEP_MS {
            hold_ms
        } else {
            STEP_MS_MAX.min(hold_ms / STEP_DIVISOR)
        };
        let has_passed = now.saturating_sub(timer.since) >= Duration::from_millis(step_ms);
        has_passed.then_some(hold_ms - step_ms)
    }
}

/// Returns the ids of the roots that might still be needed to verify this datacenter's certificates
/// of the given kind.
pub(crate) fn needed_roots(context: CaContext<'_>, kind: LeafKind) -> BTreeSet<String> {
    let holds_ms = &context.ledger().holds_ms;
    let mut needed = current_uses(context);
    // A trusted root may have no record of how long it must stay trusted, for example just after an
    // upgrade from an older version of Tribune. We then do not know when its certificates expire,
    // so assume that some are still valid.
    for root_use in trusted_uses(context) {
        if !holds_ms.contains_key(&root_use) {
            needed.insert(root_use);
        }
    }
    for (root_use, &hold_ms) in holds_ms {
        if hold_ms > 0 {
            needed.insert(root_use.clone());
        }
    }
    let of_kind = needed.into_iter().filter(|root_use| root_use.kind == kind);
    of_kind.map(|root_use| root_use.root_id).collect_set()
}

/// Returns the CA roots that are needed to verify the certificates which this datacenter signs now.
/// Agent and service certificates can have different roots, so each root is paired with the kind of
/// certificate that it verifies.
fn current_uses(context: CaContext<'_>) -> SortedSet<RootUse> {
    // Agent certificates need only this datacenter's own active root. Even a secondary signs them
    // with that root, rather than with its intermediate from the primary.
    let own_root_id = context.view.connect().active().map(|root| root.id.clone());
    let mut uses: SortedSet<RootUse> = uses_of(own_root_id, LeafKind::Agent).collect();
    if context.has_mesh {
        // Service certificates normally chain to the primary's active root, `mesh_root_id`. But a
        // secondary may not have replaced its intermediate since the last rotation, so that its
        // certificates still chain to an older root, `signing_root_id`. Both must stay trusted.
        let mesh_root_id = context.view.trust().active().map(|root| root.id.clone());
        uses.extend(uses_of(mesh_root_id, LeafKind::Service));
        let signing_root_id = chains::signing_root(context);
        uses.extend(uses_of(signing_root_id, LeafKind::Service));
    }
    uses
}

/// Returns every trusted CA root, paired with the kind of certificate that it verifies. This
/// datacenter's own roots verify agent certificates, and the mesh's shared roots verify service
/// certificates.
fn trusted_uses(context: CaContext<'_>) -> SortedSet<RootUse> {
    let own_root_ids = context
        .view
        .connect()
        .roots()
        .iter()
        .map(|root| root.id.clone());
    let mut uses: SortedSet<RootUse> = uses_of(own_root_ids, LeafKind::Agent).collect();
    if context.has_mesh {
        let mesh_root_ids = context
            .view
            .trust()
            .roots
            .into_iter()
            .map(|root| root.id.clone());
        uses.extend(uses_of(mesh_root_ids, LeafKind::Service));
    }
    uses
}

fn uses_of(
    root_ids: impl IntoIterator<Item = String>,
    kind: LeafKind,
) -> impl Iterator<Item = RootUse> {
    root_ids
        .into_iter()
        .map(move |root_id| RootUse { root_id, kind })
}

/// Returns how long a CA root must stay trusted, for a root that has no such time stored yet.
///
/// The root may have signed certificates under an older version of Tribune, or in the cluster that
/// a backup came from. The result is long enough for all of those to expire.
fn first_hold_ms(context: CaContext<'_>, kind: LeafKind) -> u64 {
    // Correct a wall clock that is behind the time at which the active root was issued. The CA
    // backdates `not_before_s` to allow for clock skew, and `made_at_s` returns the real time of
    // issue.
    let active = context.view.connect().active();
    let now_s = active.map_or(context.now_s, |root| {
        context.now_s.max(made_at_s(root.not_before_s))
    });
    let until_last_expiry_s = context
        .view
        .mesh_ca()
        .earlier_leaves_end_s
        .saturating_sub(now_s);
    let until_last_expiry_ms = u64::try_from(until_last_expiry_s)
        .unwrap_or(0)
        .saturating_mul(1000);
    until_last_expiry_ms.max(full_hold_ms(context, kind))
}

fn full_hold_ms(context: CaContext<'_>, kind: LeafKind) -> u64 {
    life_ms(context, kind).saturating_mul(FULL_HOLD_LIVES)
}

/// Returns the lifetime of a new certificate of this kind.
fn life_ms(context: CaContext<'_>, kind: LeafKind) -> u64 {
    let life = match kind {
        LeafKind::Service => context.service_life,
        LeafKind::Agent => context.agent_life,
    };
    u64::try_from(life.as_millis()).unwrap_or(u64::MAX)
}
