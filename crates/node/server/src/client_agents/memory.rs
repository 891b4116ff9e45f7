//! The memory budgets that all client agents of a server share.

use std::io;
use std::sync::Arc;

use tokio::io::AsyncRead;
use tokio::sync::Semaphore;
use tribune_rpc::frame;

use super::AGENTS_MAX;

/// The maximum total size of the unanswered requests of all agents. Blocking queries do not count,
/// because the server limits them separately.
const REQUESTS_BYTES_MAX: usize = 256 << 20;

/// The memory for an incoming request is reserved in steps of this size, as its bytes arrive.
const ARRIVAL_STEP_BYTES: usize = 16 << 10;

/// The total memory for requests whose bytes are still arriving. A request reserves this memory in
/// chunks of `ARRIVAL_STEP_BYTES` as its bytes come in, and there is room for one chunk for every
/// agent. So an agent cannot block the others by announcing a long request and then not sending it.
const ARRIVAL_BYTES_MAX: usize = AGENTS_MAX * ARRIVAL_STEP_BYTES;

/// The maximum memory for the encoded answers that this server holds for client agents. Only
/// answers with more than about 64 KiB of rows count. An answer that several agents share counts
/// once.
const ANSWERS_BYTES_MAX: usize = 256 << 20;

/// The maximum memory for the streams of all agents together.
const STREAMS_BYTES_MAX: usize = 512 << 20;

/// The memory budgets that all agents share. Each semaphore has one permit per byte.
#[derive(Clone)]
pub(crate) struct AgentsMemory {
    /// Limits the memory for requests that have only partly been received. One permit stands for
    /// one byte.
    arriving: Arc<Semaphore>,
    /// The budget for requests that have not been answered yet.
    pub requests: Arc<Semaphore>,
    /// The budget for long answers.
    pub answers: Arc<Semaphore>,
    /// The budget for the streams that send changes of the state to agents.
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

    /// Reads a frame's content, which has `length` bytes. For a long frame, memory is reserved from
    /// the shared budget one chunk at a time, as the bytes arrive.
    pub(super) async fn read(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        length: usize,
    ) -> io::Result<Vec<u8>> {
        if length <= ARRIVAL_STEP_BYTES {
            return frame::read_content(reader, length).await;
        }
        let mut content = Vec::new();
        // Each chunk of the frame takes semaphore permits from the memory budget for partly
        // received requests. Keep all permits until the frame is complete, because the chunks stay
        // in memory until then.
        let mut permits = Vec::new();
        while content.len() < length {
            let step_bytes = ARRIVAL_STEP_BYTES.min(length - content.len());
            let permit = self
                .arriving
                .acquire_many(u32::try_from(step_bytes).unwrap_or(u32::MAX))
                .await;
            permits.push(permit.map_err(io::Error::other)?);
            content.extend_from_slice(&frame::read_content(reader, step_bytes).await?);
        }
        Ok(content)
    }
}
