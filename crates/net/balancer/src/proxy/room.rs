//! The limit on connections and requests. If clients wait for room, those that are idle or have
//! stopped reading give way.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::limits::Limits;

/// The room of a balancer, for all its threads.
#[derive(Debug, Default)]
pub struct Room {
    used: AtomicU32,
    size: AtomicU32,
    freed: Notify,
    /// Tells the threads that somebody waits.
    wanted: Notify,
    warned_at: Mutex<Option<Instant>>,
}

/// Room for a connection of a client, or for a request of HTTP/2, until this is dropped.
#[derive(Debug)]
pub struct Permit(Arc<Room>);

/// How long a client may read nothing.
#[derive(Clone, Debug)]
pub struct PauseLimit {
    pub room: Arc<Room>,
    /// Zero for no limit while there is room.
    pub send_timeout: Duration,
}

impl Room {
    /// Nobody has to leave a smaller one.
    pub fn resize(&self, size: u32) {
        self.size.store(size, Relaxed);
    }

    /// Waits for room.
    pub async fn enter(self: &Arc<Room>) -> Permit {
        loop {
            if let Some(permit) = self.try_enter() {
                return permit;
            }
            // Connections that are busy now may be idle later.
            let _ = timeout(INTERVAL, self.freed.notified()).await;
        }
    }

    /// None if there is no room now.
    pub fn try_enter(self: &Arc<Room>) -> Option<Permit> {
        let one_more = |used| (used < self.size.load(Relaxed)).then_some(used + 1);
        let entered = self.used.fetch_update(Relaxed, Relaxed, one_more);
        entered
            .inspect_err(|_| self.ask_for_room())
            .ok()
            .map(|_| Permit(self.clone()))
    }

    /// Waits until somebody needs room.
    pub async fn wanted(&self) {
        self.wanted.notified().await;
    }

    fn ask_for_room(&self) {
        self.wanted.notify_waiters();
        let mut warned_at = self
            .warned_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            let max_connections = self.size.load(Relaxed);
            tracing::warn!(
                max_connections,
                "a proxy is full, so clients wait or are refused: raise the limit"
            );
        }
    }

    pub fn is_full(&self) -> bool {
        self.used.load(Relaxed) >= self.size.load(Relaxed)
    }
}

impl Permit {
    pub fn pause_limit(&self, limits: &Limits) -> PauseLimit {
        PauseLimit {
            room: self.0.clone(),
            send_timeout: limits.send_timeout,
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.used.fetch_sub(1, Relaxed);
        self.0.freed.notify_one();
    }
}

impl PauseLimit {
    pub fn is_over(&self, pause: Duration) -> bool {
        pause >= PAUSE_WHEN_FULL_MAX && self.room.is_full()
            || pause >= self.send_timeout && !self.send_timeout.is_zero()
    }

    /// How often to ask [`PauseLimit::is_over`].
    pub fn interval(&self) -> Duration {
        let limit = Some(self.send_timeout).filter(|time| !time.is_zero());
        limit.unwrap_or(Duration::MAX).min(PAUSE_WHEN_FULL_MAX) / 4
    }

    /// Waits until a pause that begins now is too long.
    pub async fn end(&self) {
        let began = Instant::now();
        while !self.is_over(began.elapsed()) {
            sleep(self.interval()).await;
        }
    }
}

/// How often idle connections are looked for.
const INTERVAL: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Otherwise clients could keep all others out, at no cost.
const PAUSE_WHEN_FULL_MAX: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_has_no_end_unless_the_room_is_full_or_a_timeout_is_set() {
        let room = Arc::<Room>::default();
        let hour = Duration::from_secs(3600);
        room.resize(1);
        let pause_limit = PauseLimit {
            room: room.clone(),
            send_timeout: Duration::ZERO,
        };
        assert!(!pause_limit.is_over(hour));
        assert!(
            PauseLimit {
                send_timeout: hour,
                ..pause_limit.clone()
            }
            .is_over(hour)
        );
        let _permit = room.try_enter().unwrap();
        assert!(room.try_enter().is_none());
        assert!(pause_limit.is_over(hour) && !pause_limit.is_over(Duration::from_secs(59)));
    }
}
