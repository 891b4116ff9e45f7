//! The simulated directory, the faults that are enabled, and how often each fault has occurred.
//!
//! As on a real file system, a name refers to a file by its id, and the directory exists twice: as
//! processes see it, and as it was at the last directory sync. The changes between the two wait in
//! a list. A sync makes all of them durable, and a power loss drops some of them at random.

use std::collections::BTreeSet;

use tribune_ordering::CollectOrdered;
use tribune_sorted::SortedMap;

use super::TestRng;
use super::file::{File, POWER_LOSSES, PowerLoss};
use crate::DiskError;

/// The chance, for each file, that `uneven_power_loss` simulates a disk whose sector writes are not
/// atomic, so that only half of a sector may survive the power loss.
const SPLIT_SECTORS_PER_MILLE: u64 = 250;
/// A probability of one half, in thousandths.
const HALF_PER_MILLE: u64 = 500;

/// The state of the disk.
#[derive(Clone, Debug)]
pub struct DiskState {
    /// The content of each file, by file id.
    files: SortedMap<u64, File>,
    last_file_id: u64,
    /// The file id for each name, as running processes see the directory.
    names: SortedMap<String, u64>,
    /// The file id for each name, as of the last directory sync.
    durable_names: SortedMap<String, u64>,
    /// The changes that lead from `durable_names` to `names`, oldest first.
    unsynced_names: Vec<NameChange>,
    rng: TestRng,
    /// The enabled faults, which the simulator or a test sets.
    pub faults: DiskFaults,
    /// How often each fault has had an effect in total.
    pub stats: DiskStats,
    /// How often each fault has had an effect while a server was writing a snapshot or an agent was
    /// saving its registrations. The simulator reports this to show that a run has also tested
    /// faults at those moments.
    pub stats_during: DiskStats,
    /// The simulator sets this while a server writes a snapshot or an agent saves its
    /// registrations. Faults then count in `stats_during` as well as in `stats`.
    pub is_writing_file: bool,
}

/// A change to the directory that is not durable yet.
#[derive(Clone, Debug)]
enum NameChange {
    Link { name: String, file: u64 },
    Unlink { name: String },
    Move { from: String, to: String, file: u64 },
}

/// The enabled faults.
#[derive(Clone, Debug, Default)]
pub struct DiskFaults {
    /// The rate of failing reads.
    pub read_errors_per_million: u32,
    /// The rate of failing writes.
    pub write_errors_per_million: u32,
    /// The rate of failing syncs.
    pub sync_failures_per_million: u32,
    /// The maximum length of all files together.
    pub capacity_bytes: Option<u64>,
    /// The simulated process dies after this many more disk operations.
    pub die_after_calls: Option<u32>,
    /// True after the process has died. Every call then fails.
    pub dead: bool,
    /// True if another process has removed the files while they were open.
    pub is_removed: bool,
    /// A fault that occurs at a chosen call, rather than at random.
    pub planned: Option<Fault>,
}

/// A disk fault that a test schedules in advance.
///
/// The field `calls` counts writes and syncs, and says when the fault begins. With `calls: 3`:
///
/// - `SyncFailure` and `FullDisk` take effect from the third call on.
/// - `PowerLoss` lets three calls succeed, and takes effect from the fourth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The power fails after `calls` more writes or syncs. Every later write or sync fails.
    PowerLoss { calls: u32 },
    /// The next sync fails and loses its writes.
    SyncFailure { calls: u32 },
    /// The next `times` writes fail because the disk is full, but may write some of their bytes.
    FullDisk { calls: u32, times: u32, seed: u64 },
    /// Every write or sync fails until this fault is cleared.
    ReadOnly,
    /// Simulates a disk that reports a successful `fsync` of a file without making anything
    /// durable.
    IgnoredSyncs,
}

/// How often each fault had an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStats {
    pub read_errors: u64,
    pub write_errors: u64,
    pub sync_failures: u64,
    pub full: u64,
    pub writes_lost: u64,
    pub writes_kept: u64,
    pub writes_torn: u64,
    pub writes_reordered: u64,
    pub names_lost: u64,
}

