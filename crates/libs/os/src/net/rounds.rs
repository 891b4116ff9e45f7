//! Lets a busy thread work in rounds: first it reads and handles all messages that have arrived,
//! and then it writes for all of them. A write runs so much kernel code that it evicts our code
//! from the processor's caches, so alternating between the two is slower (ADR 33).
//!
//! Invariant: a task waits only for tasks that can run already, never for a timer or a peer.

use std::cell::Cell;

/// Before a write, a task yields so that the writes of several tasks happen together. If no other
/// task turns out to be writing, that yield was wasted. The thread then makes this many writes
/// without yielding.
const SKIPPED_WRITES: u32 = 64;

thread_local! {
    /// Lets `before_write` find out whether its yield was useful, that is, whether other tasks on
    /// this thread were about to write too. Each task increments this counter just before and just
    /// after it yields, so a change during the yield reveals another writer.
    static YIELD_EVENTS: Cell<u64> = const { Cell::new(0) };
    /// `before_write` yields so that several tasks do their writes in one batch, which is faster.
    /// If no other task was writing, the yield was wasted, and `before_write` skips it for a while.
    /// This is the number of calls on this thread that will still skip it.
    static SKIPS_LEFT: Cell<u32> = const { Cell::new(0) };
}

/// Call this just before writing a message to a socket. It yields, so that the other ready tasks of
/// this thread do their reads first, and their writes then follow one another. That is faster than
/// alternating between reads and writes, because a write runs enough kernel code to evict our code
/// from the CPU's caches.
///
/// Yielding is wasted if no other task is about to write. After such a yield, the next
/// `SKIPPED_WRITES` calls return at once.
pub async fn before_write() {
    let skips_left = SKIPS_LEFT.get();
    if skips_left > 0 {
        SKIPS_LEFT.set(skips_left - 1);
        return;
    }
    let events_at_entry = count_yield_event();
    tokio::task::yield_now().await;
    let events_at_exit = count_yield_event();
    // The yield above pays off only if other tasks of this thread were about to write too. Each of
    // them would have incremented `YIELD_EVENTS` meanwhile. If none has, skip the yield for the
    // next `SKIPPED_WRITES` writes.
    let was_alone = events_at_exit == events_at_entry + 1;
    if was_alone {
        SKIPS_LEFT.set(SKIPPED_WRITES);
    }
}

/// Increments the thread's counter `YIELD_EVENTS`, and returns its previous value.
///
/// Tasks yield before writing to a socket, so that their writes happen in one batch, which is
/// faster. Each task calls this before and after its yield. If the two results are consecutive
/// numbers, no other task was about to write, and the yield was wasted.
fn count_yield_event() -> u64 {
    YIELD_EVENTS.replace(YIELD_EVENTS.get() + 1)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::future::join_all;

    use super::*;

    /// The order of the reads and writes of messages that have arrived together.
    async fn order_of(messages: u32) -> String {
        let order = RefCell::new(String::new());
        let handle = async |_| {
            order.borrow_mut().push('r');
            before_write().await;
            order.borrow_mut().push('w');
        };
        join_all((0..messages).map(handle)).await;
        order.take()
    }

    #[tokio::test]
    async fn writes_are_grouped_only_while_several_tasks_are_ready() {
        assert_eq!([order_of(3).await, order_of(2).await], ["rrrwww", "rrww"]);
        assert_eq!(order_of(1).await, "rw");
        for _ in 0..SKIPPED_WRITES / 2 {
            assert_eq!(order_of(2).await, "rwrw");
        }
        assert_eq!(order_of(2).await, "rrww");
    }
}
