//! Encoded lines or spans that wait for a worker, and the count of those that are lost. Threads
//! use different shards, so that they rarely meet at a lock.

use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::lock;
use crate::worker::{Urgency, Worker};

pub(crate) struct Queue {
    shards: Box<[Shard]>,
}

/// Each has its own cache lines.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Shard(Mutex<Batch>);

#[derive(Default)]
pub(crate) struct Batch {
    pub bytes: Vec<u8>,
    pub count: u64,
    /// The items that found no room.
    pub dropped: u64,
}

/// Lost items that the log has not mentioned yet.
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

    /// False if there is no room. Only the first item of a batch, and the one that fills it, cost a
    /// system call.
    pub fn push(&self, item: &[u8], worker: &Worker) -> bool {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static THREAD: usize = THREADS.fetch_add(1, Relaxed));
        let position = THREAD.with(|thread| thread % self.shards.len());
        let Some(Shard(batch)) = self.shards.get(position) else {
            return false;
        };
        let mut batch = lock(batch);
        let before = batch.bytes.len();
        let after = batch.bytes.len() + item.len();
        if after > SHARD_BYTES_MAX {
            batch.dropped += 1;
            return false;
        }
        batch.bytes.extend_from_slice(item);
        batch.count += 1;
        drop(batch);
        if before < BATCH_BYTES && after >= BATCH_BYTES {
            worker.wake(Urgency::Now);
        } else if before == 0 {
            worker.wake(Urgency::Soon);
        }
        true
    }

    pub fn shards(&self) -> &[Shard] {
        &self.shards
    }
}

impl Shard {
    /// Replaces the batch with the waiting items. Its memory takes the next ones.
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

    /// The count and the last reason, if it is time to log them.
    pub fn take_report(&mut self, urgency: Urgency) -> Option<(u64, &str)> {
        let is_due = self
            .last_report
            .is_none_or(|last| last.elapsed() >= REPORT_INTERVAL);
        if self.is_empty() || !is_due && urgency < Urgency::Flush {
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
/// A batch of this size does not wait for more.
const BATCH_BYTES: usize = 128 << 10;
/// About 8,000 lines or 5,000 spans. Collectors accept 4 MiB in one request.
pub(crate) const SHARD_BYTES_MAX: usize = 2 << 20;
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_are_reported_at_once_and_then_summed_up() {
        let mut losses = Losses::default();
        assert_eq!(losses.take_report(Urgency::End), None);
        losses.add(2, "full");
        assert_eq!(losses.take_report(Urgency::Soon), Some((2, "full")));
        losses.add(3, "full");
        losses.add(4, "broken");
        losses.add(0, "full");
        assert_eq!(losses.take_report(Urgency::Now), None);
        assert_eq!(losses.take_report(Urgency::End), Some((7, "broken")));
    }
}
