//! What a connection with HTTP/1 and its requests tell each other, past hyper.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use hyper::{HeaderMap, StatusCode};

#[derive(Debug, Default)]
pub struct Http1Link {
    interim: Mutex<Vec<u8>>,
    has_interim: AtomicBool,
    /// True while hyper has more to write.
    pub(super) is_writing: AtomicBool,
    /// True from the head of a request until hyper has all of its answer.
    is_answering: AtomicBool,
    pub(super) has_ended: AtomicBool,
    pub(super) has_half_closed: AtomicBool,
    pub(super) needs_reset: AtomicBool,
}

impl Http1Link {
    /// Source: RFC 9110, section 15.2.
    pub fn add_interim(&self, status: StatusCode, headers: &HeaderMap) {
        let reason = status.canonical_reason().unwrap_or_default();
        let mut answer = format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).into_bytes();
        for (name, value) in headers {
            answer.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        answer.extend(b"\r\n");
        let mut waiting = self.interim.lock().unwrap_or_else(PoisonError::into_inner);
        // They are only hints. An instance could send them without an end.
        if waiting.len() + answer.len() <= INTERIM_BYTES_MAX {
            waiting.extend(answer);
            self.has_interim.store(true, Relaxed);
        }
    }

    /// The last answer comes next. hyper appends it to an earlier one that is still under way, so
    /// that there is no place for others between them.
    pub fn end_interim(&self) {
        if self.is_writing.load(Relaxed) {
            drop(self.take_interim());
        }
    }

    pub fn set_answering(&self, is_answering: bool) {
        self.is_answering.store(is_answering, Relaxed);
    }

    /// True as soon as the client has closed its side.
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Relaxed)
    }

    /// True if the client has closed its side, and its answer has stalled since. It may be gone, or
    /// may still wait.
    pub fn has_half_closed(&self) -> bool {
        self.has_half_closed.load(Relaxed)
    }

    /// For an answer that ends with its connection, so that a part would look like the whole.
    ///
    /// Source: RFC 9112, section 8.
    pub fn reset_unless_complete(&self) {
        self.needs_reset.store(true, Relaxed);
    }

    pub(super) fn take_interim(&self) -> Bytes {
        if !self.has_interim.load(Relaxed) {
            return Bytes::new();
        }
        self.has_interim.store(false, Relaxed);
        std::mem::take(&mut *self.interim.lock().unwrap_or_else(PoisonError::into_inner)).into()
    }

    pub(super) fn is_busy(&self) -> bool {
        self.is_answering.load(Relaxed) || self.is_writing.load(Relaxed)
    }
}

const INTERIM_BYTES_MAX: usize = 64 << 10;
