//! Reads the requests of one xDS stream, and accounts for the memory that they take.
//!
//! Two limits apply. Each stream reserves its memory from the mesh's budget. Until its first
//! request is complete, a stream also takes one permit for each received byte from a semaphore that
//! all streams share.

use std::pin::pin;
use std::sync::Arc;

use bytes::BytesMut;
use h2::RecvStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tribune_mesh_control::memory::{self, Holder, Reservation};
use tribune_xds::Session;
use tribune_xds::wire::{Protocol, Request};

use super::status::{Code, Status};

/// The memory that is reserved for a stream before it has requested any resources.
const STREAM_BYTES: usize = 12 << 10;
/// The most bytes that all xDS streams together may buffer while their first requests are still
/// incomplete. No token has been checked at that point. These bytes also count against the mesh's
/// memory budget, but without this separate limit, unauthenticated clients could use up that whole
/// budget.
pub(super) const OPENING_BYTES_MAX: usize = 128 << 20;

pub(super) struct Requests {
    pub protocol: Protocol,
    body: RecvStream,
    /// The received bytes that have not been decoded into requests yet.
    received: BytesMut,
    /// How many of the received bytes still count against the client's flow-control window.
    unreleased_bytes: usize,
    /// The memory for the stream itself, the client's token and the service names that it sent.
    client_bytes: usize,
    /// The memory of the xDS session, as of the last call of `count_session`.
    session_bytes: usize,
    memory: Reservation,
    /// One permit for each byte that this stream has received, or `None` once its first request is
    /// complete. All streams share [`OPENING_BYTES_MAX`] permits, which limits the memory that
    /// clients can occupy before their token has been checked.
    opening_permits: Option<OwnedSemaphorePermit>,
}

impl Requests {
    pub fn new(
        protocol: Protocol,
        body: RecvStream,
        token: &str,
        opening_budget: &Arc<Semaphore>,
    ) -> Result<Requests, Status> {
        let client_bytes = STREAM_BYTES + token.len();
        Ok(Requests {
            protocol,
            body,
            received: BytesMut::new(),
            unreleased_bytes: 0,
            client_bytes,
            session_bytes: 0,
            memory: memory::reserve(Holder::Connection, client_bytes)?,
            // `opening_budget` is a semaphore with one permit per byte. It limits how much data all
            // streams together may buffer before their first request is complete. This stream has
            // received nothing yet, so it starts with 0 permits.
            opening_permits: Some(take_opening_permits(opening_budget, 0)?),
        })
    }

    /// Waits for the next request. This is cancel safe: dropping the future loses no data.
    pub async fn next(&mut self) -> Result<Request, Status> {
        // Let other tasks run, even if many requests are already buffered.
        tokio::task::consume_budget().await;
        loop {
            if let Some(request) = self.protocol.take_request(&mut self.received)? {
                self.opening_permits = None;
                return Ok(request);
            }
            let consumed_bytes = std::mem::take(&mut self.unreleased_bytes);
            self.body.flow_control().release_capacity(consumed_bytes)?;
            let part = self.body.data().await.ok_or(Status::CLOSED)??;
            self.add(&part)?;
        }
    }

    /// Runs `work`, and meanwhile moves the bytes that the client sends into this stream's own
    /// buffer, where they count against the agent's memory limits. If the bytes stayed in h2's
    /// queue, no such limit would count them, and h2 would need hundreds of bytes of bookkeeping
    /// for each queued frame.
    pub async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Status> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return Ok(result),
                // If the client's stream has ended or failed, this pattern does not match.
                // `select!` then disables this branch, and waits for the other branch to finish.
                Some(Ok(part)) = self.body.data() => self.add(&part)?,
            }
        }
    }

    /// Adds the size of `names` to the memory that this stream is known to use. `names` are service
    /// names that the stream keeps until it ends.
    ///
    /// This only updates a counter. The memory is reserved from the budget later, when
    /// `count_session` is called or more bytes arrive.
    pub fn count_names(&mut self, names: &[String]) {
        let overhead_per_name = 2 * size_of::<String>();
        let text_bytes: usize = names.iter().map(String::len).sum();
        self.client_bytes += names.len() * overhead_per_name + text_bytes;
    }

    /// Reserves the memory that `session`, the xDS protocol state of this stream, currently uses.
    /// The memory comes from the agent's budget for the service mesh. Call this each time `session`
    /// has received a request.
    pub fn count_session(&mut self, session: &Session) -> Result<(), Status> {
        self.session_bytes = session.bytes();
        self.update_reservation()
    }

    /// Buffers received bytes, and counts them against the memory limits.
    fn add(&mut self, part: &[u8]) -> Result<(), Status> {
        if let Some(permits) = &mut self.opening_permits {
            let more_permits = take_opening_permits(permits.semaphore(), part.len())?;
            permits.merge(more_permits);
        }
        self.unreleased_bytes += part.len();
        self.received.extend_from_slice(part);
        self.update_reservation()
    }

    fn update_reservation(&mut self) -> Result<(), Status> {
        let bytes = self.client_bytes + self.session_bytes + self.received.capacity();
        Ok(self.memory.resize(bytes)?)
    }
}

/// Takes one permit per byte from `budget`. All streams share this budget, which limits the data
/// that they may buffer before their first request is complete.
fn take_opening_permits(
    budget: &Arc<Semaphore>,
    bytes: usize,
) -> Result<OwnedSemaphorePermit, Status> {
    budget
        .clone()
        .try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX))
        .map_err(|_| {
            let mib = OPENING_BYTES_MAX >> 20;
            let message =
                format!("the streams that are starting have sent more than {mib} MiB: try again");
            Status::new(Code::Unavailable, message)
        })
}
