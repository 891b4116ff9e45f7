//! Decides how long a client may wait for its response after a *half-close*, in which it closes its
//! sending side. Such a client may still be reading, or may be gone.
//!
//! If the instance stays silent for a short time, the half-close is passed on to it, so that it
//! decides as it would without a proxy. After the rest of `half_close_timeout`, the proxy gives up.
//!
//! Source: RFC 9112, section 9.6.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use crate::proxy::connection::Http1Link;

/// How long the proxy waits before it passes a client's half-close to the instance. Many servers
/// drop a request when they see a half-close, and most responses arrive within this time.
const HALF_CLOSE_DELAY: Duration = Duration::from_secs(1);

/// Measures the instance's silence after a client's half-close.
pub struct HalfCloseTimer {
    timeout: Duration,
    /// `None` until the first poll after a restart.
    silence: Option<Pin<Box<Sleep>>>,
}

impl HalfCloseTimer {
    pub fn new(half_close_timeout: Duration) -> HalfCloseTimer {
        HalfCloseTimer {
            timeout: half_close_timeout,
            silence: None,
        }
    }

    /// Call this whenever the client has received a part of its response.
    pub fn restart(&mut self) {
        self.silence = None;
    }

    /// Becomes ready when the proxy should give up on the response.
    pub fn poll_expired(&mut self, link: &Http1Link, context: &mut Context<'_>) -> Poll<()> {
        if self.timeout.is_zero() {
            return Poll::Ready(());
        }
        // If more requests follow the current one, its instance must not see the half-close.
        if !link.has_client_closed() {
            return self.poll_silence(self.timeout, context);
        }
        let first_wait = HALF_CLOSE_DELAY.min(self.timeout / 2);
        if link.should_forward_close() {
            let second_wait = self.timeout - first_wait;
            return self.poll_silence(second_wait, context);
        }

        ready!(self.poll_silence(first_wait, context));
        link.should_forward_close.set(true);
        self.restart();
        // The next poll lets the request see the flag, and starts the second wait.
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn poll_silence(&mut self, wait: Duration, context: &mut Context<'_>) -> Poll<()> {
        let silence = self.silence.get_or_insert_with(|| Box::pin(sleep(wait)));
        silence.as_mut().poll(context)
    }
}
