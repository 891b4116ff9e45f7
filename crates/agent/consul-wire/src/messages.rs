//! Cuts the bytes of a stream into MessagePack values.
//! Invariant: memory grows with the bytes that arrive, never with a length that a peer claims.

use std::future::{pending, poll_fn};
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::timeout;
use tribune_http_server::body::{BODY_BYTES_FREE, BODY_ROOM_TIME_MAX};
use tribune_http_server::memory::{MemoryBudget, Reservation, Transfer, held};

use crate::RpcError;
use crate::memory::ARGUMENTS_BUSY;
use crate::msgpack::scan::Scanner;

/// The longest pause within a call. Other streams of the connection may have their turn first.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The most bytes of one read.
const CHUNK_BYTES: usize = 8 << 10;
/// The size of the first read, which fits most calls. The adapter for yamux zeroes it each time.
const FIRST_CHUNK_BYTES: usize = 1 << 10;

pub struct MessageReader<R> {
    input: R,
    /// What has arrived, from the start of the next value.
    buffer: Vec<u8>,
    /// Long values share it with the bodies of HTTP requests.
    budget: Arc<MemoryBudget>,
    address: SocketAddr,
}

/// The memory of a long value.
struct Memory {
    reservation: Reservation,
    transfer: Arc<Transfer>,
}

impl<R: AsyncRead + Unpin> MessageReader<R> {
    pub fn new(input: R, budget: Arc<MemoryBudget>, address: SocketAddr) -> MessageReader<R> {
        MessageReader {
            input,
            buffer: Vec::new(),
            budget,
            address,
        }
    }

    /// Waits for the first byte of a value. False if the stream ends first.
    ///
    /// # Errors
    /// If the stream fails.
    pub async fn has_more(&mut self) -> io::Result<bool> {
        Ok(!self.buffer.is_empty() || self.receive(FIRST_CHUNK_BYTES).await? > 0)
    }

    /// The next value. One that is refused is skipped, so that the stream can go on.
    ///
    /// # Errors
    /// If the stream fails, ends or pauses within the value, or does not contain MessagePack.
    pub async fn value(&mut self, bytes_max: usize) -> io::Result<Result<Bytes, RpcError>> {
        let mut scanner = Scanner::default();
        let mut memory = None::<Memory>;
        let mut refusal = None;
        loop {
            let end = scanner.advance(&self.buffer).map_err(invalid)?;
            if refusal.is_none() && scanner.bytes_min() > bytes_max {
                refusal = Some(RpcError::TooLarge { bytes_max });
            }
            if let Some(end) = end {
                let rest = self.buffer.split_off(end);
                let value = std::mem::replace(&mut self.buffer, rest);
                return Ok(match (refusal, memory) {
                    (Some(refusal), _) => Err(refusal),
                    (None, None) => Ok(value.into()),
                    (None, Some(Memory { reservation, .. })) => {
                        reservation.client_is_done();
                        Ok(held(value, reservation))
                    }
                });
            }
            if refusal.is_none() && !Box::pin(self.reserve(&mut memory)).await {
                refusal = Some(RpcError::Busy(ARGUMENTS_BUSY.to_owned()));
            }
            if refusal.is_some() {
                scanner.discard(&mut self.buffer);
                self.buffer.shrink_to_fit();
                memory = None;
            }
            self.receive_rest(memory.as_ref().map(|memory| &*memory.transfer))
                .await?;
        }
    }

    /// False if the buffer is long, and the budget has no room for it.
    async fn reserve(&mut self, memory: &mut Option<Memory>) -> bool {
        if self.buffer.len() <= BODY_BYTES_FREE {
            return true;
        }
        let memory = memory.get_or_insert_with(|| {
            let transfer = Arc::new(Transfer::of(self.address));
            Memory {
                reservation: self.budget.reservation(&transfer),
                transfer,
            }
        });
        memory
            .reservation
            .grow_to_within(self.buffer.capacity(), BODY_ROOM_TIME_MAX)
            .await
    }