impl DiskStats {
    /// Returns each count with the label that it has in the simulator's report.
    pub fn named(&self) -> [(&'static str, u64); 9] {
        [
            ("disk: read failed", self.read_errors),
            ("disk: write failed", self.write_errors),
            ("disk: sync failed", self.sync_failures),
            ("disk: full", self.full),
            ("power loss: write lost", self.writes_lost),
            ("power loss: write kept", self.writes_kept),
            ("power loss: write torn", self.writes_torn),
            ("power loss: writes reordered", self.writes_reordered),
            ("power loss: name lost", self.names_lost),
        ]
    }

    fn add(&mut self, other: &DiskStats) {
        self.read_errors += other.read_errors;
        self.write_errors += other.write_errors;
        self.sync_failures += other.sync_failures;
        self.full += other.full;
        self.writes_lost += other.writes_lost;
        self.writes_kept += other.writes_kept;
        self.writes_torn += other.writes_torn;
        self.writes_reordered += other.writes_reordered;
        self.names_lost += other.names_lost;
    }
}

/// The kinds of disk operations. Each kind has its own rate of simulated failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Read,
    Write,
    Sync,
}

impl DiskState {
    /// Deletes all files.
    pub fn wipe(&mut self) {
        self.files.clear();
        self.names.clear();
        self.durable_names.clear();
        self.unsynced_names.clear();
    }

    /// An empty disk.
    pub fn new(rng: TestRng) -> DiskState {
        DiskState {
            files: SortedMap::new(),
            last_file_id: 0,
            names: SortedMap::new(),
            durable_names: SortedMap::new(),
            unsynced_names: Vec::new(),
            rng,
            faults: DiskFaults::default(),
            stats: DiskStats::default(),
            stats_during: DiskStats::default(),
            is_writing_file: false,
        }
    }

    /// The sum of all file lengths.
    pub fn used_bytes(&self) -> u64 {
        let files = self.names.values().filter_map(|id| self.files.get(id));
        files.map(|file| file.live.len() as u64).sum()
    }

    /// Simulates a power loss and a restart of the machine.
    pub fn power_loss(&mut self) {
        let kind = POWER_LOSSES[self.rng.index_below(POWER_LOSSES.len())];
        let mut outcome = DiskStats {
            names_lost: self.lose_names(kind),
            ..DiskStats::default()
        };
        for file in self.files.values_mut() {
            let counts = file.power_loss(kind, &mut self.rng);
            outcome.writes_lost += counts.lost;
            outcome.writes_kept += counts.kept;
            outcome.writes_torn += counts.torn;
            outcome.writes_reordered += counts.reordered;
        }
        self.update_stats(|stats| stats.add(&outcome));
        self.names = self.durable_names.clone();
        self.remove_unnamed_files();
        self.revive();
    }

    /// Simulates a harsher power loss, in which each file suffers its own kind of loss, and even
    /// half of a sector may be lost.
    pub(super) fn uneven_power_loss(&mut self, mut rng: TestRng) {
        for file in self.files.values_mut() {
            if rng.chance(SPLIT_SECTORS_PER_MILLE) {
                file.split_sectors();
            }
            let kind = POWER_LOSSES[rng.index_below(POWER_LOSSES.len())];
            file.power_loss(kind, &mut rng);
        }
        // The loop above has applied the power loss to the contents of the files. Call `power_loss`
        // for the remaining steps: it may drop unsynced creations, renames and deletions of files,
        // and it restarts the simulated machine.
        self.rng = rng;
        self.power_loss();
    }

    /// Simulates a restart of the process. After a simulated crash every disk operation fails, and
    /// this makes them work again.
    pub fn revive(&mut self) {
        self.faults.dead = false;
        self.faults.die_after_calls = None;
    }

    /// Applies a power loss to the unsynced directory changes, and returns how many were lost. Some
    /// file systems keep such changes in order and others do not, so both cases are simulated.
    fn lose_names(&mut self, kind: PowerLoss) -> u64 {
        let mut lost = 0;
        let changes = std::mem::take(&mut self.unsynced_names);
        let kept_prefix_len = self.rng.index_below(changes.len() + 1);
        for (index, change) in changes.into_iter().enumerate() {
            let keep = match kind {
                PowerLoss::Lost => false,
                PowerLoss::Kept => true,
                PowerLoss::Prefix => index < kept_prefix_len,
                PowerLoss::Reordered | PowerLoss::Torn => self.rng.chance(HALF_PER_MILLE),
            };
            if keep {
                change.apply(&mut self.durable_names);
            } else {
                lost += 1;
            }
        }
        lost
    }

    fn update_stats(&mut self, update: impl Fn(&mut DiskStats)) {
        update(&mut self.stats);
        if self.is_writing_file {
            update(&mut self.stats_during);
        }
    }

    fn remove_unnamed_files(&mut self) {
        let named_ids: BTreeSet<u64> = self
            .names
            .values()
            .chain(self.durable_names.values())
            .copied()
            .collect_set();
        self.files.retain(|id, _| named_ids.contains(id));
    }

