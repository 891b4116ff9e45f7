//! The memory that all client agents of a server share.

use std::io;
use std::sync::Arc;

use tokio::io::AsyncRead;
use tokio::sync::Semaphore;
use tribune_rpc::frame;

use super::AGENTS_MAX;

/// The maximum bytes of the requests of all agents that have no answer, without waiting queries,
/// which the server limits itself.
const REQUESTS_BYTES_MAX: usize = 256 << 20;

/// Memory for a request that arrives is reserved in steps of this size.
const ARRIVAL_STEP_BYTES: usize = 16 << 10;

/// The memory for requests that arrive: a step for each agent. So none can keep all others waiting
/// by a long request that it does not send.
const ARRIVAL_BYTES_MAX: usize = AGENTS_MAX * ARRIVAL_STEP_BYTES;

/// The maximum bytes of long answers, each counted once for all agents.
const ANSWERS_BYTES_MAX: usize = 256 << 20;

/// The maximum bytes of the streams of all agents.
const STREAMS_BYTES_MAX: usize = 512 << 20;

/// The memory for all agents, in bytes.
#[derive(Clone)]
pub(crate) struct AgentsMemory {
    /// For requests that arrive.
    arriving: Arc<Semaphore>,
    /// For requests without an answer.
    pub requests: Arc<Semaphore>,
    /// For long answers.
    pub answers: Arc<Semaphore>,
    pub streams: Arc<Semaphore>,
}

impl AgentsMemory {
    pub(crate) fn new() -> AgentsMemory {
        AgentsMemory {
            arriving: Arc::new(Semaphore::new(ARRIVAL_BYTES_MAX)),
            requests: Arc::new(Semaphore::new(REQUESTS_BYTES_MAX)),
            answers: Arc::new(Semaphore::new(ANSWERS_BYTES_MAX)),
            streams: Arc::new(Semaphore::new(STREAMS_BYTES_MAX)),
        }
    }

    /// Reads the content of a frame.
    pub(super) async fn read(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        length: usize,
    ) -> io::Result<Vec<u8>> {
        if length <= ARRIVAL_STEP_BYTES {
            return frame::read_content(reader, length).await;
        }
        let mut content = Vec::new();
        let mut reserved = Vec::new();
        while content.len() < length {
            let step = ARRIVAL_STEP_BYTES.min(length - content.len());
            let permit = self
                .arriving
                .acquire_many(u32::try_from(step).unwrap_or(u32::MAX))
                .await;
            reserved.push(permit.map_err(io::Error::other)?);
            content.extend_from_slice(&frame::read_content(reader, step).await?);
        }
        Ok(content)
    }
}
