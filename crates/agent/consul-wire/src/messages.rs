//! Splits the bytes of a stream into MessagePack values.
//!
//! A value longer than `BODY_BYTES_FREE` is charged to a memory budget while it arrives. If the
//! peer sends too slowly while other requests need that memory, the budget revokes the reservation
//! and the read fails. A value that is refused is still read to its end, and thrown away piece by
//! piece, so that the next value can be found.
//!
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
use tribune_http_server::body::BODY_BYTES_FREE;
use tribune_http_server::memory::{MemoryBudget, Reservation, Transfer, held};

use crate::RpcError;
use crate::memory::ARGUMENTS_BUSY;
use crate::msgpack::scan::Scanner;

/// The longest pause that is allowed in the middle of a call's data. It is generous because other
/// streams of the connection may be sending first.
pub const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long a call waits for more room in the memory budget. It is short because the call keeps
/// the memory that it already has while it waits.
const ROOM_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of bytes that one read from the stream returns.
const CHUNK_BYTES: usize = 8 << 10;
/// The size of the first read of a call, which is enough for most calls. It is small because the
/// adapter for yamux zeroes the buffer before each read.
const FIRST_CHUNK_BYTES: usize = 1 << 10;

/// Reads whole MessagePack values from a stream, within a size limit and a memory budget.
pub struct MessageReader<R> {
    input: R,
    /// The bytes that have been read from `input` but not yet handed to the caller. The buffer
    /// always starts at the beginning of a MessagePack value.
    buffer: Vec<u8>,
    /// The memory budget for large MessagePack values. The bodies of HTTP requests use the same
    /// budget.
    budget: Arc<MemoryBudget>,
    /// The address of the peer.
    address: SocketAddr,
}

/// The memory that is reserved for one large MessagePack value while it is read from the network.
struct BudgetShare {
    reservation: Reservation,
    /// Measures how fast the peer sends, and signals when the budget revokes `reservation`.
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

    /// Waits for the first byte of the next value. Returns false if the stream ends first.
    ///
    /// # Errors
    /// Fails if reading from the stream fails.
    pub async fn has_more(&mut self) -> io::Result<bool> {
        if !self.buffer.is_empty() {
            return Ok(true);
        }
        let received = self.receive(FIRST_CHUNK_BYTES).await?;
        Ok(received > 0)
    }

    /// Reads the next value. If the value exceeds `bytes_max` or the memory budget, it is skipped
    /// and the inner result is an error, so that the stream stays usable.
    ///
    /// # Errors
    /// Fails if the stream fails, ends or stalls within the value, or does not contain MessagePack.
    pub async fn value(&mut self, bytes_max: usize) -> io::Result<Result<Bytes, RpcError>> {
        let mut scanner = Scanner::default();
        // The memory that is reserved for the part of the value that has arrived.
        let mut memory = None::<BudgetShare>;
        // The first reason to refuse the value. Once it is set, the loop only skips the rest.
        let mut refusal = None;
        loop {
            let complete_len = scanner.advance(&self.buffer).map_err(invalid)?;
            if refusal.is_none() && scanner.bytes_min() > bytes_max {
                refusal = Some(RpcError::TooLarge { bytes_max });
            }
            if let Some(len) = complete_len {
                let rest = self.buffer.split_off(len);
                let value = std::mem::replace(&mut self.buffer, rest);
                return Ok(match refusal {
                    Some(refusal) => Err(refusal),
                    None => Ok(with_reservation(value, memory)),
                });
            }

            let is_kept = refusal.is_none() && Box::pin(self.reserve(&mut memory)).await;
            if !is_kept {
                refusal.get_or_insert_with(|| RpcError::Busy(ARGUMENTS_BUSY.to_owned()));
                // Throw away what has arrived of the refused value, and release its memory.
                scanner.discard(&mut self.buffer);
                self.buffer.shrink_to_fit();
                memory = None;
            }
            self.receive_rest(memory.as_ref().map(|memory| &*memory.transfer))
                .await?;
        }
    }

    /// Charges the buffer to the memory budget if it is long. Returns false if the budget is
    /// exhausted.
    async fn reserve(&mut self, memory: &mut Option<BudgetShare>) -> bool {
        if self.buffer.len() <= BODY_BYTES_FREE {
            return true;
        }
        let memory = memory.get_or_insert_with(|| {
            let transfer = Arc::new(Transfer::of(self.address));
            BudgetShare {
                reservation: self.budget.reservation(&transfer),
                transfer,
            }
        });
        memory
            .reservation
            .grow_to_within(self.buffer.capacity(), ROOM_TIME_MAX)
            .await
    }

    /// Receives the next bytes of a value that has partly arrived.
    async fn receive_rest(&mut self, transfer: Option<&Transfer>) -> io::Result<()> {
        let reservation_revoked = async {
            match transfer {
                Some(transfer) => transfer.gives_way().await,
                None => pending().await,
            }
        };
        let received = tokio::select! {
            biased;
            result = timeout(SILENCE_MAX, self.receive(CHUNK_BYTES)) => result??,
            () = reservation_revoked => return Err(ErrorKind::TimedOut.into()),
        };
        if let Some(transfer) = transfer {
            transfer.moved(received);
        }
        if received == 0 {
            Err(ErrorKind::UnexpectedEof.into())
        } else {
            Ok(())
        }
    }

    /// Returns once the peer has closed its side of the stream. Any bytes that arrive before then
    /// stay in the buffer for later reads.
    ///
    /// # Errors
    /// Fails if the stream fails, or if the peer sends more than `BODY_BYTES_FREE` bytes while it
    /// waits for its reply.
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

    /// Reads the next chunk of the raw data that follows the values, such as a snapshot archive.
    /// Returns `None` at the end of the stream.
    ///
    /// # Errors
    /// Fails if the stream fails or stalls.
    pub async fn raw(&mut self) -> io::Result<Option<Bytes>> {
        if self.buffer.is_empty() {
            let received = timeout(SILENCE_MAX, self.receive(CHUNK_BYTES)).await??;
            if received == 0 {
                return Ok(None);
            }
        }
        Ok(Some(std::mem::take(&mut self.buffer).into()))
    }

    /// Reads from the stream once, and appends the bytes to `self.buffer`. The read uses a chunk on
    /// the stack, so an idle stream holds no read buffer while it waits.
    async fn receive(&mut self, bytes_max: usize) -> io::Result<usize> {
        poll_fn(|context| {
            let mut storage = [MaybeUninit::uninit(); CHUNK_BYTES];
            let (usable, _) = storage.split_at_mut(bytes_max.min(CHUNK_BYTES));
            let mut chunk = ReadBuf::uninit(usable);
            ready!(Pin::new(&mut self.input).poll_read(context, &mut chunk))?;
            self.buffer.extend_from_slice(chunk.filled());
            Poll::Ready(Ok(chunk.filled().len()))
        })
        .await
    }
}

/// Converts a value that has fully arrived. Its share of the memory budget, if it has one, stays
/// reserved until the returned bytes are dropped.
fn with_reservation(value: Vec<u8>, memory: Option<BudgetShare>) -> Bytes {
    let Some(BudgetShare { reservation, .. }) = memory else {
        return value.into();
    };
    reservation.client_is_done();
    held(value, reservation)
}

/// Wraps an error in an `io::Error` of the kind `InvalidData`.
pub fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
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
