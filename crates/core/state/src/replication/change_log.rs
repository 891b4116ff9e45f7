//! Records the rows that this datacenter has recently changed or deleted, so that other datacenters
//! need to fetch only those. KV keys are not recorded here, because the server's journal of recent
//! changes already lists them.

use crate::Index;
use crate::replication::RowId;
use crate::table::{Set, Table};

/// How many recently changed rows are remembered, so that other datacenters can fetch only those. A
/// datacenter that has missed more changes fetches all rows again.
const ROWS_MAX: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub(super) struct ChangeLog {
    pub rows: RecentRows,
    /// `rows` lists every row that has changed after the index `floor`. Older changes may be
    /// missing.
    pub floor: Index,
    /// The log index that other datacenters are told is this datacenter's latest write, for the
    /// kind of data that this log covers, such as ACL objects. A restore or recovery counts as a
    /// write. Ordinary KV writes do not raise this index, because the KV table has its own.
    pub last: Index,
}

impl ChangeLog {
    pub fn add(&mut self, id: RowId, index: Index) {
        self.last = self.last.max(index);
        if let Some(evicted_index) = self.rows.add(id, index) {
            self.floor = self.floor.max(evicted_index);
        }
    }
}

/// A set of row ids, each with the log index at which the row last changed. When the set grows
/// beyond `ROWS_MAX`, the oldest id is evicted.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentRows {
    by_id: Table<RowId, Index>,
    by_index: Set<(Index, RowId)>,
}

impl RecentRows {
    /// Records that the row `id` changed at the log index `index`. The set holds at most `ROWS_MAX`
    /// rows, so this may evict the row with the oldest change. In that case, returns the log index
    /// of that change.
    pub fn add(&mut self, id: RowId, index: Index) -> Option<Index> {
        self.remove(&id);
        self.by_id.insert(id.clone(), index);
        self.by_index.insert((index, id));
        if self.by_id.len() <= ROWS_MAX {
            return None;
        }
        let (oldest_index, oldest_id) = self.by_index.first()?.clone();
        self.remove(&oldest_id);
        Some(oldest_index)
    }

    pub fn has(&self, id: &RowId) -> bool {
        self.by_id.contains_key(id)
    }

    pub fn remove(&mut self, id: &RowId) {
        if let Some(index) = self.by_id.remove(id) {
            self.by_index.remove(&(index, id.clone()));
        }
    }

    /// Returns the ids in this list that were recorded after `index`, newest first.
    pub fn after(&self, index: Index) -> impl Iterator<Item = &(Index, RowId)> {
        self.by_index
            .descending()
            .take_while(move |(added_at, _)| *added_at > index)
    }
}
