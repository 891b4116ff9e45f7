//! Limits the number of client connections and HTTP/2 requests. While new clients wait for this
//! limit, the proxy disconnects clients that are idle or have stopped reading.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::limits::Limits;

/// Counts the client connections and HTTP/2 requests of all threads against `max_connections`.
#[derive(Debug, Default)]
pub struct ConnectionLimiter {
    /// The number of permits that exist.
    used: AtomicU32,
    /// The maximum number of permits.
    limit: AtomicU32,
    /// Wakes one waiting client when a permit is dropped.
    freed: Notify,
    /// Tells the worker threads that a client needs a permit, so that they close idle connections.
    wanted: Notify,
    warned_at: Mutex<Option<Instant>>,
}

/// Reserves capacity for one client connection or one HTTP/2 request, until it is dropped.
#[derive(Debug)]
pub struct Permit(Arc<ConnectionLimiter>);

/// Limits how long a client may go without reading its response.
#[derive(Clone, Debug)]
pub struct PauseLimit {
    pub limiter: Arc<ConnectionLimiter>,
    /// How long a client may read nothing before it is disconnected. Zero disables this timeout.
    /// Even then, a proxy at its connection limit disconnects clients that have read nothing for
    /// `PAUSE_WHEN_FULL_MAX`.
    pub send_timeout: Duration,
}

impl ConnectionLimiter {
    /// Changes the limit. Lowering it does not revoke any existing permit.
    pub fn resize(&self, size: u32) {
        self.limit.store(size, Relaxed);
    }

    /// Waits until a permit is available, and takes it.
    pub async fn acquire(self: &Arc<ConnectionLimiter>) -> Permit {
        loop {
            if let Some(permit) = self.try_acquire() {
                return permit;
            }
            // Retry periodically, because connections that are busy now may become idle, and each
            // attempt asks the threads to close idle ones.
            let _ = timeout(RETRY_INTERVAL, self.freed.notified()).await;
        }
    }

    /// Takes a permit. If none is free, asks the threads to close idle connections and returns
    /// `None`.
    pub fn try_acquire(self: &Arc<ConnectionLimiter>) -> Option<Permit> {
        let increment_if_free = |used| (used < self.limit.load(Relaxed)).then_some(used + 1);
        let reserved = self.used.try_update(Relaxed, Relaxed, increment_if_free);
        if reserved.is_err() {
            self.report_full();
            return None;
        }
        Some(Permit(self.clone()))
    }

    /// Waits until a new connection or HTTP/2 request finds the proxy at its connection limit. Each
    /// worker thread waits here, and then closes idle client connections to make room.
    pub async fn wanted(&self) {
        self.wanted.notified().await;
    }

    fn report_full(&self) {
        self.wanted.notify_waiters();
        let mut warned_at = self
            .warned_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            let max_connections = self.limit.load(Relaxed);
            tracing::warn!(
                max_connections,
                "a proxy is full, so clients wait or are refused: raise the limit"
            );
        }
    }

    pub fn is_full(&self) -> bool {
        self.used.load(Relaxed) >= self.limit.load(Relaxed)
    }
}

impl Permit {
    pub fn pause_limit(&self, limits: &Limits) -> PauseLimit {
        PauseLimit {
            limiter: self.0.clone(),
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
    /// Returns true if a client that has read nothing for `pause` should be disconnected.
    pub fn is_over(&self, pause: Duration) -> bool {
        if pause >= PAUSE_WHEN_FULL_MAX && self.limiter.is_full() {
            return true;
        }
        !self.send_timeout.is_zero() && pause >= self.send_timeout
    }

    /// Returns how often the proxy should check whether to disconnect a client that has stopped
    /// reading its response. The check (`is_over`) must be repeated, because the allowed pause can
    /// become shorter when the proxy reaches its connection limit.
    pub fn interval(&self) -> Duration {
        if self.send_timeout.is_zero() {
            return PAUSE_WHEN_FULL_MAX / CHECKS_PER_PAUSE;
        }
        self.send_timeout.min(PAUSE_WHEN_FULL_MAX) / CHECKS_PER_PAUSE
    }

    /// Waits until a client that has stopped reading should be disconnected. The time without
    /// reading is counted from the first poll of this future.
    pub async fn end(&self) {
        let began = Instant::now();
        while !self.is_over(began.elapsed()) {
            sleep(self.interval()).await;
        }
    }
}

/// While a new client waits because the connection limit is reached, it retries at this interval.
/// Each retry asks the proxy's worker threads to close idle connections.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// While the proxy is at its connection limit, it disconnects any client that has read nothing for
/// this long. Otherwise, stalled clients could occupy all connections and lock out everyone else.
const PAUSE_WHEN_FULL_MAX: Duration = Duration::from_secs(60);
/// How many times per timeout period the proxy checks whether to disconnect a client that has
/// stopped reading. For example, a timeout of 60 seconds is checked every 15 seconds.
const CHECKS_PER_PAUSE: u32 = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_has_no_end_unless_the_proxy_is_full_or_a_timeout_is_set() {
        let limiter = Arc::<ConnectionLimiter>::default();
        let hour = Duration::from_secs(3600);
        limiter.resize(1);
        let pause_limit = PauseLimit {
            limiter: limiter.clone(),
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
        let _permit = limiter.try_acquire().unwrap();
        assert!(limiter.try_acquire().is_none());
        assert!(pause_limit.is_over(hour) && !pause_limit.is_over(Duration::from_secs(59)));
    }
}
