//! Stores the results of writes that carry an `Origin`, so that a write which arrives twice is
//! applied only once. An `Origin` names the process that sent a write, and the write's sequence
//! number within that process.
//!
//! A result is kept until the process that sent the write reports that it has answered its client.
//! After that, or if the result was dropped to save memory, a duplicate is still recognised and is
//! not applied. All of this depends only on the log entries and never on time, because the clocks
//! of two leaders differ.

use std::sync::Arc;

use serde::Serialize;
use tribune_ordering::Order;
use tribune_positional::DeserializePositional;

use crate::codec::encoded_bytes;
use crate::ids::LogIndex;
use crate::outcome::{Outcome, Refusal};
use crate::stamp::Origin;
use crate::table::{HotSet, HotTable};

/// The memory limit for all stored results together. Above it, the oldest results are dropped.
pub const RESULTS_BYTES_MAX: usize = 16 << 20;

/// The maximum number of agent processes whose writes are tracked to recognise duplicates. Above
/// the limit, the processes that have been idle longest are forgotten.
pub const PROCESSES_MAX: usize = 16_384;

/// How many idle agent processes are forgotten when there are more than `PROCESSES_MAX`. They are
/// forgotten in bulk because finding them is slow.
const PROCESSES_DROPPED: usize = PROCESSES_MAX / 16;

/// The maximum number of ranges in `Process::dropped`, the sequence numbers of the writes whose
/// results were dropped. Above the limit, the first range is removed, and every write up to its end
/// is treated as already applied.
const RANGES_MAX: usize = 64;

/// The estimated memory overhead of a result, and of each row in it, on top of the encoded size.
const ROW_BYTES: usize = 256;

/// The id of the process that sent a write, and the write's sequence number within that process.
type WriteId = (u64, u64);

/// The results of recent writes, kept to answer retries.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteResults {
    pub processes: HotTable<u64, Process>,
    pub results: HotTable<WriteId, WriteResult>,
    /// The keys of `results`, ordered by the log position of their writes.
    by_age: HotSet<(LogIndex, WriteId)>,
    /// The estimated memory that `results` occupies.
    bytes: usize,
}

/// Tracks which writes from one process (one run of a server or client agent) count as already
/// applied, so that a retried write is not applied twice.
#[derive(Clone, Debug, Default, PartialEq, Serialize, DeserializePositional)]
pub(crate) struct Process {
    /// The sequence number up to which, inclusive, the writes of this agent process are treated as
    /// duplicates. It rises in two cases:
    ///
    /// - The agent promises not to send its writes up to some number again.
    /// - The list `dropped`, which holds ranges of applied writes, grows too long. Its first range
    ///   is then removed, and this number rises to the end of that range. A much delayed write may
    ///   then be refused although it was never applied, which is safer than applying a write twice.
    answered: u64,
    /// The log position of the last write that this agent process has sent. When the servers track
    /// too many processes, they use it to forget those that have been idle longest.
    last_write: LogIndex,
    /// Inclusive ranges of the sequence numbers of writes that were applied, but whose results were
    /// dropped to save memory. They keep a retry from being applied again.
    dropped: Vec<(u64, u64)>,
}

/// The result of one write.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
pub(crate) struct WriteResult {
    /// The log position of the write.
    at: LogIndex,
    outcome: Arc<Outcome>,
}

impl WriteResults {
    /// Checks whether the write that `origin` identifies is a duplicate, which an agent sends if it
    /// got no reply to its first attempt. Returns `None` for a new write, which the caller should
    /// apply.
    ///
    /// For a duplicate, returns the stored result of the first attempt, or `ResultUnknown` if that
    /// result has been dropped.
    pub fn get(&self, origin: &Origin) -> Option<Outcome> {
        let Origin {
            process, sequence, ..
        } = *origin;
        if let Some(result) = self.results.get(&(process, sequence)) {
            return Some(Outcome::clone(&result.outcome));
        }
        let was_seen = self.processes.get(&process)?.contains(sequence);
        was_seen.then_some(Outcome::Refused(Refusal::ResultUnknown))
    }

