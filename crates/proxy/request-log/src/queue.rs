//! A bounded queue of encoded lines or spans that wait for a worker thread, with a count of those
//! that were lost. Threads use different shards, so that they rarely contend for a lock.

use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::lock;
use crate::worker::{WakePriority, Worker};

pub(crate) struct Queue {
    shards: Box<[Shard]>,
}

/// One part of the queue. The alignment gives each shard its own cache lines.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Shard(Mutex<Batch>);

/// The log lines or trace spans that one shard of the queue holds until the worker thread takes
/// them.
#[derive(Default)]
pub(crate) struct Batch {
    /// The encoded items, one after the other.
    pub bytes: Vec<u8>,
    /// The number of items in `bytes`.
    pub count: u64,
    /// The number of items that were dropped because the shard was full.
    pub dropped: u64,
}

/// Counts the lost lines or spans that have not been reported in a warning yet.
#[derive(Default)]
pub(crate) struct Losses {
    count: u64,
    reason: String,
    last_report: Option<Instant>,
}

impl Queue {
    pub fn new(shards: usize) -> Queue {
        Queue {
            shards: (0..shards.clamp(1, SHARDS_MAX))
                .map(|_| Shard::default())
                .collect(),
        }
    }

    /// Queues an item, or returns false if the queue is full. Waking the worker thread costs a
    /// system call, so this happens only for the first item of a batch and when the batch reaches
    /// `BATCH_BYTES`.
    pub fn push(&self, item: &[u8], worker: &Worker) -> bool {
        let position = thread_number() % self.shards.len();
        let Some(Shard(batch)) = self.shards.get(position) else {
            return false;
        };
        let mut batch = lock(batch);
        let bytes_before = batch.bytes.len();
        let bytes_after = batch.bytes.len() + item.len();
        if bytes_after > SHARD_BYTES_MAX {
            batch.dropped += 1;
            return false;
        }
        batch.bytes.extend_from_slice(item);
        batch.count += 1;
        drop(batch);
        let has_filled_batch = bytes_before < BATCH_BYTES && bytes_after >= BATCH_BYTES;
        let is_first_item = bytes_before == 0;
        if has_filled_batch {
            worker.wake(WakePriority::Now);
        } else if is_first_item {
            worker.wake(WakePriority::Soon);
        }
        true
    }

    pub fn shards(&self) -> &[Shard] {
        &self.shards
    }
}

/// Returns the number of the calling thread. Threads are numbered in the order of their first call.
fn thread_number() -> usize {
    static NEXT_NUMBER: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static NUMBER: usize = NEXT_NUMBER.fetch_add(1, Relaxed));
    NUMBER.with(|number| *number)
}

impl Shard {
    /// Moves the waiting items into `batch`. The shard reuses the batch's old buffer for new items.
    pub fn take(&self, batch: &mut Batch) {
        batch.bytes.clear();
        batch.bytes.shrink_to(2 * BATCH_BYTES);
        batch.count = 0;
        batch.dropped = 0;
        std::mem::swap(batch, &mut lock(&self.0));
    }
}

impl Losses {
    pub fn add(&mut self, count: u64, reason: &str) {
        if count > 0 {
            self.count += count;
            reason.clone_into(&mut self.reason);
        }
    }

    /// If a warning about dropped log lines or spans is due, returns how many were dropped and why
    /// the most recent ones were. The count is then reset.
    pub fn take_report(&mut self, priority: WakePriority) -> Option<(u64, &str)> {
        let is_due = self
            .last_report
            .is_none_or(|last| last.elapsed() >= REPORT_INTERVAL);
        let may_report = is_due || priority >= WakePriority::Flush;
        if self.is_empty() || !may_report {
            return None;
        }
        self.last_report = Some(Instant::now());
        Some((std::mem::take(&mut self.count), &self.reason))
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

const SHARDS_MAX: usize = 16;
/// Once a batch reaches this size, the worker takes it without waiting for more items.
const BATCH_BYTES: usize = 128 << 10;
/// The capacity of each of the buffers (shards) into which the queue is divided. It is enough for
/// about 8,000 log lines or 5,000 tracing spans. All spans of one buffer are sent in one request,
/// so this must stay well below the 4 MiB that trace collectors accept.
pub(crate) const SHARD_BYTES_MAX: usize = 2 << 20;
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_are_reported_at_once_and_then_summed_up() {
        let mut losses = Losses::default();
        assert_eq!(losses.take_report(WakePriority::End), None);
        losses.add(2, "full");
        assert_eq!(losses.take_report(WakePriority::Soon), Some((2, "full")));
        losses.add(3, "full");
        losses.add(4, "broken");
        losses.add(0, "full");
        assert_eq!(losses.take_report(WakePriority::Now), None);
        assert_eq!(losses.take_report(WakePriority::End), Some((7, "broken")));
    }
}