    /// Begins a disk operation, and returns an error if a fault hits it. `what` names the operation
    /// and `name` its file, for the error message.
    fn begin_call(&mut self, call: Call, what: &'static str, name: &str) -> Result<(), DiskError> {
        if call != Call::Read {
            self.advance_planned_fault(what, name)?;
        }
        self.count_down_to_death();
        if self.faults.dead {
            return Err(failed(what, name, "the process is gone"));
        }
        self.fail_at_random(call, what, name)
    }

    /// Counts one write or sync towards the fault that a test has scheduled (`faults.planned`).
    ///
    /// Fails if that fault is a read-only disk, or a power loss that is due. `write` and `sync`
    /// simulate the other kinds of fault themselves.
    fn advance_planned_fault(&mut self, what: &'static str, name: &str) -> Result<(), DiskError> {
        match &mut self.faults.planned {
            None | Some(Fault::IgnoredSyncs) => {}
            Some(Fault::ReadOnly) => return Err(DiskError::ReadOnly),
            Some(Fault::PowerLoss { calls: 0 }) => {
                return Err(failed(what, name, "power loss"));
            }
            Some(
                Fault::PowerLoss { calls }
                | Fault::SyncFailure { calls }
                | Fault::FullDisk { calls, .. },
            ) => *calls = calls.saturating_sub(1),
        }
        Ok(())
    }

    /// Counts one disk operation towards `die_after_calls`, or marks the simulated process as dead
    /// if it has none left.
    fn count_down_to_death(&mut self) {
        match &mut self.faults.die_after_calls {
            None => {}
            Some(0) => self.faults.dead = true,
            Some(calls_left) => *calls_left -= 1,
        }
    }

    /// Fails at the rate that is set for this kind of call.
    fn fail_at_random(
        &mut self,
        call: Call,
        what: &'static str,
        name: &str,
    ) -> Result<(), DiskError> {
        let per_million = match call {
            Call::Read => self.faults.read_errors_per_million,
            Call::Write => self.faults.write_errors_per_million,
            Call::Sync => self.faults.sync_failures_per_million,
        };
        if per_million == 0 || self.rng.below(1_000_000) >= u64::from(per_million) {
            return Ok(());
        }
        match call {
            Call::Read => self.update_stats(|stats| stats.read_errors += 1),
            Call::Write => self.update_stats(|stats| stats.write_errors += 1),
            Call::Sync => {
                self.update_stats(|stats| stats.sync_failures += 1);
                return Err(DiskError::SyncFailed {
                    name: name.to_owned(),
                    text: "input/output error".to_owned(),
                });
            }
        }
        Err(failed(what, name, "input/output error"))
    }

    /// Returns `DiskError::Full` if the files cannot grow by `more_bytes`.
    fn check_capacity(&mut self, more_bytes: u64) -> Result<(), DiskError> {
        match self.faults.capacity_bytes {
            Some(capacity) if more_bytes > 0 && self.used_bytes() + more_bytes > capacity => {
                self.update_stats(|stats| stats.full += 1);
                Err(DiskError::Full)
            }
            _ => Ok(()),
        }
    }

    fn file(&self, name: &str) -> Result<&File, DiskError> {
        let file = self.names.get(name).and_then(|id| self.files.get(id));
        file.ok_or_else(|| DiskError::NotFound {
            name: name.to_owned(),
        })
    }

    fn file_mut(&mut self, name: &str) -> Result<&mut File, DiskError> {
        let file = self.names.get(name).and_then(|id| self.files.get_mut(id));
        file.ok_or_else(|| DiskError::NotFound {
            name: name.to_owned(),
        })
    }

    pub(super) fn list(&mut self) -> Result<Vec<String>, DiskError> {
        self.begin_call(Call::Read, "listing", "")?;
        Ok(self.names.keys().cloned().collect())
    }

    pub(super) fn len(&mut self, name: &str) -> Result<u64, DiskError> {
        self.begin_call(Call::Read, "stat", name)?;
        Ok(self.file(name)?.live.len() as u64)
    }

    pub(super) fn read(
        &mut self,
        name: &str,
        offset: u64,
        len: usize,
    ) -> Result<Vec<u8>, DiskError> {
        self.begin_call(Call::Read, "read", name)?;
        Ok(self.file(name)?.read(to_usize(offset), len))
    }

    pub(super) fn create(&mut self, name: &str, len: u64) -> Result<(), DiskError> {
        self.begin_call(Call::Write, "create", name)?;
        if self.names.contains_key(name) {
            return Err(DiskError::Exists {
                name: name.to_owned(),
            });
        }
        self.check_capacity(len)?;
        self.last_file_id += 1;
        let file = self.last_file_id;
        self.files.insert(file, File::new(to_usize(len)));
        self.names.insert(name.to_owned(), file);
        self.unsynced_names.push(NameChange::Link {
            name: name.to_owned(),
            file,
        });
        Ok(())
    }

