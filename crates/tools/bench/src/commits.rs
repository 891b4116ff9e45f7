//! Decides when a batch is durable: once a majority of the processes has synced the log to its end.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The batches that are not durable yet. Positions are bytes since the start of the log.
pub struct Commits<Batch>(Mutex<Progress<Batch>>);

struct Progress<Batch> {
    /// For each process.
    synced: Vec<u64>,
    /// Each batch with its end, in the order of the log.
    waiting: VecDeque<(u64, Batch)>,
}

impl<Batch> Commits<Batch> {
    pub fn new(processes: usize) -> Self {
        Self(Mutex::new(Progress {
            synced: vec![0; processes],
            waiting: VecDeque::new(),
        }))
    }

    /// Adds the next batch, before any process gets it.
    pub fn wait_for(&self, end: u64, batch: Batch) {
        self.lock().waiting.push_back((end, batch));
    }

    /// Notes how far a process has synced, and returns the batches that this makes durable.
    pub fn on_synced(&self, process: usize, position: u64) -> Vec<Batch> {
        let Progress { synced, waiting } = &mut *self.lock();
        synced[process] = position;
        let copies = |end: u64| synced.iter().filter(|position| **position >= end).count();
        let durable = waiting.partition_point(|(end, _)| copies(*end) > synced.len() / 2);
        waiting.drain(..durable).map(|(_, batch)| batch).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Progress<Batch>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_process_is_its_own_majority() {
        let commits = Commits::new(1);
        commits.wait_for(10, 'a');
        commits.wait_for(20, 'b');
        assert_eq!(commits.on_synced(0, 10), ['a']);
    }

    #[test]
    fn any_two_of_three_must_have_synced_the_whole_batch() {
        let commits = Commits::new(3);
        for (end, batch) in [(10, 'a'), (20, 'b'), (30, 'c')] {
            commits.wait_for(end, batch);
        }
        assert!(commits.on_synced(1, 30).is_empty());
        assert!(commits.on_synced(2, 9).is_empty());
        assert_eq!(commits.on_synced(0, 10), ['a']);
        assert_eq!(commits.on_synced(2, 30), ['b', 'c']);
        assert!(commits.on_synced(0, 30).is_empty());
    }
}
