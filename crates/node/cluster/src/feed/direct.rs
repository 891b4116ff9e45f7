//! Lets a group of feed readers send a batch directly to its readers' connections. Waking a task
//! for each of 1,000 client agents costs as much as sending their packets, so a reader that is up
//! to date sleeps. It is only woken for a batch that is long, does not follow its position, or
//! finds its connection busy.
//!
//! Invariant: while a reader is in the list, only the list knows its current position.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use tribune_state::feed::{Batch, BatchReuse, Position};

use crate::shared_answer::Rows;

/// The task that sends a batch of changes to many subscribers yields to other tasks after this many
/// subscribers.
const READERS_PER_TURN: usize = 64;

/// Sends the bytes of a batch without waiting. Returns false if it could not, and sent nothing.
pub(crate) type SendNow = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The subscribers to a stream of changes whose own tasks are asleep. One shared task writes new
/// changes straight to their connections, which saves waking each of them.
#[derive(Default)]
pub(super) struct DirectReaders(Mutex<BTreeMap<u64, SleepingReader>>);

struct SleepingReader {
    position: Position,
    send_now: SendNow,
    /// Dropping this sender wakes the subscriber's own task. Once this is `None`, `send_now` is not
    /// called again, and that task must send any further changes itself.
    waker: Option<oneshot::Sender<()>>,
}

/// A guard that keeps a subscriber registered in `DirectReaders`, where another task sends changes
/// on its behalf. Dropping the guard unregisters the subscriber, and advances its `position` past
/// the changes that were sent.
pub(super) struct DirectReader<'a> {
    list: &'a DirectReaders,
    number: u64,
    position: &'a mut Position,
    woken: oneshot::Receiver<()>,
}

impl DirectReaders {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, SleepingReader>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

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

    /// Passes `batch`, the changes after the position `from`, to each sleeping subscriber that does
    /// not have them yet. If possible, the batch is written straight to the subscriber's
    /// connection. The subscriber is woken instead if the batch is long, if the subscriber has
    /// missed earlier changes, or if its connection is busy.
    pub async fn offer(&self, from: Position, batch: &Rows<Batch>) {
        let Some(last) = self.lock().last_key_value().map(|(last, _)| *last) else {
            return;
        };
        let bytes = if batch.shared().is_short() {
            batch.shared().encoded_for_agents(None).ok()
        } else {
            None
        };

        let mut next = 0;
        while next <= last {
            let first = next;
            // The `for` loop overwrites `next` unless `first..=last` has no entries left. In that
            // case, `u64::MAX` ends the `while` loop.
            next = u64::MAX;
            for (number, reader) in self.lock().range_mut(first..=last).take(READERS_PER_TURN) {
                next = number + 1;
                reader.offer(from, batch, bytes.as_deref());
            }
            tokio::task::yield_now().await;
        }
    }

    pub fn wake_all(&self) {
        for reader in self.lock().values_mut() {
            reader.waker = None;
        }
    }
}

impl SleepingReader {
    fn offer(&mut self, from: Position, batch: &Batch, bytes: Option<&[u8]>) {
        match batch.fit(from, self.position) {
            BatchReuse::Known => {}
            BatchReuse::Next if self.waker.is_some() => {
                let is_sent = bytes.is_some_and(&*self.send_now);
                if is_sent {
                    self.position = batch.end;
                } else {
                    self.waker = None;
                }
            }
            BatchReuse::Next | BatchReuse::Gap => self.waker = None,
        }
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
