//! The parts of a long answer, and the memory that all such answers share until they are used.
//!
//! Invariant: an answer that is alone always has room, and so has one that is not huge.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;

/// The bytes of an answer that count for nothing. Servers send one long answer after the other.
const FREE_BYTES: usize = 8 << 20;

/// Decoding takes as much again, and the responses that are made of the rows twice as much.
static OF_PROCESS: LazyLock<Arc<HugeAnswers>> =
    LazyLock::new(|| HugeAnswers::new(tribune_os::machine::allowance::bytes() / 16));

struct HugeAnswers {
    bytes_max: usize,
    used_bytes: AtomicUsize,
}

impl HugeAnswers {
    fn new(bytes_max: usize) -> Arc<HugeAnswers> {
        Arc::new(HugeAnswers {
            bytes_max,
            used_bytes: AtomicUsize::new(0),
        })
    }
}

/// They count until they are dropped, also as the [`Bytes`] of the whole answer.
pub struct Parts {
    bytes: Vec<u8>,
    all: Arc<HugeAnswers>,
}

impl Default for Parts {
    fn default() -> Parts {
        Parts {
            bytes: Vec::new(),
            all: OF_PROCESS.clone(),
        }
    }
}

impl Parts {
    pub fn add(&mut self, part: &[u8]) {
        let before = self.counted_bytes();
        self.bytes.extend_from_slice(part);
        self.all
            .used_bytes
            .fetch_add(self.counted_bytes() - before, Relaxed);
    }

    /// False if other huge answers have left too little memory for this one.
    pub fn has_room(&self) -> bool {
        let own = self.counted_bytes();
        let used = self.all.used_bytes.load(Relaxed);
        own == 0 || own == used || used <= self.all.bytes_max
    }

    pub fn complete(mut self, last: &[u8]) -> Bytes {
        self.add(last);
        self.bytes.shrink_to_fit();
        Bytes::from_owner(self)
    }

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
        self.all.used_bytes.fetch_sub(self.counted_bytes(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_huge_answer_has_no_room_while_others_hold_the_memory() {
        let all = HugeAnswers::new(100);
        let received = |bytes| {
            let mut parts = Parts {
                bytes: Vec::new(),
                all: all.clone(),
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
