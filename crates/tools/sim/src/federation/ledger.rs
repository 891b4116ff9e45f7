//! Which write each datacenter holds in each cell, and which write has replaced which. It knows
//! nothing of versions or epochs: it only watches what every entry changes.

use std::collections::BTreeSet;
use std::time::Duration;

use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::acl::{AclCommand, AclKind};
use tribune_state::replication::{CopyCommand, RowChange, RowFamily, RowId};
use tribune_state::{Command, Event, View};

use super::datacenter::NAMES;
use super::rows::{COPIED, Cell, cells, denies};
use crate::violation::{RuleResult, hold};

/// Who wants an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Client,
    Settlement,
    Restore,
    /// Nobody has asked for it, so it must lose nothing.
    Server,
}

#[derive(Clone, Copy)]
pub struct Applied<'a> {
    pub command: &'a Command,
    pub events: &'a [Event],
    pub cause: Cause,
}

/// One cell in one datacenter.
#[derive(Clone, Copy, Debug)]
pub struct Holding {
    /// The write that it holds, or has held last.
    pub serial: u64,
    pub is_present: bool,
    pub changed_at: Duration,
    pub cause: Cause,
    /// True for a token that was last changed while token replication was off.
    is_cached: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Successor {
    serial: u64,
    /// The datacenter that only keeps it instead of the other, which may well be the newer write.
    kept_in: Option<usize>,
}

#[derive(Default)]
pub struct Ledger {
    serials: u64,
    pub held: [SortedMap<Cell, Holding>; 3],
    /// The writes that were put in the place of each, by a client or with a report.
    successors: SortedMap<u64, SortedSet<Successor>>,
    /// The writes that were deleted in the same ways.
    deleted: BTreeSet<u64>,
    /// For each deny that a datacenter has skipped because it had a deny already, the writes with
    /// which clients have replaced that other deny there afterwards.
    overrides: SortedMap<u64, BTreeSet<u64>>,
    /// For each datacenter, the denies that a settlement has replaced there, and the writes that
    /// the operator has chosen instead. A deny leaves the map when the datacenter holds it again.
    settled_denies: [SortedMap<u64, u64>; 3],
    /// The writes that a client has replaced or deleted.
    ended_by_client: BTreeSet<u64>,
    /// The rows that somebody has deleted by their id, whichever write they held.
    revoked: BTreeSet<RowId>,
    /// The writes that an operator has chosen to have again.
    revived: BTreeSet<u64>,
    /// The writes that each datacenter has from a backup which did not say whose they are.
    unrecorded: [BTreeSet<u64>; 3],
}

impl Ledger {
    pub fn next_serial(&mut self) -> u64 {
        self.serials += 1;
        self.serials
    }

    pub fn serial(&self, place: usize, cell: &Cell) -> Option<u64> {
        self.held[place]
            .get(cell)
            .filter(|held| held.is_present)
            .map(|held| held.serial)
    }

    /// The writes that a datacenter holds.
    pub fn present(&self, place: usize) -> impl Iterator<Item = (&Cell, u64)> {
        let present = self.held[place].iter().filter(|(_, held)| held.is_present);
        present.map(|(cell, held)| (cell, held.serial))
    }

    /// An operator has replaced all data of a datacenter.
    pub fn reset(&mut self, now: Duration, place: usize, view: &View) {
        let scopes = RowFamily::ALL.map(RowFamily::scope);
        let rows = scopes.iter().flat_map(|scope| view.copied_rows(scope));
        let holding = |serial| Holding {
            serial,
            is_present: true,
            changed_at: now,
            cause: Cause::Restore,
            is_cached: false,
        };
        let cells = rows.flat_map(|it| cells(&it.row));
        self.held[place] = cells
            .map(|(cell, serial)| (cell, holding(serial)))
            .collect();
        self.settled_denies[place].clear();
    }

    /// The data of a datacenter has come from a backup without lineage.
    pub fn mark_unrecorded(&mut self, place: usize) {
        self.unrecorded[place] = self.present(place).map(|(_, serial)| serial).collect();
    }