    pub(super) fn write(&mut self, name: &str, at: u64, bytes: &[u8]) -> Result<(), DiskError> {
        if let Err(error) = self.begin_call(Call::Write, "write", name) {
            self.maybe_write_part(name, at, bytes);
            return Err(error);
        }
        let end = at.saturating_add(bytes.len() as u64);
        let growth = end.saturating_sub(self.file(name)?.live.len() as u64);
        self.check_capacity(growth)?;
        if let Some(Fault::FullDisk {
            calls: 0,
            times,
            seed,
        }) = &mut self.faults.planned
            && *times > 0
        {
            *times -= 1;
            let written_len = TestRng::new(*seed).index_below(bytes.len() + 1);
            self.file_mut(name)?
                .write(to_usize(at), &bytes[..written_len]);
            return Err(DiskError::Full);
        }
        self.file_mut(name)?.write(to_usize(at), bytes);
        Ok(())
    }

    /// Simulates that a failed write may have written some of its bytes. The file never grows.
    fn maybe_write_part(&mut self, name: &str, at: u64, bytes: &[u8]) {
        let written_len = self.rng.index_below(bytes.len() + 1);
        // A failed write may still put some of its bytes into the file, at random. Do not simulate
        // that while a test has scheduled a fault, which must have an exact effect. For example, a
        // read-only disk must write nothing.
        let leaves_part = self.faults.planned.is_none() && self.rng.chance(HALF_PER_MILLE);
        if leaves_part
            && let Ok(file) = self.file_mut(name)
            && to_usize(at) + written_len <= file.live.len()
        {
            file.write(to_usize(at), bytes.get(..written_len).unwrap_or_default());
        }
    }

    pub(super) fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        if let Err(error) = self.begin_call(Call::Sync, "sync", name) {
            if matches!(error, DiskError::SyncFailed { .. })
                && let Some(file) = self.names.get(name).and_then(|id| self.files.get_mut(id))
            {
                file.sync_failed(&mut self.rng);
            }
            return Err(error);
        }
        match self.faults.planned {
            Some(Fault::IgnoredSyncs) => {}
            // The count stays at zero, so later syncs fail too while the fault remains planned.
            Some(Fault::SyncFailure { calls: 0 }) => {
                self.file_mut(name)?.lose_changes();
                return Err(DiskError::SyncFailed {
                    name: name.to_owned(),
                    text: "the sectors are lost".to_owned(),
                });
            }
            _ => self.file_mut(name)?.sync(),
        }
        Ok(())
    }

    pub(super) fn sync_dir(&mut self) -> Result<(), DiskError> {
        self.begin_call(Call::Sync, "sync", ".")?;
        for change in std::mem::take(&mut self.unsynced_names) {
            change.apply(&mut self.durable_names);
        }
        self.remove_unnamed_files();
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.begin_call(Call::Write, "rename", from)?;
        let file = self.names.remove(from);
        let file = file.ok_or_else(|| DiskError::NotFound {
            name: from.to_owned(),
        })?;
        self.names.insert(to.to_owned(), file);
        let from = from.to_owned();
        let to = to.to_owned();
        self.unsynced_names
            .push(NameChange::Move { from, to, file });
        Ok(())
    }

    pub(super) fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.begin_call(Call::Write, "remove", name)?;
        let removed = self.names.remove(name);
        removed.ok_or_else(|| DiskError::NotFound {
            name: name.to_owned(),
        })?;
        self.unsynced_names.push(NameChange::Unlink {
            name: name.to_owned(),
        });
        Ok(())
    }

    pub(super) fn truncate(&mut self, name: &str, len: u64) -> Result<(), DiskError> {
        self.begin_call(Call::Write, "truncate", name)?;
        let growth = len.saturating_sub(self.file(name)?.live.len() as u64);
        self.check_capacity(growth)?;
        self.file_mut(name)?.resize(to_usize(len));
        Ok(())
    }
}

impl NameChange {
    fn apply(self, names: &mut SortedMap<String, u64>) {
        match self {
            NameChange::Link { name, file } => {
                names.insert(name, file);
            }
            NameChange::Unlink { name } => {
                names.remove(&name);
            }
            NameChange::Move { from, to, file } => {
                if names.get(&from) == Some(&file) {
                    names.remove(&from);
                }
                names.insert(to, file);
            }
        }
    }
}

fn failed(call: &'static str, name: &str, text: &str) -> DiskError {
    DiskError::Io {
        call,
        name: name.to_owned(),
        text: text.to_owned(),
    }
}

/// Converts a file offset to `usize`. Simulated files live in memory, so their offsets always fit.
fn to_usize(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}
