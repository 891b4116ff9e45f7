//! A thread that empties a queue in rounds. It sleeps while there is nothing to do, and otherwise
//! lets a batch gather first. To drop its handle asks for a last round, and never waits.

use std::io;
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use crate::lock;

pub(crate) struct Worker {
    signal: Arc<Signal>,
}

#[derive(Default)]
struct Signal {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    urgency: Urgency,
    rounds_begun: u64,
    rounds_done: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    #[default]
    Idle,
    /// After a batch has gathered.
    Soon,
    /// At once, except during a back-off.
    Now,
    Flush,
    End,
}

/// When a round wants the next one.
pub(crate) enum NextRound {
    OnDemand,
    Soon,
    AfterBackoff(Duration),
}

/// The workers whose handles are gone, until their threads end.
static ENDING: Mutex<Vec<Weak<Signal>>> = Mutex::new(Vec::new());

/// Waits for a round of each worker, and for the last round of all that are ending.
pub(crate) fn flush<'a>(workers: impl Iterator<Item = &'a Worker>) {
    let mut signals: Vec<_> = workers.map(|worker| worker.signal.clone()).collect();
    signals.extend(lock(&ENDING).iter().filter_map(Weak::upgrade));
    let rounds: Vec<_> = signals
        .iter()
        .map(|signal| signal.raise(Urgency::Flush))
        .collect();
    let deadline = Instant::now() + LAST_ROUND_TIME_MAX;
    let is_done = |(signal, round): (&Arc<Signal>, u64)| signal.wait_for(round, deadline);
    if !signals.iter().zip(rounds).all(is_done) {
        tracing::warn!("a disk or a collector is too slow for the last access log lines or spans");
    }
}

impl Worker {
    pub fn start(
        name: &str,
        gather_time: Duration,
        mut round: Box<dyn FnMut(Urgency) -> NextRound + Send>,
    ) -> io::Result<Worker> {
        let signal = Arc::<Signal>::default();
        let worker = Worker {
            signal: signal.clone(),
        };
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                let mut next = NextRound::OnDemand;
                let mut urgency = Urgency::Idle;
                while urgency != Urgency::End {
                    urgency = signal.begin_round(&next, gather_time);
                    next = round(urgency);
                    signal.end_round(urgency);
                }
            })?;
        Ok(worker)
    }

    pub fn wake(&self, urgency: Urgency) {
        self.signal.raise(urgency);
    }

    #[cfg(test)]
    pub fn flush(&self) {
        let deadline = Instant::now() + Duration::from_secs(60);
        assert!(
            self.signal
                .wait_for(self.signal.raise(Urgency::Flush), deadline)
        );
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.wake(Urgency::End);
        let mut ending = lock(&ENDING);
        ending.retain(|signal| signal.strong_count() > 0);
        ending.push(Arc::downgrade(&self.signal));
    }
}

impl Signal {
    /// Returns the number of the round that will see what is in the queue now.
    fn raise(&self, urgency: Urgency) -> u64 {
        let mut state = lock(&self.state);
        if urgency > state.urgency {
            state.urgency = urgency;
            self.changed.notify_all();
        }
        state.rounds_begun + 1
    }

    fn begin_round(&self, next: &NextRound, gather_time: Duration) -> Urgency {
        let mut state = lock(&self.state);
        if matches!(next, NextRound::OnDemand) {
            let woken = self
                .changed
                .wait_while(state, |state| state.urgency == Urgency::Idle);
            state = woken.unwrap_or_else(PoisonError::into_inner);
        }
        let (time, enough) = match next {
            NextRound::OnDemand | NextRound::Soon => (gather_time, Urgency::Now),
            NextRound::AfterBackoff(time) => (*time, Urgency::Flush),
        };
        let woken = self
            .changed
            .wait_timeout_while(state, time, |state| state.urgency < enough);
        let (mut state, _) = woken.unwrap_or_else(PoisonError::into_inner);
        state.rounds_begun += 1;
        std::mem::take(&mut state.urgency)
    }

    fn end_round(&self, urgency: Urgency) {
        let mut state = lock(&self.state);
        state.rounds_done = if urgency == Urgency::End {
            u64::MAX
        } else {
            state.rounds_begun
        };
        self.changed.notify_all();
    }

    /// False if the deadline comes first.
    fn wait_for(&self, round: u64, deadline: Instant) -> bool {
        let time = deadline.saturating_duration_since(Instant::now());
        let is_open = |state: &mut State| state.rounds_done < round;
        let woken = self
            .changed
            .wait_timeout_while(lock(&self.state), time, is_open);
        woken.is_ok_and(|(state, _)| state.rounds_done >= round)
    }
}

/// Well within the time that service managers give a process to end.
const LAST_ROUND_TIME_MAX: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_flush_leaves_other_workers_alone() {
        let (sender, rounds) = mpsc::channel();
        let [own, other] = ["own", "other"].map(|name| {
            let sender = sender.clone();
            let round = move |urgency| {
                let _ = sender.send((name, urgency));
                NextRound::OnDemand
            };
            Worker::start(name, Duration::ZERO, Box::new(round)).unwrap()
        });
        flush([&own].into_iter());
        assert_eq!(rounds.recv(), Ok(("own", Urgency::Flush)));
        drop(other);
        assert_eq!(rounds.recv(), Ok(("other", Urgency::End)));
    }
}
