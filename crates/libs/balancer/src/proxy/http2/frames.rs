//! A layer between a socket and h2. It paces incoming frames, so that ordinary traffic does not
//! look like a flood to h2, and it observes facts about the peer that h2 does not expose.
//!
//! h2 reads everything that has arrived before any stream gets a turn, and stores 250 bytes for
//! each frame. It also closes a connection at the 101st empty DATA frame.
//!
//! Incoming bytes are therefore buffered here, and passed to h2 only after their frame's header has
//! been inspected. A *turn* ends after `FRAMES_PER_TURN` frames, when the task yields to others.
//! Source: RFC 9113, sections 4.1 and 5.5.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

/// The connection preface, which every HTTP/2 client sends first.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The size of a frame's header.
const FRAME_HEADER_BYTES: usize = 9;
// The frame types that are inspected.
const DATA: u8 = 0;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
/// The id of the setting that limits the size of headers.
const MAX_HEADER_LIST_SIZE: u8 = 6;
/// A frame type that HTTP/2 does not define, and that h2 therefore skips.
const IGNORED: u8 = 0xee;
const FRAMES_PER_TURN: usize = 256;
/// The size of a read, which matches one TLS record and the default maximum size of a frame.
const READ_BYTES: usize = 16 << 10;

/// A stream id has 31 bits. The bit before them is reserved, and a receiver must ignore it.
const STREAM_ID_MASK: u32 = u32::MAX >> 1;

/// Wraps a socket, and limits how many HTTP/2 frames h2 can read from it before the task yields.
pub struct PacedFrames<S> {
    stream: S,
    /// The bytes that have arrived from `stream`, and have not been passed to h2 yet.
    unread: BytesMut,
    /// How many bytes at the start of `unread` have been inspected and may be passed to h2.
    inspected_bytes: usize,
    /// How many bytes of the current frame's payload have not been inspected yet. The header of the
    /// next frame comes after them.
    payload_bytes_left: usize,
    /// How many frames have been inspected since the task last yielded.
    frames_in_turn: usize,
    peer: Arc<Peer>,
}

/// Facts about the other end of an HTTP/2 connection, which all of its streams share.
#[derive(Default)]
pub struct Peer {
    /// The peer's `SETTINGS_MAX_HEADER_LIST_SIZE`, or 0 if it has announced no limit.
    header_list_bytes_max: AtomicU32,
    has_refused_all: AtomicBool,
    /// True if the socket did not accept the last write.
    is_blocked: AtomicBool,
    /// Notified when `is_blocked` becomes false.
    unblocked: Notify,
}

impl Peer {
    /// Returns false if a head of this size exceeds the peer's limit. Many servers would close the
    /// whole connection on receiving such a head.
    pub(super) fn accepts(&self, header_list_bytes: usize) -> bool {
        let limit = self.header_list_bytes_max.load(Relaxed) as usize;
        limit == 0 || header_list_bytes <= limit
    }

    /// Returns true if the peer has sent GOAWAY without having accepted any stream.
    pub(super) fn has_refused_all(&self) -> bool {
        self.has_refused_all.load(Relaxed)
    }

    pub(in crate::proxy) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Relaxed)
    }

    /// Waits until the socket accepts data again. Call this before handing a frame to h2. h2 limits
    /// how many payload bytes it queues, but each queued frame takes extra memory. So tiny frames
    /// for a blocked socket could use far more memory than that limit.
    pub(in crate::proxy) async fn writable(&self) {
        while self.is_blocked() {
            self.unblocked.notified().await;
        }
    }

    /// Records whether a write to the socket is blocked, and passes its result on.
    fn after_write<T>(&self, written: Poll<T>) -> Poll<T> {
        let was_blocked = self.is_blocked.swap(written.is_pending(), Relaxed);
        if was_blocked && written.is_ready() {
            self.unblocked.notify_waiters();
        }
        written
    }

    /// Handles a GOAWAY frame, which names the last stream that the peer has accepted. If that id
    /// is 0, this records that the peer has refused all streams. A later GOAWAY does not clear that
    /// record, because h2 has already failed those streams.
    ///
    /// Source: RFC 9113, section 6.8.
    fn record_go_away(&self, last_stream_id: [u8; 4]) {
        let last_stream_id = u32::from_be_bytes(last_stream_id) & STREAM_ID_MASK;
        if last_stream_id == 0 {
            self.has_refused_all.store(true, Relaxed);
        }
    }

    /// Reads the limit on header sizes from the payload of a SETTINGS frame.
    fn record_settings(&self, payload: &[u8]) {
        // Each setting has an id of two bytes, and a value of four bytes.
        let (settings, _) = payload.as_chunks::<6>();
        for setting in settings {
            if let [0, MAX_HEADER_LIST_SIZE, value @ ..] = *setting {
                self.header_list_bytes_max
                    .store(u32::from_be_bytes(value), Relaxed);
            }
        }
    }
}

impl<S> PacedFrames<S> {
    /// Wraps a connection from a client. `prefix` contains the bytes that have already been read.
    pub fn of_client(stream: S, prefix: &[u8]) -> PacedFrames<S> {
        let unread = prefix.into();
        // Treat the client's connection preface as a payload, so that it is not parsed as a frame
        // header.
        let payload_bytes_left = PREFACE.len();
        PacedFrames {
            unread,
            payload_bytes_left,
            ..PacedFrames::of_server(stream)
        }
    }

