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

/// The Raft state stores how much longer each CA root must stay trusted. It stores no deadline,
/// because a wrong wall clock could end that early. The leader measures the time that passes, and
/// subtracts it in steps of at most this size. A new leader starts measuring afresh, so an election
/// loses at most this much measured time.
const STEP_MS_MAX: u64 = 3_600_000;
/// The Raft state stores how much longer each replaced CA root must stay trusted, and the leader
/// counts that time down with occasional writes. Each write normally subtracts only a fraction of
/// what remains, which would never reach zero. So once at most this many milliseconds are left, the
/// next write subtracts them all.
const LAST_STEP_MS: u64 = 3000;

// The next three constants depend on each other. For each CA root, the Raft state stores how much
// longer the root must stay trusted. It stores no deadline, because a wrong wall clock could end
// that early. The leader counts the time down with occasional writes, each of which subtracts up to
// a third of the remaining time.
//
// Such a write may come just after a server has signed a certificate, and the two thirds that
// remain must still cover the certificate's lifetime. So before a server signs, it makes sure that
// the stored time is at least 1.5 lifetimes, and raises it if necessary.

/// The Raft state stores how much longer each CA root must stay trusted. Before a server signs a
/// certificate, that time must be at least 1.5 times the certificate's lifetime. This constant
/// expresses 1.5 as a number of halves.
///
/// The margin is needed because the leader subtracts elapsed time only occasionally, up to a third
/// of the stored time at once. Its next write may come just after the signing.
const SIGNING_HOLD_LIFE_HALVES: u64 = 3;
/// The Raft state stores how much longer each CA root must stay trusted. As time passes, the leader
/// lowers that value with occasional writes. Each write subtracts at most `1 / STEP_DIVISOR` of the
/// value, until only a few seconds are left and it is set to zero.
const STEP_DIVISOR: u64 = 3;
/// A replaced root stays trusted for twice the lifetime of a certificate, as it does in Consul.
const FULL_HOLD_LIVES: u64 = 2;

/// After a CA root has been replaced, it stays trusted only for a time that is stored in the Raft
/// state. Returns the command that extends this time, so that it covers the lifetime of the service
/// or agent certificate that is about to be signed. The server must apply the command before
/// signing. Returns `None` if the stored time is already long enough.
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

/// Measures one step of the countdown after which a CA root need not be trusted any more. `hold_ms`
/// is the remaining time that is stored in the Raft state, and `since` is when the leader first saw
/// that value. Once a step's worth of time has passed since then, the leader subtracts the step
/// from the stored value.
#[derive(Clone, Copy, Debug)]
struct StepTimer {
    hold_ms: u64,
    since: Duration,
}

impl Countdown {
    /// For each CA root, the Raft state stores how much longer the root must stay trusted. This
    /// returns the commands that update those times. `now` comes from the monotonic clock.
    ///
    /// While a root is still used for signing, its time is kept at twice the lifetime of a
    /// certificate, which safely covers any certificate signed now. Once the root has been
    /// replaced, its time is counted down to zero.
    pub fn step(&mut self, context: CaContext<'_>, now: Duration) -> Vec<Command> {
        if !context.has_ledger() {
            return Vec::new();
        }
        let holds_ms = &context.ledger().holds_ms;
        let in_use = current_uses(context);
        let mut changes = Vec::new();

        // A replaced CA root stays trusted until a countdown in the Raft state (`holds_ms`) reaches
        // zero. Start a countdown for each replaced root that does not have one yet.
        for root_use in trusted_uses(context) {
            if !in_use.contains(&root_use) && !holds_ms.contains_key(&root_use) {
                let hold_ms = first_hold_ms(context, root_use.kind);
                changes.push(LedgerChange::Extend { root_use, hold_ms });
            }
        }

        // `holds_ms` says how much longer each CA root must stay trusted. The leader lowers each
        // value now and then, by time that it has measured with a timer in `self.timers`.
        //
        // Drop the timer of a value that has changed since the timer started. The new value counts
        // from the moment of the change, so subtracting time from before that would end the trust
        // too early. A new timer is started below if needed.
        self.timers
            .retain(|root_use, timer| holds_ms.get(root_use) == Some(&timer.hold_ms));

        // Each CA root has a countdown, `hold_ms`, and must stay trusted until it reaches zero.
        // Lower the countdown as time passes, but not below `floor_ms`. If it is below `floor_ms`
        // already, raise it at once.
        //
        // For a replaced root, `floor_ms` is zero. For a root that is still in use, it is two
        // certificate lifetimes, so that the root stays trusted well beyond the expiry of any
        // certificate signed now.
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

    /// `hold_ms` is the remaining time for which a CA root must stay trusted. Returns the lower
    /// value that the leader should write to Raft to account for the time that has passed. Returns
    /// `None` if it is too early for that.
    ///
    /// The first call with a given `hold_ms` starts a timer for a fraction of that time. Once the
    /// timer has expired, the result is `hold_ms` minus the timer's duration. The timer lives only
    /// in memory, so the time that it has measured is lost in an election. To limit that loss, a
    /// timer runs for at most `STEP_MS_MAX`.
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
        // Service certificates normally chain to the primary's active root. But a secondary may not
        // have replaced its intermediate since the last rotation, so that its certificates still
        // chain to an older root. Include both roots, so that both stay trusted.
        let mesh_root_id = context.view.trust().active().map(|root| root.id.clone());
        uses.extend(uses_of(mesh_root_id, LeafKind::Service));
        uses.extend(uses_of(chains::signing_root(context), LeafKind::Service));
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
    // Determine the current time. It cannot be earlier than the time at which the active root was
    // issued, so correct a wall clock that is further behind. The CA backdates `not_before_s` to
    // allow for clock skew, and `made_at_s` returns the real time of issue.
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
