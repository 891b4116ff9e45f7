//! Sends pushes on a connection's stream, and waits for their acknowledgements.
//!
//! Clients do not poll, so a lost push would never be repaired. If one is not acknowledged, the
//! connection is therefore closed. The client then reconnects, and gets everything again.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use h2::SendStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::messages::Push;

/// How long a client may take to acknowledge a push. Nacos drops a silent client after this time.
const ACK_TIME_MAX: Duration = Duration::from_secs(25);

#[derive(Default)]
pub struct Pushes {
    state: Mutex<State>,
    /// Cancelled when the connection must be closed.
    pub broken: CancellationToken,
}

#[derive(Default)]
struct State {
    /// `None` until the client has opened its stream.
    stream: Option<SendStream<Bytes>>,
    last_id: u64,
    unacknowledged: BTreeMap<u64, oneshot::Sender<()>>,
}

impl Pushes {
    /// Sets the stream. Returns false if the connection already has one.
    pub fn open(&self, stream: SendStream<Bytes>) -> bool {
        let mut state = self.state();
        let is_first = state.stream.is_none();
        if is_first {
            state.stream = Some(stream);
        }
        is_first
    }

    pub fn is_open(&self) -> bool {
        self.state().stream.is_some()
    }

    /// Sends a push that clients do not acknowledge.
    pub fn announce(&self, push: &Push<'_>) {
        let no_id = 0;
        self.state().send(push.encode(no_id));
    }

    /// Sends a push at once. The future completes when the client has acknowledged it. A caller
    /// waits for that before its next push, which limits what a slow client makes the agent buffer.
    pub fn send(&self, push: &Push<'_>) -> impl Future<Output = ()> + use<'_> {
        let (sender, acknowledged) = oneshot::channel();
        let mut state = self.state();
        state.last_id += 1;
        let id = state.last_id;
        // The subscription of an earlier push may have ended before its acknowledgement.
        state.unacknowledged.retain(|_, sender| !sender.is_closed());
        state.unacknowledged.insert(id, sender);
        state.send(push.encode(id));
        async move {
            if timeout(ACK_TIME_MAX, acknowledged).await.is_err() {
                self.broken.cancel();
            }
        }
    }

    pub fn acknowledge(&self, request_id: &str) {
        let Ok(id) = request_id.parse() else { return };
        if let Some(sender) = self.state().unacknowledged.remove(&id) {
            let _ = sender.send(());
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// A message that cannot be sent is never acknowledged, which closes the connection.
    fn send(&mut self, frame: Bytes) {
        if let Some(stream) = &mut self.stream {
            let is_last = false;
            let _ = stream.send_data(frame, is_last);
        }
    }
}
