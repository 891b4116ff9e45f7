//! The rows that an owner has changed or deleted lately, so that a copy gets only those. Keys have
//! the feed's journal instead.

use crate::Index;
use crate::copies::RowId;
use crate::table::{Set, Table};

/// A copy that has missed more changes gets all rows again.
const ROWS_MAX: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub(super) struct ChangeLog {
    pub rows: RecentRows,
    /// It has all changes after this index.
    pub floor: Index,
    /// The last change that this datacenter has made as the owner.
    pub last: Index,
}

impl ChangeLog {
    pub fn add(&mut self, id: RowId, index: Index) {
        self.last = self.last.max(index);
        self.floor = self.floor.max(self.rows.add(id, index).unwrap_or_default());
    }
}

/// The last rows that were added, each with an index.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentRows {
    by_id: Table<RowId, Index>,
    by_index: Set<(Index, RowId)>,
}

impl RecentRows {
    /// Returns the index of the row that makes room for this one.
    pub fn add(&mut self, id: RowId, index: Index) -> Option<Index> {
        self.remove(&id);
        self.by_id.insert(id.clone(), index);
        self.by_index.insert((index, id));
        let (oldest, id) = self
            .by_index
            .first()
            .filter(|_| self.by_id.len() > ROWS_MAX)?
            .clone();
        self.remove(&id);
        Some(oldest)
    }

    pub fn has(&self, id: &RowId) -> bool {
        self.by_id.contains_key(id)
    }

    pub fn remove(&mut self, id: &RowId) {
        if let Some(index) = self.by_id.remove(id) {
            self.by_index.remove(&(index, id.clone()));
        }
    }

    /// The newest first.
    pub fn after(&self, index: Index) -> impl Iterator<Item = &(Index, RowId)> {
        self.by_index
            .descending()
            .take_while(move |(changed, _)| *changed > index)
    }
}
