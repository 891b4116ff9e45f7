//! A disk in memory that crashes, for tests and the simulator. It outlives the processes on it.
//!
//! It is deliberately worse than real disks. Bytes are durable only after `sync`, names only after
//! `sync_dir`. A power loss may keep or lose everything else. A test plans a [`Fault`] for one
//! call; the simulator sets the rates of [`DiskFaults`], and counts those that affect a call.

mod content;
mod file;
mod state;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

pub use self::state::{DiskFaults, DiskState, DiskStats, Fault};
use crate::disk::{Disk, DiskError};

/// A handle of the disk. Clones share the directory.
#[derive(Clone, Debug)]
pub struct CrashDisk(Arc<Mutex<DiskState>>);

impl CrashDisk {
    /// Creates an empty disk. `rng` makes all random decisions about its faults.
    pub fn new(rng: TestRng) -> CrashDisk {
        CrashDisk(Arc::new(Mutex::new(DiskState::new(rng))))
    }

    pub fn state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_fault(&self, fault: Option<Fault>) {
        self.state().faults.planned = fault;
    }

    pub fn set_capacity(&self, capacity_bytes: Option<u64>) {
        self.state().faults.capacity_bytes = capacity_bytes;
    }

    /// Passing false simulates that another process has removed the files while they were open.
    pub fn set_in_place(&self, is_in_place: bool) {
        self.state().faults.is_removed = !is_in_place;
    }

    pub fn used_bytes(&self) -> u64 {
        self.state().used_bytes()
    }

    /// Returns a copy of the disk as it would be after the process was killed: all writes are
    /// visible, but the unsynced ones are still not durable.
    pub fn after_kill(&self) -> CrashDisk {
        let mut state = self.state().clone();
        state.faults = DiskFaults::default();
        CrashDisk(Arc::new(Mutex::new(state)))
    }

    /// Returns a copy of the disk as it would be after a power loss. Unsynced writes are randomly
    /// lost, kept or torn, independently for each file, and even half a sector may be lost.
    pub fn after_power_loss(&self, rng: &mut TestRng) -> CrashDisk {
        let disk = self.after_kill();
        let seed = rng.below(u64::MAX);
        disk.state().uneven_power_loss(TestRng::new(seed));
        disk
    }
}

impl Default for CrashDisk {
    fn default() -> CrashDisk {
        let seed = 0;
        CrashDisk::new(TestRng::new(seed))
    }
}

impl Disk for CrashDisk {
    fn is_in_place(&self, _name: &str) -> bool {
        !self.state().faults.is_removed
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.state().list()
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.state().len(name)
    }

    fn read(&self, name: &str, offset: u64, len: usize) -> Result<Vec<u8>, DiskError> {
        self.state().read(name, offset, len)
    }

    fn create(&mut self, name: &str, len_reserved: u64) -> Result<(), DiskError> {
        self.state().create(name, len_reserved)
    }

    fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.state().write(name, offset, bytes)
    }

    fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.state().sync(name)
    }

    fn sync_dir(&mut self) -> Result<(), DiskError> {
        self.state().sync_dir()
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<(), DiskError> {
        self.state().rename(from, to)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.state().remove(name)
    }

    fn truncate(&mut self, name: &str, len: u64) -> Result<(), DiskError> {
        self.state().truncate(name, len)
    }
}

/// A seeded random generator.
#[derive(Clone, Debug)]
pub struct TestRng(pub ChaCha8Rng);

impl TestRng {
    pub fn new(seed: u64) -> TestRng {
        TestRng(ChaCha8Rng::seed_from_u64(seed))
    }

    /// Returns a random number below `end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.0.next_u64() % end.max(1)
    }

    /// Returns a random index below `end`.
    fn index_below(&mut self, end: usize) -> usize {
        usize::try_from(self.below(end as u64)).unwrap_or(0)
    }

    /// Returns true with a probability of `per_mille` in 1000.
    fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }
}