    /// Notes that an agent process has sent a write. Call this before applying the write.
    ///
    /// In `origin.answered`, the agent reports the sequence number up to which it will not retry
    /// its writes. The stored results of those writes are freed.
    pub fn begin(&mut self, at: LogIndex, origin: &Origin) {
        let Origin {
            process: id,
            answered: promised,
            ..
        } = *origin;
        let process = self.processes.entry(id).or_default();
        process.last_write = at;
        process.answered = process.answered.max(promised);
        // The agent has promised not to retry its writes up to the sequence number `promised`, so
        // free the records of those writes. `process.answered` would be the wrong limit, because
        // the servers also raise it when they shorten `process.dropped` to save memory. It may thus
        // cover writes that the agent will still retry.
        process.dropped.retain(|(_, last)| *last > promised);
        self.remove_through(id, promised);
        if self.processes.len() > PROCESSES_MAX {
            self.forget_idle_processes();
        }
    }

    /// Forgets the agent processes that have gone longest without sending a write. This frees the
    /// sequence numbers and write results that were kept to recognise and answer their retries.
    fn forget_idle_processes(&mut self) {
        let mut by_age: Vec<(LogIndex, u64)> = self
            .processes
            .iter()
            .map(|(id, process)| (process.last_write, *id))
            .collect();
        by_age.order();
        for (_, oldest) in by_age.into_iter().take(PROCESSES_DROPPED) {
            self.processes.remove(&oldest);
            self.remove_through(oldest, u64::MAX);
        }
    }

    /// Stores the outcome of an applied write, and drops the oldest results if memory runs out.
    pub fn add(&mut self, at: LogIndex, origin: &Origin, outcome: &Outcome) {
        let id = (origin.process, origin.sequence);
        if result_bytes(outcome) > RESULTS_BYTES_MAX {
            self.mark_dropped(id);
            return;
        }
        self.load(
            id,
            WriteResult {
                at,
                outcome: Arc::new(outcome.clone()),
            },
        );
        while self.bytes > RESULTS_BYTES_MAX {
            let Some(&(_, oldest)) = self.by_age.get_min() else {
                return;
            };
            self.remove(oldest);
            self.mark_dropped(oldest);
        }
    }

    /// Stores a result without enforcing the memory limit. The write must not have a result yet.
    pub fn load(&mut self, id: WriteId, result: WriteResult) {
        self.bytes += result_bytes(&result.outcome);
        self.by_age.insert((result.at, id));
        self.results.insert(id, result);
    }

    /// Loads from a snapshot what is known about the earlier writes of one agent process.
    pub fn load_process(&mut self, id: u64, process: Process) {
        self.processes.insert(id, process);
    }

    /// Removes the stored results of the writes that the agent process with the id `process` has
    /// sent, up to and including the write numbered `sequence`.
    fn remove_through(&mut self, process: u64, sequence: u64) {
        let results = self.results.range((process, 0)..=(process, sequence));
        let ids: Vec<WriteId> = results.map(|(id, _)| *id).collect();
        for id in ids {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: WriteId) {
        if let Some(result) = self.results.remove(&id) {
            self.by_age.remove(&(result.at, id));
            self.bytes -= result_bytes(&result.outcome);
        }
    }

    fn mark_dropped(&mut self, (process, sequence): WriteId) {
        if let Some(process) = self.processes.get_mut(&process) {
            process.mark_dropped(sequence);
        }
    }
}

impl Process {
    /// Returns true if a write with this sequence number must be treated as a duplicate, although
    /// no result is stored for it. Normally, either the sending agent has reported that it is done
    /// with that number, or the write was applied and its result was dropped to save memory.
    fn contains(&self, sequence: u64) -> bool {
        let in_range = |(first, last): &(u64, u64)| (*first..=*last).contains(&sequence);
        sequence <= self.answered || self.dropped.iter().any(in_range)
    }