    pub fn of_server(stream: S) -> PacedFrames<S> {
        let unread = BytesMut::new();
        let peer = Arc::default();
        PacedFrames {
            stream,
            unread,
            inspected_bytes: 0,
            payload_bytes_left: 0,
            frames_in_turn: 0,
            peer,
        }
    }

    pub(in crate::proxy) fn peer(&self) -> Arc<Peer> {
        self.peer.clone()
    }

    /// Checks the buffered frames in `unread` before h2 gets them, to record what they reveal about
    /// the peer and to hide empty DATA frames. Advances `inspected_bytes` past the checked frames.
    ///
    /// Stops at `FRAMES_PER_TURN` frames, after which the task must yield to other tasks.
    fn inspect_frames(&mut self) {
        while self.frames_in_turn < FRAMES_PER_TURN {
            // Move past the previous frame's payload to reach the next header. If part of that
            // payload has yet to arrive, `uninspected` is empty and the function returns.
            self.skip_payload();
            let uninspected = self
                .unread
                .get_mut(self.inspected_bytes..)
                .unwrap_or_default();
            let Some((header, after_header)) =
                uninspected.split_first_chunk_mut::<FRAME_HEADER_BYTES>()
            else {
                return;
            };
            // A frame's header has the payload's length (3 bytes), the frame's type (1), its flags
            // (1) and its stream id (4).
            let length = (&header[..]).get_uint(3).try_into().unwrap_or(usize::MAX);
            let [_, _, _, kind, flags, ..] = header;
            // Each `return` below waits for more of the payload.
            match *kind {
                // An empty DATA frame without flags has no effect, but h2 mistakes many of them for
                // an attack. So change its type to one that h2 skips.
                DATA if length == 0 && *flags == 0 => *kind = IGNORED,
                // The whole SETTINGS payload must be buffered to be read. So only frames under 256
                // bytes are inspected, which is ample for real settings.
                SETTINGS if length < 256 => match after_header.get(..length) {
                    Some(payload) => self.peer.record_settings(payload),
                    None => return,
                },
                // The payload of GOAWAY starts with the id of the last stream that was accepted.
                GOAWAY if length >= 4 => match after_header.first_chunk() {
                    Some(last_stream_id) => self.peer.record_go_away(*last_stream_id),
                    None => return,
                },
                _ => {}
            }
            self.payload_bytes_left = length;
            self.inspected_bytes += FRAME_HEADER_BYTES;
            self.frames_in_turn += 1;
        }
    }

    /// Advances `inspected_bytes` past as much of the current frame's payload as has arrived.
    fn skip_payload(&mut self) {
        let uninspected_bytes = self.unread.len() - self.inspected_bytes;
        let skipped_bytes = self.payload_bytes_left.min(uninspected_bytes);
        self.inspected_bytes += skipped_bytes;
        self.payload_bytes_left -= skipped_bytes;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PacedFrames<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.inspect_frames();
        // h2 gets a frame's bytes only after `inspect_frames` has seen and counted the frame. If no
        // such bytes are ready, either this task has reached `FRAMES_PER_TURN` frames and must
        // yield, or more bytes must arrive.
        while this.inspected_bytes == 0 {
            if this.frames_in_turn == FRAMES_PER_TURN {
                // Let other tasks run, and ask to be polled again right after them.
                this.frames_in_turn = 0;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            this.unread.reserve(READ_BYTES);
            let read_bytes = ready!(pin!(this.stream.read_buf(&mut this.unread)).poll(context))?;
            if read_bytes == 0 {
                break;
            }
            this.inspect_frames();
        }
        let length = this.inspected_bytes.min(buffer.remaining());
        let (passed_on, _) = this.unread.split_at(length);
        buffer.put_slice(passed_on);
        this.unread.advance(length);
        this.inspected_bytes -= length;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PacedFrames<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.peer.after_write(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.peer.after_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_empty_data_changes_and_no_turn_has_too_many_frames(
            frames in prop::collection::vec((0..2_u8, 0..2_u8, 0..3_u8), 0..700),
            begun_bytes in 0..24_usize,
            part_bytes in 1..40_usize,
        ) {
            let (mut sent, mut expected) = (PREFACE.to_vec(), PREFACE.to_vec());
            for &(kind, flags, length) in &frames {
                let rest = vec![0; 4 + usize::from(length)];
                let frame = |kind| [&[0, 0, length, kind, flags][..], &rest].concat();
                sent.extend(frame(kind));
                expected.extend(frame(if kind + flags + length == 0 { IGNORED } else { kind }));
            }
            let (prefix, rest) = sent.split_at(begun_bytes);
            let (first, second) = rest.split_at(part_bytes.min(rest.len()));
            let stream = tokio::io::AsyncReadExt::chain(first, second);
            let mut paced = PacedFrames::of_client(stream, prefix);
            let (mut read, mut turns) = (Vec::<u8>::new(), 1);
            loop {
                let mut part = vec![0; part_bytes];
                let mut context = Context::from_waker(Waker::noop());
                match pin!(paced.read(&mut part)).poll(&mut context).map(Result::unwrap) {
                    Poll::Ready(0) => break,
                    Poll::Ready(length) => read.extend(&part[..length]),
                    Poll::Pending => turns += 1,
                }
            }
            prop_assert_eq!(read, expected);
            prop_assert_eq!(turns, frames.len() / FRAMES_PER_TURN + 1);
        }
    }
}
