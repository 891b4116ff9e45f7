//! A worker is a thread that empties a queue in rounds. It sleeps while there is nothing to do, and
//! otherwise lets a batch accumulate first. Dropping its handle requests a last round, but does not
//! wait for it.
//!
//! The handle and the thread share a `Signal`. It holds the most urgent request for a round, and
//! counts the rounds that have begun and finished. A round that is already running may miss the
//! newest items, so a flush waits until the round after it has finished.

use std::io;
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use crate::lock;

/// How long a flush waits. This is well within the time that service managers give a process to
/// stop.
const FINAL_FLUSH_TIME_MAX: Duration = Duration::from_secs(3);
/// A flush waits until the worker thread's count of finished passes over its queue reaches a
/// certain number. When the thread stops, the count is set to this value, so that no flush keeps
/// waiting.
const ALL_ROUNDS: u64 = u64::MAX;

/// The handle to a worker thread.
pub(crate) struct Worker {
    signal: Arc<Signal>,
}

#[derive(Default)]
struct Signal {
    state: Mutex<State>,
    /// Wakes the worker thread when it is asked to process its queue sooner. Also wakes the threads
    /// that wait for a flush, each time the worker has finished processing its queue.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// How soon the worker thread should process its queue. This is the highest priority with which
    /// the thread has been woken since it began its last pass over the queue.
    priority: WakePriority,
    rounds_begun: u64,
    /// How many passes over its queue the worker thread has finished, or `ALL_ROUNDS` once it has
    /// stopped. A flush waits for this count to rise.
    rounds_done: u64,
}

/// How soon a worker thread should next process its queue, from the least to the most urgent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WakePriority {
    #[default]
    Idle,
    /// Process the queue after a short wait, during which more items can accumulate.
    Soon,
    /// The worker thread should process its queue immediately, unless it is backing off after a
    /// failure.
    Now,
    /// Process the queue immediately, even if the worker is backing off after a failure.
    Flush,
    /// Process the queue immediately for the last time, and then stop the thread.
    End,
}

/// Tells a worker thread that has just processed its queue when to process it again.
pub(crate) enum NextRound {
    /// Sleep until the worker is woken.
    OnDemand,
    /// Run again after a short wait, even if nothing wakes the worker.
    Soon,
    /// Process the queue again after this pause. New items in the queue do not shorten the pause.
    /// Only a flush or a request to stop the thread does.
    AfterBackoff(Duration),
}

/// The workers whose handles have been dropped, but whose threads may still be emptying their
/// queues.
static DROPPED_WORKERS: Mutex<Vec<Weak<Signal>>> = Mutex::new(Vec::new());

/// Makes each of `workers` process its queue immediately, and waits a limited time for them to
/// finish. Also waits for dropped workers that are still emptying their queues.
pub(crate) fn flush<'a>(workers: impl Iterator<Item = &'a Worker>) {
    let mut signals: Vec<_> = workers.map(|worker| worker.signal.clone()).collect();
    signals.extend(lock(&DROPPED_WORKERS).iter().filter_map(Weak::upgrade));
    let rounds: Vec<_> = signals
        .iter()
        .map(|signal| signal.raise(WakePriority::Flush))
        .collect();
    let deadline = Instant::now() + FINAL_FLUSH_TIME_MAX;
    let all_finished = signals
        .iter()
        .zip(rounds)
        .all(|(signal, round)| signal.wait_for(round, deadline));
    if !all_finished {
        tracing::warn!(
            "a disk or a collector is too slow, so the last access log lines or spans may be lost"
        );
    }
}

