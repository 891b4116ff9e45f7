//! The logs as the disks received them, and the model that applies the committed entries.
//!
//! An entry is committed when the first server publishes a state that contains it. From then on
//! every server must have the same entry at that index.

use std::collections::BTreeMap;
use std::sync::Arc;

use tribune_state::Source;
use tribune_state::codec::decode_entry;
use tribune_storage::{Batch, LogEntry};

use crate::server::invariants::lock::{LockContext, RunningTime};
use crate::server::invariants::{RuleResult, Violation, atomic, hold, standby};
use crate::server::model::{Change, Model};
use crate::server::writes::Writes;

/// The kind of a log entry that contains a command.
const KIND_COMMAND: u8 = 1;

/// The logs and the model.
#[derive(Debug)]
pub struct Oracle {
    /// Every entry that a disk received, by index and term.
    entries: BTreeMap<(u64, u64), GivenEntry>,
    /// The term of each entry in the log of each server.
    logs: Vec<BTreeMap<u64, u64>>,
    committed: BTreeMap<u64, Arc<CommittedEntry>>,
    pub writes: Writes,
    model: Model,
}

#[derive(Debug)]
struct GivenEntry {
    entry: LogEntry,
    /// The running time of each server when the first disk received it.
    given: Arc<[RunningTime]>,
}

/// A committed entry.
#[derive(Debug)]
pub struct CommittedEntry {
    pub term: u64,
    /// The running time of each server when the first disk received it.
    pub given: Arc<[RunningTime]>,
    /// The situation when its write was sent; none for writes of the servers themselves.
    pub context: Option<LockContext>,
    pub changes: Vec<Change>,
}

impl Oracle {
    /// Nothing is written yet.
    pub fn new(servers: usize) -> Oracle {
        Oracle {
            entries: BTreeMap::new(),
            logs: vec![BTreeMap::new(); servers],
            committed: BTreeMap::new(),
            writes: Writes::default(),
            model: Model::default(),
        }
    }

    /// The model after the last committed entry.
    pub fn model(&self) -> &Model {
        &self.model
    }

    /// The disk of a server receives a batch.
    ///
    /// # Errors
    /// If another disk received a different entry with the same index and term.
    pub fn give(&mut self, server: usize, batch: &Batch, given: &Arc<[RunningTime]>) -> RuleResult {
        if let Some(index) = batch.reset {
            self.logs[server].split_off(&(index + 1));
        }
        for entry in &batch.entries {
            self.logs[server].split_off(&entry.index);
            self.logs[server].insert(entry.index, entry.term);
            let new = || GivenEntry {
                entry: entry.clone(),
                given: given.clone(),
            };
            let first = self
                .entries
                .entry((entry.index, entry.term))
                .or_insert_with(new);
            hold(
                "a term has one entry at an index",
                first.entry == *entry,
                || {
                    format!(
                        "entry {} of term {} has two contents",
                        entry.index, entry.term
                    )
                },
            )?;
        }
        Ok(())
    }

    /// A server publishes a state that contains the entry `at`. Returns the entry, and whether this
    /// server is the first.
    ///
    /// # Errors
    /// If another server has published another entry at this index, or if no client sent its write.
    pub fn publish(
        &mut self,
        server: usize,
        at: u64,
    ) -> Result<(Arc<CommittedEntry>, bool), Violation> {
        let Some(&term) = self.logs[server].get(&at) else {
            let what = format!("entry {at} was published and given to no disk");
            return Err(Violation {
                rule: "publish after the disk",
                what,
            });
        };
        if let Some(committed) = self.committed.get(&at) {
            hold(
                "a committed entry never changes",
                committed.term == term,
                || {
                    format!(
                        "entry {at} is of term {term} and was of term {}",
                        committed.term
                    )
                },
            )?;
            return Ok((committed.clone(), false));
        }
        let committed = Arc::new(self.commit(at, term)?);
        self.committed.insert(at, committed.clone());
        Ok((committed, true))
    }

    /// A server continues with a snapshot of another one, which ends with the entry `at`.
    ///
    /// # Errors
    /// If no server has published this entry.
    pub fn install(&mut self, server: usize, at: u64) -> RuleResult {
        hold(
            "a snapshot has committed entries",
            self.committed.contains_key(&at),
            || format!("server {server} has a snapshot of {at}, which is not committed"),
        )?;
        let terms = self
            .committed
            .range(..=at)
            .map(|(at, entry)| (*at, entry.term));
        self.logs[server].extend(terms);
        Ok(())
    }

    /// The data of a server is deleted.
    pub fn lose(&mut self, server: usize) {
        self.logs[server].clear();
    }

    fn commit(&mut self, at: u64, term: u64) -> Result<CommittedEntry, Violation> {
        let GivenEntry { entry, given } = &self.entries[&(at, term)];
        self.model.at = at;
        let mut changes = Vec::new();
        let mut context = None;
        if entry.kind == KIND_COMMAND && !entry.data.is_empty() {
            let (stamp, command) = decode_entry(&entry.data).map_err(|error| {
                let what = format!("entry {at}: {error}");
                Violation {
                    rule: "every entry is a write",
                    what,
                }
            })?;
            let is_copy = stamp
                .origin
                .is_some_and(|origin| !self.writes.is_first_copy(&origin));
            if is_copy {
                return Ok(CommittedEntry {
                    term,
                    given: given.clone(),
                    context,
                    changes,
                });
            }
            if self.model.is_in_standby {
                standby::committed(at, &command)?;
            }
            let expected = self.model.apply(at, &command, &mut changes);
            if stamp.source != Source::Server {
                context = Some(self.writes.apply(at, &command, expected)?);
            }
        }
        Ok(CommittedEntry {
            term,
            given: given.clone(),
            context,
            changes,
        })
    }

    /// A restart of a server recovered these entries, and its log ends at `last`.
    ///
    /// # Errors
    /// If a recovered entry differs from the one that the disk received.
    pub fn recover(&mut self, server: usize, last: u64, entries: &[LogEntry]) -> RuleResult {
        for entry in entries {
            let given = self
                .entries
                .get(&(entry.index, entry.term))
                .map(|given| &given.entry);
            atomic::found(entry, given)?;
            self.logs[server].insert(entry.index, entry.term);
        }
        self.logs[server].split_off(&(last + 1));
        Ok(())
    }
}
