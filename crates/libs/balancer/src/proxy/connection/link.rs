//! The state that a client's HTTP/1 connection shares with its requests.
//!
//! A request queues its interim (1xx) responses here, and asks for the socket if it switches
//! protocols. The connection records here whether the client has closed its sending side.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};

use hyper::{HeaderMap, StatusCode};
use tokio::sync::oneshot;

use super::Upgraded;
use crate::proxy::http1::fields::put_field;

const INTERIM_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub struct Http1Link {
    /// The encoded interim (1xx) responses that wait to be sent.
    interim: RefCell<Vec<u8>>,
    /// True once the client has closed its sending side after the current request.
    pub(super) has_client_closed: Cell<bool>,
    /// True once the proxy should tell the instance that the client has closed its sending side.
    /// Many servers drop a request when they see that. So this is set only after the instance has
    /// sent no response data for a short time.
    pub(super) should_forward_close: Cell<bool>,
    /// True while the end of a complete response waits for the client to read.
    pub(super) is_delivering: Cell<bool>,
    /// The tunnel that waits for the client's socket.
    tunnel: Cell<Option<oneshot::Sender<Upgraded>>>,
    connection_task: OnceCell<Waker>,
}

impl Http1Link {
    /// Queues an interim (1xx) response for the client.
    ///
    /// Source: RFC 9110, section 15.2.
    pub fn add_interim(&self, status: StatusCode, headers: &HeaderMap) {
        let reason = status.canonical_reason().unwrap_or_default();
        let mut encoded = format!("HTTP/1.1 {} {reason}\r\n", status.as_str()).into_bytes();
        for (name, value) in headers {
            put_field(name, value.as_bytes(), &mut encoded);
        }
        encoded.extend(b"\r\n");
        let mut waiting = self.interim.borrow_mut();
        // Interim responses are only hints, and an instance could send them endlessly, so those
        // beyond the limit are dropped.
        if waiting.len() + encoded.len() <= INTERIM_BYTES_MAX {
            waiting.extend(encoded);
        }
    }

    /// Returns true if the client has closed its sending side after the current request.
    pub fn has_client_closed(&self) -> bool {
        self.has_client_closed.get()
    }

    /// Returns true if the client has closed its sending side, and the proxy has then had no
    /// response data to send to it for a while. The client may be gone, or may still be waiting.
    pub fn should_forward_close(&self) -> bool {
        self.should_forward_close.get()
    }

    /// Asks for the client's socket, which arrives once `101 Switching Protocols` has been sent.
    /// The receiver fails if the client gets another response, or if its connection ends before.
    pub fn request_socket(&self) -> oneshot::Receiver<Upgraded> {
        let (sender, receiver) = oneshot::channel();
        self.tunnel.set(Some(sender));
        receiver
    }

    /// Takes the sender for the socket, if the current request has asked for it.
    pub(super) fn take_socket_request(&self) -> Option<oneshot::Sender<Upgraded>> {
        self.tunnel.take()
    }

    /// Records that the calling task is the one that serves the connection's requests.
    pub(super) async fn set_connection_task(&self) {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        self.connection_task.get_or_init(|| task);
    }

    pub(super) fn wake_connection(&self) {
        if let Some(task) = self.connection_task.get() {
            task.wake_by_ref();
        }
    }

    pub(super) fn has_interim(&self) -> bool {
        !self.interim.borrow().is_empty()
    }

    pub(super) fn move_interim_to(&self, output: &mut Vec<u8>) {
        output.extend(self.interim.take());
    }
}