    pub fn observe(
        &mut self,
        now: Duration,
        place: usize,
        [before, after]: [&View; 2],
        entry: Applied<'_>,
    ) -> RuleResult {
        if entry.events.contains(&Event::Restored) {
            self.reset(now, place, after);
            return Ok(());
        }
        if let Command::Acl(AclCommand::Delete(kind, id)) = entry.command {
            self.revoked.insert(RowId::acl(*kind, id));
        }
        if let Command::Acl(AclCommand::Delete(AclKind::Method, _)) = entry.command {
            // The deletion of an auth method revokes each token that it removes.
            self.revoked.extend(touched_rows([before, after], entry));
        }
        if let Command::Copies(command) = entry.command
            && let CopyCommand::Adopt { delete, .. } = &**command
        {
            self.revoked.extend(
                delete
                    .iter()
                    .filter(|id| matches!(id, RowId::Acl(..)))
                    .cloned(),
            );
        }
        for id in touched_rows([before, after], entry) {
            let content = |view: &View| view.copied_row(&id).map(|it| cells(&it.row));
            let [old, new] = [before, after].map(|view| content(view).unwrap_or_default());
            let is_named = [before, after]
                .iter()
                .any(|it| it.copies().conflict(&id).is_some());
            let mut scopes = before
                .copies()
                .streams()
                .keys()
                .filter(|scope| scope.has(&id));
            let is_copied = scopes.any(|scope| before.copies().guarded(scope).is_some());
            let is_local = entry.cause == Cause::Client && is_copied && !is_named && old != new;
            hold("a write goes to the owner", !is_local, || {
                format!("{id} in {}", NAMES[place])
            })?;
            for cell in SortedSet::from_iter(old.keys().chain(new.keys())) {
                let serial = new.get(cell).copied();
                if old.get(cell).copied() != serial {
                    let is_cached = cell.is_token() && lacks_tokens(after);
                    let change = Change {
                        place,
                        cell,
                        serial,
                        cause: entry.cause,
                        is_named,
                        is_cached,
                    };
                    self.change(now, &change)?;
                }
            }
            let other = after
                .copies()
                .conflict(&id)
                .map(|conflict| conflict.other.as_ref());
            if let Some(other) = other {
                let others = other.map(|it| cells(&it.row)).unwrap_or_default();
                // A conflict reports that these writes are in effect instead of the others.
                for (cell, other) in others {
                    self.replace(other, new.get(&cell).copied(), Some(place));
                }
            }
        }
        Ok(())
    }

    fn replace(&mut self, old: u64, new: Option<u64>, kept_in: Option<usize>) {
        match new {
            Some(serial) => self
                .successors
                .entry(old)
                .or_default()
                .insert(Successor { serial, kept_in }),
            None => self.deleted.insert(old),
        };
    }

    fn change(&mut self, now: Duration, change: &Change<'_>) -> RuleResult {
        let Change {
            place,
            cell,
            serial,
            cause,
            is_cached,
            ..
        } = *change;
        let last = self.held[place].get(cell).copied();
        if let Some(last) = last {
            if cause == Cause::Server {
                self.check(last, change)?;
            }
            if cause == Cause::Client {
                self.note_overrides(last, change);
            }
            self.replace(last.serial, serial, None);
            self.ended_by_client
                .extend((cause == Cause::Client).then_some(last.serial));
        }
        self.note_settled_deny(last, change);
        // A datacenter that has lost the end of its log applies a repeated creation again.
        let is_created = cell.is_token() && last.is_none_or(|last| !last.is_present);
        if cause == Cause::Settlement
            || cause == Cause::Client
                && is_created
                && serial.is_some_and(|it| self.deleted.contains(&it))
        {
            self.revived.extend(serial);
        }
        if let Some(held) = serial.or(last.map(|last| last.serial)) {
            let holding = Holding {
                serial: held,
                is_present: serial.is_some(),
                changed_at: now,
                cause,
                is_cached,
            };
            self.held[place].insert(cell.clone(), holding);
        }
        Ok(())
    }

    /// A copy obeys its source's deny by keeping a deny of its own for the same caller. A client
    /// that later replaces the kept deny in that datacenter therefore replaces both.
    fn note_overrides(&mut self, last: Holding, change: &Change<'_>) {
        let Some(new) = change.serial else { return };
        let was_denied = change.cell.caller.is_some() && last.is_present && denies(last.serial);
        if !was_denied {
            return;
        }
        let kept = Successor {
            serial: last.serial,
            kept_in: Some(change.place),
        };
        for (skipped, successors) in &self.successors {
            if denies(*skipped) && successors.contains(&kept) {
                self.overrides.entry(*skipped).or_default().insert(new);
            }
        }
    }

    /// Remembers that an operator has given up a deny, until the datacenter holds it again.
    fn note_settled_deny(&mut self, last: Option<Holding>, change: &Change<'_>) {
        if change.cell.caller.is_none() {
            return;
        }
        let Some(new) = change.serial else { return };
        let settled = &mut self.settled_denies[change.place];
        settled.remove(&new);
        if change.cause == Cause::Settlement
            && let Some(last) = last.filter(|last| last.is_present && denies(last.serial))
        {
            settled.insert(last.serial, new);
        }
    }

