//! Collects the parts in which a server sends a long answer, and limits the memory that they use.
//!
//! An answer is *huge* if it is longer than `FREE_BYTES`. The bytes beyond that length count
//! against one budget for the whole process, from their arrival until the answer is dropped.
//!
//! Invariant: an answer always fits if it is the only huge one, or is no longer than `FREE_BYTES`.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

/// The first `FREE_BYTES` of each answer from a server do not count against the memory limit
/// `PROCESS_BUDGET`, so that answers of ordinary size never fail for lack of memory. Few
/// half-received answers use this allowance at once, because a server sends an agent only one long
/// answer to a read at a time.
const FREE_BYTES: usize = 8 << 20;

/// The process-wide memory limit for answers from servers that are longer than `FREE_BYTES`. It is
/// only a sixteenth of the available memory, because an answer needs about four times its size:
/// once as received, once decoded, and twice for the responses built from it.
static PROCESS_BUDGET: LazyLock<Arc<Budget>> =
    LazyLock::new(|| Budget::new(tribune_os::machine::allowance::bytes() / 16));

/// Limits the total memory of large answers from servers. The first `FREE_BYTES` of each answer are
/// not counted.
struct Budget {
    bytes_max: usize,
    used_bytes: AtomicUsize,
}

impl Budget {
    fn new(bytes_max: usize) -> Arc<Budget> {
        Arc::new(Budget {
            bytes_max,
            used_bytes: AtomicUsize::new(0),
        })
    }
}

/// The parts of one answer that have arrived so far. They count against the process-wide memory
/// limit for huge answers until they are dropped, even after they have been turned into the
/// [`Bytes`] of the complete answer.
pub struct Parts {
    bytes: Vec<u8>,
    budget: Arc<Budget>,
}

impl Default for Parts {
    fn default() -> Parts {
        Parts {
            bytes: Vec::new(),
            budget: PROCESS_BUDGET.clone(),
        }
    }
}

impl Parts {
    pub fn add(&mut self, part: &[u8]) {
        let counted_before = self.counted_bytes();
        self.bytes.extend_from_slice(part);
        self.budget
            .used_bytes
            .fetch_add(self.counted_bytes() - counted_before, Relaxed);
    }

    /// Returns false if the agent cannot afford to keep this answer from a server in memory. That
    /// happens if it is longer than `FREE_BYTES`, and exceeds the process's memory budget together
    /// with other answers of that size. A single answer is always allowed, however long.
    pub fn has_room(&self) -> bool {
        let own_bytes = self.counted_bytes();
        let used_bytes = self.budget.used_bytes.load(Relaxed);
        let is_huge = own_bytes > 0;
        let is_only_huge_answer = own_bytes == used_bytes;
        !is_huge || is_only_huge_answer || used_bytes <= self.budget.bytes_max
    }

    /// Adds the last part, and returns the whole answer.
    pub fn complete(mut self, last: &[u8]) -> Bytes {
        self.add(last);
        self.bytes.shrink_to_fit();
        Bytes::from_owner(self)
    }

    /// Returns how many bytes of this answer count against the process-wide memory limit for large
    /// answers.
    fn counted_bytes(&self) -> usize {
        self.bytes.len().saturating_sub(FREE_BYTES)
    }
}

impl AsRef<[u8]> for Parts {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Parts {
    fn drop(&mut self) {
        self.budget
            .used_bytes
            .fetch_sub(self.counted_bytes(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_answer_has_no_room_while_others_hold_the_memory() {
        let budget = Budget::new(100);
        let received = |bytes| {
            let mut parts = Parts {
                bytes: Vec::new(),
                budget: budget.clone(),
            };
            parts.add(&vec![0; FREE_BYTES + bytes]);
            parts
        };
        let alone = received(200);
        assert!(alone.has_room());
        let whole = alone.complete(&[0]);
        assert_eq!(
            [0, 1].map(|bytes| received(bytes).has_room()),
            [true, false]
        );
        drop(whole);
        let _other = received(60);
        assert_eq!(
            [40, 41].map(|bytes| received(bytes).has_room()),
            [true, false]
        );
    }
}