    /// Records that the write with the number `sequence` was applied. Call this when the write's
    /// stored result is dropped to save memory. Without this record, a retry of the write would
    /// look new, and would be applied a second time.
    fn mark_dropped(&mut self, sequence: u64) {
        let position = self.dropped.partition_point(|(first, _)| *first < sequence);
        self.dropped.insert(position, (sequence, sequence));

        // Merge the ranges that now overlap or touch. `dedup_by` passes the later range first, and
        // removes it if the closure returns true.
        self.dropped.dedup_by(|(next_first, next_last), (_, last)| {
            let is_adjacent = *next_first <= last.saturating_add(1);
            if is_adjacent {
                *last = u64::max(*last, *next_last);
            }
            is_adjacent
        });

        if self.dropped.len() > RANGES_MAX {
            let (_, end_of_first_range) = self.dropped.remove(0);
            self.answered = self.answered.max(end_of_first_range);
        }
    }
}

/// Estimates the memory needed to store the outcome of a write. The estimate must be the same on
/// every server, so that all servers drop the same outcomes when they reach `RESULTS_BYTES_MAX`.
fn result_bytes(outcome: &Outcome) -> usize {
    let rows = match outcome {
        Outcome::Txn(outcome) => outcome.results.len(),
        _ => 0,
    };
    (ROW_BYTES * (1 + rows)).saturating_add(encoded_bytes(outcome))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::ids::{Index, Tenancy};
    use crate::kv::{KvRow, Lock};
    use crate::txn::{TxnOutcome, TxnResult};

    const UNKNOWN: Option<Outcome> = Some(Outcome::Refused(Refusal::ResultUnknown));

    /// Builds an outcome of about the given size, whose clones share their memory.
    fn outcome(mib: usize) -> Outcome {
        let row = KvRow::new(
            Tenancy::default(),
            b"k",
            &vec![0; mib << 20],
            0,
            Lock::default(),
            Index(1),
        );
        let results = vec![TxnResult::Kv(row.into())];
        Outcome::Txn(Box::new(TxnOutcome {
            results,
            ..TxnOutcome::default()
        }))
    }

    #[derive(Default)]
    struct World {
        results: WriteResults,
        at: u64,
    }

    impl World {
        fn write(&mut self, process: u64, sequence: u64, outcome: &Outcome) {
            self.at += 1;
            let origin = Origin {
                process,
                sequence,
                answered: 0,
            };
            self.results.begin(LogIndex(self.at), &origin);
            self.results.add(LogIndex(self.at), &origin, outcome);
        }

        fn get(&self, process: u64, sequence: u64) -> Option<Outcome> {
            self.results.get(&Origin {
                process,
                sequence,
                answered: 0,
            })
        }
    }

    #[test]
    fn the_oldest_results_are_dropped_for_space_and_their_writes_still_recognised() {
        let mut world = World::default();
        let large = outcome(5);
        for (process, sequence) in [(1, 5), (2, 1), (1, 2), (1, 4)] {
            world.write(process, sequence, &large);
        }
        assert_eq!(world.get(1, 5), UNKNOWN, "the oldest");
        assert_eq!(world.get(2, 1), Some(large.clone()));
        assert_eq!(world.get(1, 3), None, "never applied");
        world.write(2, 2, &outcome(16));
        assert_eq!(world.get(2, 2), UNKNOWN, "larger than the limit");
        assert_eq!(
            world.get(2, 1),
            Some(large),
            "nothing else is dropped for it"
        );
        assert!(world.results.bytes <= RESULTS_BYTES_MAX);
    }

    #[test]
    fn the_number_of_results_and_processes_is_limited() {
        let mut world = World::default();
        let results_max = RESULTS_BYTES_MAX / ROW_BYTES;
        for sequence in 1..=results_max as u64 {
            world.write(1, sequence, &Outcome::Done);
        }
        assert!(world.results.results.len() < results_max);
        assert_eq!(
            (world.get(1, 1), world.get(1, results_max as u64)),
            (UNKNOWN, Some(Outcome::Done))
        );
        for process in 2..=PROCESSES_MAX as u64 {
            world.write(process, 1, &Outcome::Done);
        }
        world.write(1, u64::MAX, &Outcome::Done);
        world.write(0, 1, &Outcome::Done);
        assert_eq!(
            (world.get(1, 1), world.get(2, 1)),
            (UNKNOWN, None),
            "2 is the least recent"
        );
        assert_eq!(
            world.results.processes.len(),
            PROCESSES_MAX + 1 - PROCESSES_DROPPED
        );
    }

    proptest! {
        #[test]
        fn dropped_results_are_recognised(sequences in vec(0..400_u64, 0..400)) {
            let mut process = Process::default();
            let mut model = [false; 400];
            for sequence in sequences {
                process.mark_dropped(sequence);
                model[usize::try_from(sequence).unwrap()] = true;
                prop_assert!(process.dropped.len() <= RANGES_MAX);
                // Rebuild the whole set after each step, instead of searching for each number.
                let mut known = [false; 400];
                let index = |sequence: u64| usize::try_from(sequence).unwrap();
                for (first, last) in &process.dropped {
                    known[index(*first)..=index(*last)].fill(true);
                }
                let after = index(process.answered) + 1;
                prop_assert_eq!(&known[after..], &model[after..]);
            }
            for (sequence, is_dropped) in (0..).zip(model) {
                let is_known = is_dropped || sequence <= process.answered;
                prop_assert_eq!(process.contains(sequence), is_known);
            }
        }
    }
}
