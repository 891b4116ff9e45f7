//! How long a datacenter needs a root for the certificates that it has signed.
//!
//! Before a server signs, it makes sure that the root is held for longer than the certificate's
//! life. The leader counts each hold down by its monotonic clock, so neither a shorter life in the
//! settings nor a wrong wall clock can end a hold early.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_ordering::CollectOrdered as _;
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::Command;
use tribune_state::connect::{LeafKind, LedgerChange, RootUse};

use crate::site::made_at_s;
use crate::{CaSite, chains, change_ledger};

/// The leader writes its progress at least this often, so an election loses no more than this.
const STEP_MS_MAX: u64 = 3_600_000;
/// A hold this short protects no certificate any more, and ends in one step.
const LAST_STEP_MS: u64 = 3000;

// These three belong together. A server signs only under a hold of one and a half lives. One step
// of the countdown takes off at most a third of that, which leaves the life of the certificate.
const SIGNING_HOLD_HALF_LIVES: u64 = 3;
const STEP_DIVISOR: u64 = 3;
/// A replaced root stays for twice the life of a certificate, as it does in Consul.
const FULL_HOLD_LIVES: u64 = 2;

/// The write that must precede a signature; none if the root is held for long enough.
pub fn before_signing(site: CaSite<'_>, kind: LeafKind) -> Option<Command> {
    if !site.has_ledger() {
        return None;
    }
    let root_id = match kind {
        LeafKind::Service => chains::signing_root(site)?,
        LeafKind::Agent => site.view.connect().active()?.id.clone(),
    };
    let root_use = RootUse { root_id, kind };
    let needed_ms = life_ms(site, kind).saturating_mul(SIGNING_HOLD_HALF_LIVES) / 2;
    let hold_ms = match site.ledger().holds_ms.get(&root_use) {
        Some(held_ms) if *held_ms >= needed_ms => return None,
        Some(_) => full_hold_ms(site, kind),
        None => first_hold_ms(site, kind),
    };
    Some(change_ledger(LedgerChange::Extend { root_use, hold_ms }))
}

/// What a leader remembers between its steps. A new leader starts with the default.
#[derive(Debug, Default)]
pub struct Countdown {
    readings: SortedMap<RootUse, Reading>,
}

/// A hold, and the time when the leader first saw it with this value.
#[derive(Clone, Copy, Debug)]
struct Reading {
    hold_ms: u64,
    since: Duration,
}

impl Countdown {
    /// Returns the writes that are due. `now` comes from the monotonic clock.
    pub fn step(&mut self, site: CaSite<'_>, now: Duration) -> Vec<Command> {
        if !site.has_ledger() {
            return Vec::new();
        }
        let holds_ms = &site.ledger().holds_ms;
        let current = current_uses(site);
        let mut changes = Vec::new();
        // An old root that the ledger does not know gets its first hold.
        for root_use in trusted_uses(site) {
            if !current.contains(&root_use) && !holds_ms.contains_key(&root_use) {
                let hold_ms = first_hold_ms(site, root_use.kind);
                changes.push(LedgerChange::Extend { root_use, hold_ms });
            }
        }
        // If a hold has changed, its step starts again.
        self.readings
            .retain(|root_use, reading| holds_ms.get(root_use) == Some(&reading.hold_ms));
        // The holds of the roots that sign are kept full, and the others are counted down.
        for (root_use, &hold_ms) in holds_ms {
            let root_use = root_use.clone();
            let floor_ms = if current.contains(&root_use) {
                full_hold_ms(site, root_use.kind)
            } else {
                0
            };
            if hold_ms < floor_ms {
                changes.push(LedgerChange::Extend {
                    root_use,
                    hold_ms: floor_ms,
                });
            } else if hold_ms == floor_ms {
                self.readings.remove(&root_use);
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

    /// The next value of a hold, once the time of one step has passed.
    fn lowered_ms(&mut self, root_use: &RootUse, hold_ms: u64, now: Duration) -> Option<u64> {
        let first_reading = Reading {
            hold_ms,
            since: now,
        };
        let reading = self
            .readings
            .entry(root_use.clone())
            .or_insert(first_reading);
        let step_ms = if hold_ms <= LAST_STEP_MS {
            hold_ms
        } else {
            STEP_MS_MAX.min(hold_ms / STEP_DIVISOR)
        };
        let has_passed = now.saturating_sub(reading.since) >= Duration::from_millis(step_ms);
        has_passed.then_some(hold_ms - step_ms)
    }
}

/// The ids of the roots on which this datacenter's certificates of one kind may depend.
pub(crate) fn needed_roots(site: CaSite<'_>, kind: LeafKind) -> BTreeSet<String> {
    let holds_ms = &site.ledger().holds_ms;
    let mut needed = current_uses(site);
    // Nothing is known of a root without a hold, so it may be needed.
    let trusted = trusted_uses(site).into_iter();
    needed.extend(trusted.filter(|root_use| !holds_ms.contains_key(root_use)));
    let running = holds_ms.iter().filter(|(_, hold_ms)| **hold_ms > 0);
    needed.extend(running.map(|(root_use, _)| root_use.clone()));
    let of_kind = needed.into_iter().filter(|root_use| root_use.kind == kind);
    of_kind.map(|root_use| root_use.root_id).collect_set()
}

/// The roots on which new certificates depend. Their holds stay full.
fn current_uses(site: CaSite<'_>) -> SortedSet<RootUse> {
    let own = site.view.connect().active().map(|root| root.id.clone());
    let mut uses: SortedSet<RootUse> = uses_of(own, LeafKind::Agent).collect();
    if site.has_mesh {
        let active = site.view.trust().active().map(|root| root.id.clone());
        uses.extend(uses_of(active, LeafKind::Service));
        uses.extend(uses_of(chains::signing_root(site), LeafKind::Service));
    }
    uses
}

fn trusted_uses(site: CaSite<'_>) -> SortedSet<RootUse> {
    let own = site
        .view
        .connect()
        .roots()
        .iter()
        .map(|root| root.id.clone());
    let mut uses: SortedSet<RootUse> = uses_of(own, LeafKind::Agent).collect();
    if site.has_mesh {
        let of_mesh = site
            .view
            .trust()
            .roots
            .into_iter()
            .map(|root| root.id.clone());
        uses.extend(uses_of(of_mesh, LeafKind::Service));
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

/// The hold of a root that the ledger does not know yet. An earlier version, or the cluster that
/// saved a backup, may have signed under it, and has recorded only when those certificates end.
fn first_hold_ms(site: CaSite<'_>, kind: LeafKind) -> u64 {
    // A clock that shows a time before the creation of the active root is behind.
    let active = site.view.connect().active();
    let now_s = active.map_or(site.now_s, |root| {
        site.now_s.max(made_at_s(root.not_before_s))
    });
    let left_s = site
        .view
        .mesh_ca()
        .earlier_leaves_end_s
        .saturating_sub(now_s);
    let left_ms = u64::try_from(left_s).unwrap_or(0).saturating_mul(1000);
    left_ms.max(full_hold_ms(site, kind))
}

fn full_hold_ms(site: CaSite<'_>, kind: LeafKind) -> u64 {
    life_ms(site, kind).saturating_mul(FULL_HOLD_LIVES)
}

fn life_ms(site: CaSite<'_>, kind: LeafKind) -> u64 {
    let life = match kind {
        LeafKind::Service => site.service_life,
        LeafKind::Agent => site.agent_life,
    };
    u64::try_from(life.as_millis()).unwrap_or(u64::MAX)
}