    /// Receives more of a value that has begun.
    async fn receive_rest(&mut self, transfer: Option<&Transfer>) -> io::Result<()> {
        let gives_way = async {
            match transfer {
                Some(transfer) => transfer.gives_way().await,
                None => pending().await,
            }
        };
        let bytes = tokio::select! {
            biased;
            bytes = timeout(SILENCE_MAX, self.receive(CHUNK_BYTES)) => bytes??,
            () = gives_way => return Err(ErrorKind::TimedOut.into()),
        };
        if let Some(transfer) = transfer {
            transfer.moved(bytes);
        }
        if bytes == 0 {
            Err(ErrorKind::UnexpectedEof.into())
        } else {
            Ok(())
        }
    }

    /// Returns once the peer has closed its side. What it sends until then stays for later.
    ///
    /// # Errors
    /// If the stream fails, or the peer sends much before it has its reply.
    pub async fn closed(&mut self) -> io::Result<()> {
        while self.receive(FIRST_CHUNK_BYTES).await? > 0 {
            if self.buffer.len() > BODY_BYTES_FREE {
                return Err(invalid(
                    "the agent sends further calls before it has its reply",
                ));
            }
        }
        Ok(())
    }

    /// The next bytes of whatever follows the values; none at the end of the stream.
    ///
    /// # Errors
    /// If the stream fails or pauses.
    pub async fn raw(&mut self) -> io::Result<Option<Bytes>> {
        let has_more =
            !self.buffer.is_empty() || timeout(SILENCE_MAX, self.receive(CHUNK_BYTES)).await?? > 0;
        Ok(has_more.then(|| std::mem::take(&mut self.buffer).into()))
    }

    /// Reads once. A stream that waits holds no buffer for that.
    async fn receive(&mut self, bytes_max: usize) -> io::Result<usize> {
        poll_fn(|context| {
            let mut chunk = [MaybeUninit::uninit(); CHUNK_BYTES];
            let (chunk, _) = chunk.split_at_mut(bytes_max.min(CHUNK_BYTES));
            let mut chunk = ReadBuf::uninit(chunk);
            ready!(Pin::new(&mut self.input).poll_read(context, &mut chunk))?;
            self.buffer.extend_from_slice(chunk.filled());
            Poll::Ready(Ok(chunk.filled().len()))
        })
        .await
    }
}

pub fn invalid(why: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.to_string())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, DuplexStream, duplex};

    use super::*;
    use crate::msgpack::encode;

    fn reader(budget: &Arc<MemoryBudget>) -> (MessageReader<DuplexStream>, DuplexStream) {
        let (input, sender) = duplex(1 << 20);
        (
            MessageReader::new(input, budget.clone(), ([127, 0, 0, 1], 1).into()),
            sender,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_value_is_skipped_and_a_long_one_holds_its_memory() {
        let budget = MemoryBudget::new(200_000);
        let (mut reader, mut sender) = reader(&budget);
        let values = [50_000, 300_000, 300_000, 1].map(|bytes| encode(&"x".repeat(bytes)).unwrap());
        sender.write_all(&values.concat()).await.unwrap();
        let long = reader.value(100_000).await.unwrap().unwrap();
        assert!(long == values[0] && budget.held_bytes() >= 40_000);
        drop(long);
        let too_large = RpcError::TooLarge { bytes_max: 100_000 };
        assert_eq!(reader.value(100_000).await.unwrap(), Err(too_large));
        assert!(matches!(
            reader.value(1 << 20).await.unwrap(),
            Err(RpcError::Busy(_))
        ));
        assert_eq!(reader.value(10).await.unwrap().unwrap(), values[3]);
        assert_eq!(budget.held_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_claimed_length_takes_no_memory_and_a_pause_ends_the_stream() {
        let (mut reader, mut sender) = reader(&MemoryBudget::new(0));
        sender
            .write_all(&[0xdb, 0, 0x30, 0, 0, b'x'])
            .await
            .unwrap();
        assert_eq!(
            reader.value(4 << 20).await.unwrap_err().kind(),
            ErrorKind::TimedOut
        );
        assert!(reader.buffer.capacity() < 100);
    }
}