    fn check(&self, last: Holding, change: &Change<'_>) -> RuleResult {
        let Change {
            place,
            cell,
            serial,
            is_named,
            is_cached,
            ..
        } = *change;
        let what = || format!("{cell} in {}: {last:?} has become {serial:?}", NAMES[place]);
        let counts_here = |next: &Successor| next.kept_in.is_none_or(|other| other == place);
        if last.is_present {
            let is_replaced = serial.is_some_and(|new| self.leads(last.serial, &|it| it == new));
            let is_deleted = || {
                let is_older = serial
                    .is_some_and(|new| self.leads_over(new, &counts_here, &|it| it == last.serial));
                !is_older && self.leads(last.serial, &|it| self.deleted.contains(&it))
            };
            let is_known = is_named
                || is_replaced
                || is_deleted()
                || serial.is_some_and(|new| self.revived.contains(&new))
                || serial.is_none() && self.revoked.contains(&cell.row)
                || self.unrecorded[place].contains(&last.serial);
            return hold("no write vanishes without a report", is_known, what);
        }
        // A datacenter does not know which tokens were revoked while it had no token replication.
        let is_cached = is_cached || last.is_cached;
        let Some(new) = serial.filter(|_| cell.gives_access() && !is_cached) else {
            return Ok(());
        };
        let is_old = cell.is_token()
            || !denies(new) && self.leads_over(new, &counts_here, &|it| it == last.serial);
        let is_chosen = self
            .revived
            .iter()
            .any(|it| self.leads(*it, &|later| later == new));
        // A row that only a settlement or a merge has dropped may return from another datacenter.
        let is_merged = last.cause == Cause::Server
            && cell.caller.is_some()
            && !self.ended_by_client.contains(&new);
        // A settlement with a source that is behind drops writes which are still on their way.
        let is_written = |it: &Holding| it.is_present && it.cause == Cause::Client;
        let mut others = self.held.iter().filter_map(|held| held.get(cell));
        let is_current = others.any(|it| it.serial == new && is_written(it));
        let is_dropped = match last.cause {
            Cause::Settlement => is_named || is_current && !self.ended_by_client.contains(&new),
            _ => is_named && is_merged,
        };
        hold(
            "what was revoked does not return",
            !is_old || is_chosen || is_dropped,
            what,
        )
    }

    /// True if a client has put the new write in the place of the old one, directly or not.
    pub fn has_replaced(&self, old: u64, new: u64) -> bool {
        let leads_to_new = |from: u64| {
            self.leads_over(from, &|next| next.kept_in.is_none(), &|serial| {
                serial == new
            })
        };
        let mut overrides = self.overrides.get(&old).into_iter().flatten().copied();
        new > old && (leads_to_new(old) || overrides.any(leads_to_new))
    }

    /// True if a datacenter had a deny, and an operator has chosen the held write there instead, or
    /// one that the held write has replaced.
    pub fn has_settled(&self, place: usize, deny: u64, held: u64) -> bool {
        self.settled_denies[place]
            .get(&deny)
            .is_some_and(|chosen| *chosen == held || self.has_replaced(*chosen, held))
    }

    /// True if a write, or one that has replaced it, is wanted.
    fn leads(&self, from: u64, is_wanted: &dyn Fn(u64) -> bool) -> bool {
        self.leads_over(from, &|_| true, is_wanted)
    }

    fn leads_over(
        &self,
        from: u64,
        counts: &dyn Fn(&Successor) -> bool,
        is_wanted: &dyn Fn(u64) -> bool,
    ) -> bool {
        let mut seen = BTreeSet::from([from]);
        let mut next = vec![from];
        while let Some(serial) = next.pop() {
            if is_wanted(serial) {
                return true;
            }
            let later = self.successors.get(&serial).into_iter().flatten();
            let later = later
                .filter(|later| counts(later))
                .map(|later| later.serial);
            next.extend(later.filter(|later| seen.insert(*later)));
        }
        false
    }
}

#[derive(Clone, Copy)]
struct Change<'a> {
    place: usize,
    cell: &'a Cell,
    serial: Option<u64>,
    cause: Cause,
    /// True if a conflict names the row, or has named it until now.
    is_named: bool,
    is_cached: bool,
}

fn lacks_tokens(view: &View) -> bool {
    view.copies()
        .streams()
        .values()
        .any(|stream| stream.settings.lacks_tokens)
}

fn touched_rows(views: [&View; 2], entry: Applied<'_>) -> BTreeSet<RowId> {
    let mut ids = BTreeSet::new();
    for event in entry.events {
        match event {
            Event::Kv { key, .. } if key.0.starts_with(COPIED.as_bytes()) => {
                ids.insert(RowId::Key(key.clone()));
            }
            Event::ConfigEntry(key) => _ = ids.insert(RowId::Entry((**key).clone())),
            Event::Acl { .. } => {
                for (view, other) in [(views[0], views[1]), (views[1], views[0])] {
                    let changed = view.acl().all().filter(|row| {
                        let same = other.acl().get(row.kind(), &row.id);
                        same.is_none_or(|same| same.modify_index != row.modify_index)
                    });
                    ids.extend(changed.map(|row| RowId::acl(row.kind(), &row.id)));
                }
            }
            _ => {}
        }
    }
    if let Command::Copies(command) = entry.command
        && let CopyCommand::Store(part) = &**command
    {
        ids.extend(part.changes.iter().filter_map(|change| match change {
            RowChange::Conflict(id, Some(_)) => Some(id.clone()),
            _ => None,
        }));
    }
    ids
}
