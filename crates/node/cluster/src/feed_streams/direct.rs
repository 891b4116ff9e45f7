//! Sends a batch of changes straight to the connections of many *readers*, such as client agents,
//! without waking the task of each. Waking 1,000 tasks costs as much as sending their packets.
//!
//! A reader that is up to date adds itself to a list, with its *position* in the stream of changes,
//! and sleeps. It is woken only for a batch that is long, does not continue from its position, or
//! finds its connection busy.
//!
//! Invariant: while a reader is in the list, only the list knows its current position.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use tribune_state::feed::{Batch, BatchReuse, Position};

use crate::shared_answer::Rows;

/// The task that sends a batch of changes to many readers yields to other tasks after this many
/// readers.
const READERS_PER_TURN: usize = 64;

/// A function that writes an encoded batch of data changes to one reader's connection, without
/// waiting. It returns false, and writes nothing, if it cannot start to write at once, for example
/// because the connection is busy.
pub(crate) type SendNow = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The readers that are asleep while they wait for changes. One shared task writes new changes
/// straight to their connections, which is cheaper than waking the task of each reader.
#[derive(Default)]
pub(super) struct DirectReaders(Mutex<BTreeMap<u64, SleepingReader>>);

struct SleepingReader {
    position: Position,
    send_now: SendNow,
    /// The reader's task sleeps until this sender is dropped. Meanwhile, `DirectReaders` writes
    /// new changes to the reader's connection, which saves waking the task. When it cannot do
    /// that, for example because the connection is busy, it sets this field to `None`. The task
    /// then wakes up and writes the changes itself.
    waker: Option<oneshot::Sender<()>>,
}

/// A guard that keeps a reader registered in `DirectReaders`. While it is registered, a
/// background task writes new changes straight to its connection. Dropping the guard unregisters
/// the reader, and advances its `position` past the changes that were written.
pub(super) struct DirectReader<'a> {
    list: &'a DirectReaders,
    /// The number under which this reader is registered in `DirectReaders`. It is needed to remove
    /// the entry when this guard is dropped.
    number: u64,
    position: &'a mut Position,
    woken: oneshot::Receiver<()>,
}

impl DirectReaders {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, SleepingReader>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a reader that is waiting for changes to the cluster's data. While it is
    /// registered, each new batch of changes is passed to `send_now`, which writes the batch to the
    /// reader's connection. That saves waking the reader's task.
    ///
    /// The reader stays registered until the returned guard is dropped.
    pub fn add<'a>(&'a self, position: &'a mut Position, send_now: SendNow) -> DirectReader<'a> {
        let (waker, woken) = oneshot::channel();
        let mut readers = self.lock();
        let number = readers.last_key_value().map_or(0, |(last, _)| last + 1);
        readers.insert(
            number,
            SleepingReader {
                position: *position,
                send_now,
                waker: Some(waker),
            },
        );
        DirectReader {
            list: self,
            number,
            position,
            woken,
        }
    }

    /// Passes `batch`, the changes after the position `from`, to each registered reader that
    /// does not have them yet. The task of such a reader is asleep, waiting for changes.
    ///
    /// If possible, the batch is written straight to the reader's connection, and the task
    /// sleeps on. If the batch is long, the reader has missed earlier changes, or its
    /// connection is busy, the task is woken to send the changes itself.
    pub async fn offer(&self, from: Position, batch: &Rows<Batch>) {
        let Some(last_number) = self.lock().last_key_value().map(|(number, _)| *number) else {
            return;
        };
        let short_bytes = if batch.shared().is_short() {
            batch.shared().encoded_for_agents(None).ok()
        } else {
            None
        };

        // Visit the waiting subscribers in the order of their numbers, a few at a time, and yield
        // in between. During a yield, a new subscriber may take the number of one that has left.
        // Offering it the batch is harmless, because each subscriber's own position decides what it
        // is sent.
        let mut next_number = 0;
        while next_number <= last_number {
            let numbers = next_number..=last_number;
            let last_offered = self.offer_one_turn(numbers, from, batch, short_bytes.as_deref());
            tokio::task::yield_now().await;
            let Some(last_offered) = last_offered else {
                return;
            };
            next_number = last_offered + 1;
        }
    }