impl Worker {
    /// Starts a thread that calls `round` to process the queue. `gather_time` is how long it lets
    /// items accumulate before a round.
    pub fn start(
        name: &str,
        gather_time: Duration,
        mut round: Box<dyn FnMut(WakePriority) -> NextRound + Send>,
    ) -> io::Result<Worker> {
        let signal = Arc::<Signal>::default();
        let worker = Worker {
            signal: signal.clone(),
        };
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                let mut next = NextRound::OnDemand;
                let mut priority = WakePriority::Idle;
                while priority != WakePriority::End {
                    priority = signal.begin_round(&next, gather_time);
                    next = round(priority);
                    signal.end_round(priority);
                }
            })?;
        Ok(worker)
    }

    pub fn wake(&self, priority: WakePriority) {
        self.signal.raise(priority);
    }

    #[cfg(test)]
    pub fn flush(&self) {
        let deadline = Instant::now() + Duration::from_secs(60);
        assert!(
            self.signal
                .wait_for(self.signal.raise(WakePriority::Flush), deadline)
        );
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.wake(WakePriority::End);
        let mut dropped = lock(&DROPPED_WORKERS);
        dropped.retain(|signal| signal.strong_count() > 0);
        dropped.push(Arc::downgrade(&self.signal));
    }
}

impl Signal {
    /// Asks the worker thread to process its queue. `priority` says how soon, unless a more urgent
    /// call is already pending. The thread's passes over the queue are numbered, and this returns
    /// the number of the pass that will handle the items queued so far.
    fn raise(&self, priority: WakePriority) -> u64 {
        let mut state = lock(&self.state);
        if priority > state.priority {
            state.priority = priority;
            self.changed.notify_all();
        }
        state.rounds_begun + 1
    }

    /// Blocks the worker thread until it is time to process its queue again. Returns the highest
    /// priority with which other threads have woken the worker since its previous pass over the
    /// queue began.
    fn begin_round(&self, next: &NextRound, gather_time: Duration) -> WakePriority {
        let mut state = lock(&self.state);
        if matches!(next, NextRound::OnDemand) {
            let woken = self
                .changed
                .wait_while(state, |state| state.priority == WakePriority::Idle);
            state = woken.unwrap_or_else(PoisonError::into_inner);
        }
        // Pause before processing the queue, either to let more log lines or spans accumulate, or
        // to back off after a failure. Another thread can end the pause by waking the worker with a
        // high enough priority.
        let (pause, priority_that_ends_pause) = match next {
            NextRound::OnDemand | NextRound::Soon => (gather_time, WakePriority::Now),
            NextRound::AfterBackoff(backoff) => (*backoff, WakePriority::Flush),
        };
        let woken = self.changed.wait_timeout_while(state, pause, |state| {
            state.priority < priority_that_ends_pause
        });
        let (mut state, _) = woken.unwrap_or_else(PoisonError::into_inner);
        state.rounds_begun += 1;
        std::mem::replace(&mut state.priority, WakePriority::Idle)
    }

    fn end_round(&self, priority: WakePriority) {
        let mut state = lock(&self.state);
        state.rounds_done = if priority == WakePriority::End {
            ALL_ROUNDS
        } else {
            state.rounds_begun
        };
        self.changed.notify_all();
    }

    /// Waits until the worker thread has finished its pass over the queue with the number `round`.
    /// Returns false if the deadline comes first.
    fn wait_for(&self, round: u64, deadline: Instant) -> bool {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let is_unfinished = |state: &mut State| state.rounds_done < round;
        let woken = self
            .changed
            .wait_timeout_while(lock(&self.state), time_left, is_unfinished);
        woken.is_ok_and(|(state, _)| state.rounds_done >= round)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_flush_leaves_other_workers_alone() {
        let (sender, rounds) = mpsc::channel();
        let [own, other] = ["own", "other"].map(|name| {
            let sender = sender.clone();
            let round = move |priority| {
                let _ = sender.send((name, priority));
                NextRound::OnDemand
            };
            Worker::start(name, Duration::ZERO, Box::new(round)).unwrap()
        });
        flush([&own].into_iter());
        assert_eq!(rounds.recv(), Ok(("own", WakePriority::Flush)));
        drop(other);
        assert_eq!(rounds.recv(), Ok(("other", WakePriority::End)));
    }
}
