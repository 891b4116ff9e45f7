//! The requests of one xDS stream, and the memory that they take.

use std::pin::pin;
use std::sync::Arc;

use bytes::BytesMut;
use h2::RecvStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tribune_mesh_control::memory::{self, Holder, Reservation};
use tribune_xds::Session;
use tribune_xds::wire::{Protocol, Request};

use super::status::{Code, Status};

/// The memory of a stream that has asked for nothing.
const STREAM_BYTES: usize = 12 << 10;
/// For the incomplete first requests of all streams, whose tokens are not checked yet. They count
/// against the budget too, but must not fill that of a large agent.
pub(super) const OPENING_BYTES_MAX: usize = 128 << 20;

pub(super) struct Requests {
    pub protocol: Protocol,
    body: RecvStream,
    received: BytesMut,
    /// So many of the received bytes still count against the client's window.
    unreleased_bytes: usize,
    /// What the stream keeps of the client's description, and of its names.
    client_bytes: usize,
    session_bytes: usize,
    memory: Reservation,
    /// Its part of [`OPENING_BYTES_MAX`]. None after its first request.
    opening: Option<OwnedSemaphorePermit>,
}

impl Requests {
    pub fn new(
        protocol: Protocol,
        body: RecvStream,
        token: &str,
        opening: &Arc<Semaphore>,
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
            opening: Some(take_opening(opening, 0)?),
        })
    }

    /// Nothing is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<Request, Status> {
        tokio::task::consume_budget().await;
        loop {
            if let Some(request) = self.protocol.take_request(&mut self.received)? {
                self.opening = None;
                return Ok(request);
            }
            self.body
                .flow_control()
                .release_capacity(std::mem::take(&mut self.unreleased_bytes))?;
            let part = self.body.data().await.ok_or(Status::CLOSED)??;
            self.add(&part)?;
        }
    }

    /// Takes up to a window of bytes while `work` runs. In h2 they would not be counted, and each
    /// frame would take hundreds of bytes more.
    pub async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Status> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return Ok(result),
                Some(Ok(part)) = self.body.data() => self.add(&part)?,
            }
        }
    }

    /// Counts the names of services that the stream keeps until it ends.
    pub fn count_names(&mut self, names: &[String]) {
        self.client_bytes += names
            .iter()
            .map(|name| 2 * size_of::<String>() + name.len())
            .sum::<usize>();
    }

    /// To be called after a session has received a request.
    pub fn count_session(&mut self, session: &Session) -> Result<(), Status> {
        self.session_bytes = session.bytes();
        self.reserve()
    }

    fn add(&mut self, part: &[u8]) -> Result<(), Status> {
        if let Some(opening) = &mut self.opening {
            opening.merge(take_opening(opening.semaphore(), part.len())?);
        }
        self.unreleased_bytes += part.len();
        self.received.extend_from_slice(part);
        self.reserve()
    }

    fn reserve(&mut self) -> Result<(), Status> {
        Ok(self
            .memory
            .resize(self.client_bytes + self.session_bytes + self.received.capacity())?)
    }
}

fn take_opening(all: &Arc<Semaphore>, bytes: usize) -> Result<OwnedSemaphorePermit, Status> {
    all.clone()
        .try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX))
        .map_err(|_| {
            let mib = OPENING_BYTES_MAX >> 20;
            let why =
                format!("the streams that are starting have sent more than {mib} MiB: try again");
            Status::new(Code::Unavailable, why)
        })
}