    /// Writes a batch of changes to the connections of up to `READERS_PER_TURN` readers. Where
    /// that is not possible, for example because a connection is busy, this wakes the reader's
    /// own task to send the batch.
    ///
    /// `numbers` is the range of readers to visit. Returns the last number visited, or `None` if
    /// the range has no reader.
    fn offer_one_turn(
        &self,
        numbers: RangeInclusive<u64>,
        from: Position,
        batch: &Batch,
        short_bytes: Option<&[u8]>,
    ) -> Option<u64> {
        let mut last_offered = None;
        for (number, reader) in self.lock().range_mut(numbers).take(READERS_PER_TURN) {
            last_offered = Some(*number);
            reader.offer(from, batch, short_bytes);
        }
        last_offered
    }

    pub fn wake_all(&self) {
        for reader in self.lock().values_mut() {
            reader.wake();
        }
    }
}

impl SleepingReader {
    /// Writes a batch of changes straight to the connection of this waiting subscriber. If that is
    /// not possible, wakes the subscriber's task so that it handles the changes itself.
    /// `short_bytes` is the encoded batch, or `None` if the batch is too long to send directly or
    /// could not be encoded.
    fn offer(&mut self, from: Position, batch: &Batch, short_bytes: Option<&[u8]>) {
        let is_asleep = self.waker.is_some();
        match batch.fit(from, self.position) {
            BatchReuse::Known => {}
            BatchReuse::Next if is_asleep => {
                let is_sent = match short_bytes {
                    Some(bytes) => (self.send_now)(bytes),
                    None => false,
                };
                if is_sent {
                    self.position = batch.end;
                } else {
                    self.wake();
                }
            }
            BatchReuse::Next | BatchReuse::Gap => self.wake(),
        }
    }

    /// Wakes the task that serves this reader, by dropping the sender that the task waits on.
    fn wake(&mut self) {
        self.waker = None;
    }
}

impl DirectReader<'_> {
    pub async fn woken(&mut self) {
        let _ = (&mut self.woken).await;
    }
}

impl Drop for DirectReader<'_> {
    fn drop(&mut self) {
        if let Some(reader) = self.list.lock().remove(&self.number) {
            *self.position = reader.position;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;
    use tribune_state::{Answer, Body, Index, LogIndex};

    use super::*;
    use crate::Contact;
    use crate::shared_answer::SharedAnswer;

    fn at(index: u64) -> Position {
        Position {
            index: Index(index),
            ..Position::default()
        }
    }

    fn batch(end: u64) -> Rows<Batch> {
        let body = Body::Feed(Box::new(Batch {
            end: at(end),
            ..Batch::default()
        }));
        let index = Index(end);
        let at = LogIndex(end);
        let answer = Answer {
            index,
            index_without_wait: index,
            at,
            body,
            is_filtered: false,
        };
        super::super::batch_of(SharedAnswer::of_server(answer, Contact::default()).into()).unwrap()
    }

    #[tokio::test]
    async fn each_reader_gets_a_batch_once_or_wakes_with_the_position_before_it() {
        // Its position and which of its sends fails; then its sends, its position, and if it wakes.
        let cases = [
            ((1, None), (2, 3, false)),
            ((2, None), (1, 3, false)),
            ((0, None), (0, 0, true)),
            ((1, Some(0)), (1, 1, true)),
            ((1, Some(1)), (2, 2, true)),
        ];
        let cases = cases.repeat(READERS_PER_TURN);
        let list = DirectReaders::default();
        let mut positions: Vec<_> = cases.iter().map(|((index, _), _)| at(*index)).collect();
        let mut readers = Vec::new();
        for (position, ((_, fails), _)) in positions.iter_mut().zip(cases.clone()) {
            let sends = Arc::new(AtomicUsize::new(0));
            let count = sends.clone();
            let send_now = move |_: &[u8]| Some(count.fetch_add(1, Ordering::Relaxed)) != fails;
            readers.push((list.add(position, Arc::new(send_now)), sends));
        }
        list.offer(at(1), &batch(2)).await;
        list.offer(at(2), &batch(3)).await;
        let ends: Vec<_> = readers
            .into_iter()
            .map(|(mut reader, sends)| {
                let is_woken = tokio::task::unconstrained(reader.woken())
                    .now_or_never()
                    .is_some();
                (sends.load(Ordering::Relaxed), is_woken)
            })
            .collect();
        for (((sends, is_woken), position), case) in ends.into_iter().zip(positions).zip(cases) {
            assert_eq!((sends, position.index.0, is_woken), case.1, "{case:?}");
        }
        assert!(list.lock().is_empty());
    }
}
