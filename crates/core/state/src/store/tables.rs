//! All tables of the state, and the writer through which an entry changes them.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::age::AgeClock;
use crate::backup::BackupTables;
use crate::connect::ConnectTables;
use crate::copies::{CopyTables, RowId};
use crate::event::Event;
use crate::ids::{Index, NodeName};
use crate::kv::KeyChanges;
use crate::level::{LEVEL_LOCKS, LEVEL_SAFETY};
use crate::prepared_query::PreparedTables;
use crate::system::{AutopilotRow, FeatureGates, LeftServers, ModeRow, Servers, System};
use crate::write_results::WriteResults;
use crate::{acl, catalog, coordinate, history, kv, push, session};

/// Every table of the cluster. A clone shares all of it.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    pub(crate) kv: kv::KvTables,
    pub(crate) sessions: session::SessionTables,
    pub(crate) catalog: catalog::CatalogTables,
    pub(crate) connect: ConnectTables,
    pub(crate) system: System,
    pub(crate) members: Members,
    pub(crate) settings: OperatorSettings,
    pub(crate) coordinates: coordinate::CoordinateTables,
    pub(crate) write_results: WriteResults,
    pub(crate) backup: BackupTables,
    pub(crate) acl: acl::AclTables,
    pub(crate) history: history::HistoryTables,
    pub(crate) pushes: push::PushTables,
    /// It changes seldom, and each view clones these tables.
    pub(crate) prepared: Arc<PreparedTables>,
    pub(crate) copies: Arc<CopyTables>,
}

/// The servers of the cluster, and those that have left it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Members {
    pub servers: Servers,
    pub left_servers: LeftServers,
}

/// What operators set for the whole cluster; none in a new one.
#[derive(Clone, Debug, Default)]
pub(crate) struct OperatorSettings {
    pub autopilot: Option<AutopilotRow>,
    pub feature_gates: Option<FeatureGates>,
    pub mode: Option<ModeRow>,
    /// True once it has copied the tokens and policies of a primary datacenter.
    pub has_acl_copies: bool,
}

impl Tables {
    /// Entries from before this level are applied without its rules, as their servers did.
    pub(crate) fn has_safety_rules(&self) -> bool {
        self.system.level >= LEVEL_SAFETY
    }

    /// Below this level, only the undo of a prefix and a partial restore leave held keys alone.
    pub(crate) fn has_lock_rule(&self) -> bool {
        self.system.level >= LEVEL_LOCKS
    }

    /// The time ignores the small differences between the clocks of leaders. After a larger step
    /// back it follows, or a clock that was once ahead would freeze it.
    pub(super) fn set_time(&mut self, wall_ms: u64) {
        let behind_ms = self.system.stamp_ms.saturating_sub(wall_ms);
        if behind_ms == 0 {
            self.system.stamp_ms = wall_ms;
        } else if behind_ms > CLOCK_SKEW_MS_MAX && self.has_safety_rules() {
            self.system.stamp_ms = wall_ms;
            if self.system.age_clock.is_none() {
                self.sessions.lock_delays.move_back(behind_ms);
            }
        }
    }

    /// Loads the record of a snapshot. It comes before the history, which need not be sorted twice.
    pub(crate) fn load_age_clock(&mut self, clock: AgeClock) {
        self.system.age_clock = Some(clock);
        self.history.order_by_index();
    }

    /// The lowest index of any answer.
    pub(crate) fn index_min(&self) -> Index {
        self.system.index_min().max(self.backup.history.restored)
    }
}

/// The tables while an entry is applied, the entry's index, and the events of its changes.
pub(crate) struct Writer<'a> {
    pub tables: &'a mut Tables,
    pub index: Index,
    pub events: Vec<Event>,
    /// For the journal.
    pub keys: KeyChanges,
    /// The policies, roles and global tokens that have changed, for the copies.
    pub global_rows: Vec<RowId>,
    /// The nodes whose instances all have this entry's index already.
    pub touched_nodes: BTreeSet<NodeName>,
}

impl Writer<'_> {
    pub fn new(tables: &mut Tables, index: Index) -> Writer<'_> {
        Writer {
            tables,
            index,
            events: Vec::new(),
            keys: KeyChanges::new(),
            global_rows: Vec::new(),
            touched_nodes: BTreeSet::new(),
        }
    }

    /// Does all of `work`, or nothing of it if it fails.
    pub fn all_or_nothing<T, E>(
        &mut self,
        work: impl FnOnce(&mut Writer<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut tables = self.tables.clone();
        let mut trial = Writer::new(&mut tables, self.index);
        let done = work(&mut trial)?;
        self.events.append(&mut trial.events);
        self.keys.append(&mut trial.keys);
        self.global_rows.append(&mut trial.global_rows);
        *self.tables = tables;
        Ok(done)
    }
}

/// The longest time for which the cluster's time waits for a leader whose clock is behind.
const CLOCK_SKEW_MS_MAX: u64 = 5000;
