//! Shares the memory for routes from tags among the services. A service's *demand* is the memory
//! that its routes need. The *allowance* is the most that any one service may take. It shrinks
//! while the services need too much together, so the most expensive ones lose routes first. A
//! *budget* spends half of the allowance on the versions of a service, which are its sets of tags.
//! Invariant: the allowance depends on what the services need, not on the order of changes.

use tribune_sorted::SortedMap;

use crate::model::Problem;

/// What all services need, and how much each may take.
#[derive(Clone)]
pub(super) struct Demands {
    allowance_bytes: usize,
    /// Demands are grouped by the next power of two, so that a change need not visit every service.
    classes: SortedMap<usize, DemandClass>,
}

/// The services with similar demands.
#[derive(Clone, Copy, Default)]
struct DemandClass {
    services: usize,
    total_bytes: usize,
}

/// Admits the versions of one service, one after the other. The tags of a service are first read
/// and then resolved, and each of these two stages has a budget of half the allowance.
pub(super) struct Budget {
    allowance_bytes: usize,
    left_bytes: usize,
    /// What the current version has taken so far.
    pending_bytes: usize,
    has_refused: bool,
}

impl Default for Demands {
    fn default() -> Demands {
        Demands {
            allowance_bytes: SERVICE_ROUTE_BYTES_MAX,
            classes: SortedMap::new(),
        }
    }
}

impl Demands {
    pub fn allowance_bytes(&self) -> usize {
        self.allowance_bytes
    }

    /// Replaces the demand of one service. A service that does not exist has a demand of zero.
    pub fn replace(&mut self, old_bytes: usize, new_bytes: usize) {
        if let Some(class) = self.class_of(old_bytes) {
            class.services -= 1;
            class.total_bytes -= old_bytes;
        }
        if let Some(class) = self.class_of(new_bytes) {
            class.services += 1;
            class.total_bytes += new_bytes;
        }
    }

    /// Doubles the allowance if there is room for that. Returns true if it has.
    pub fn raise(&mut self) -> bool {
        let has_room = self.allowance_bytes < SERVICE_ROUTE_BYTES_MAX
            && self.all_fit_with(self.allowance_bytes * 2);
        if has_room {
            self.allowance_bytes *= 2;
        }
        has_room
    }

    /// Halves the allowance if the services need too much. Returns true if it has.
    pub fn lower(&mut self) -> bool {
        let is_full = self.allowance_bytes > SERVICE_ROUTE_BYTES_MIN
            && !self.all_fit_with(self.allowance_bytes);
        if is_full {
            self.allowance_bytes /= 2;
        }
        is_full
    }

    /// Small services do not count, since they keep their routes in any case.
    fn class_of(&mut self, bytes: usize) -> Option<&mut DemandClass> {
        if bytes <= SERVICE_ROUTE_BYTES_MIN {
            return None;
        }
        Some(self.classes.entry(bytes.next_power_of_two()).or_default())
    }

    /// True if all services together stay within the limit when each may take this allowance.
    /// Demands are rounded up to a power of two, so a service that needs more than half of the
    /// allowance counts for all of it. That gives the result for a doubled allowance without
    /// reading the tags that were refused.
    fn all_fit_with(&self, allowance_bytes: usize) -> bool {
        let mut total_bytes = 0;
        for (class_bytes, class) in &self.classes {
            total_bytes += if *class_bytes < allowance_bytes {
                class.total_bytes
            } else {
                class.services * allowance_bytes
            };
        }
        total_bytes <= ALL_ROUTE_BYTES_MAX
    }
}

impl Budget {
    pub fn new(allowance_bytes: usize) -> Budget {
        let left_bytes = allowance_bytes / 2;
        Budget {
            allowance_bytes,
            left_bytes,
            pending_bytes: 0,
            has_refused: false,
        }
    }

    /// The most that the next version may take.
    pub fn left_bytes(&self) -> usize {
        self.left_bytes
    }

    /// # Errors
    /// If the current version no longer fits.
    pub fn charge(&mut self, bytes: usize) -> Result<(), Problem> {
        self.pending_bytes = self.pending_bytes.saturating_add(bytes);
        if self.pending_bytes > self.left_bytes {
            return Err(Problem::OverBudget);
        }
        Ok(())
    }

    /// Ends the current version, which keeps what it has taken if its outcome is a success. Reading
    /// a version costs time even if it is refused, so each refusal halves the memory that is left.
    pub fn finish_version<T>(&mut self, outcome: Result<T, Problem>) -> Option<T> {
        let taken_bytes = std::mem::take(&mut self.pending_bytes);
        if outcome.is_ok() {
            self.left_bytes -= taken_bytes;
        } else {
            self.left_bytes /= 2;
            self.has_refused = true;
        }
        outcome.ok()
    }

    /// The allowance that all versions need. After a refusal, it is only known to be larger than
    /// the current one, so one byte more stands for it.
    pub fn demand_bytes(&self) -> usize {
        if self.has_refused {
            return self.allowance_bytes + 1;
        }
        // A budget is half of an allowance, so the demand is twice what the versions have used.
        let used_bytes = self.allowance_bytes / 2 - self.left_bytes;
        2 * used_bytes
    }
}

/// The allowance while memory is plentiful. It also bounds the time that one change can take.
const SERVICE_ROUTE_BYTES_MAX: usize = 128 << 20;
/// Enough for a few ordinary routes, however many services there are.
const SERVICE_ROUTE_BYTES_MIN: usize = 64 << 10;
/// The memory that is shared by all services that need more than the smallest allowance.
const ALL_ROUTE_BYTES_MAX: usize = 256 << 20;
