//! Reads and writes frames, in which messages travel over an RPC connection. A frame is the length
//! of its content as a little-endian `u32`, followed by the content.
//! Invariant: memory grows with the bytes that arrive, never with a length that a peer claims.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use tribune_replica::ENTRY_BYTES_MAX;

/// The size limit for the content of a frame: 1 MiB of Raft entries, one more entry of the maximum
/// size, and the fields around them.
pub(crate) const FRAME_BYTES_MAX: usize = (1 << 20) + ENTRY_BYTES_MAX + (64 << 10);

/// The most memory that is allocated for a frame before its content arrives.
const RESERVED_BYTES_MAX: usize = 1000;

/// The size of the length prefix that precedes the content of a frame.
pub const HEAD_BYTES: usize = 4;

/// A write that makes no progress for this long fails, and with it its connection.
pub const WRITE_STALL_MAX: Duration = Duration::from_secs(10);

/// Appends a frame to `into`. Returns false, and appends nothing, if the content is too long.
pub fn put_frame(into: &mut impl BufMut, content: &[u8]) -> bool {
    if content.len() > FRAME_BYTES_MAX {
        return false;
    }
    let Ok(length) = u32::try_from(content.len()) else {
        return false;
    };
    into.put_u32_le(length);
    into.put_slice(content);
    true
}

/// Builds a frame from a length prefix, `answer_head` and `body`. `body` is the body of an answer,
/// or one chunk of a long answer.
///
/// This does not check the size limit for frames, so the caller must split a long answer into
/// chunks first.
pub fn of_parts(answer_head: &[u8], body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(answer_head.len() + body.len()).unwrap_or(u32::MAX);
    [&length.to_le_bytes(), answer_head, body].concat()
}

/// Reads the length of the next frame. Returns `None` if the connection ends between two frames.
///
/// # Errors
/// If the length exceeds the limit, or the connection failed.
pub async fn read_length(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<usize>> {
    let mut prefix = [0; HEAD_BYTES];
    // Read the first byte alone, to tell a clean end of the connection from a truncated frame.
    if from.read(&mut prefix[..1]).await? == 0 {
        return Ok(None);
    }
    from.read_exact(&mut prefix[1..]).await?;
    let length = usize::try_from(u32::from_le_bytes(prefix)).unwrap_or(usize::MAX);
    if length > FRAME_BYTES_MAX {
        return Err(too_long(ErrorKind::InvalidData, length));
    }
    Ok(Some(length))
}

/// Reads the content of a frame.
///
/// # Errors
/// If the connection ended or failed.
pub async fn read_content(
    from: &mut (impl AsyncRead + Unpin),
    length: usize,
) -> io::Result<Vec<u8>> {
    let mut content = Vec::with_capacity(length.min(RESERVED_BYTES_MAX));
    let read = from.take(length as u64).read_to_end(&mut content).await?;
    if read < length {
        Err(ErrorKind::UnexpectedEof.into())
    } else {
        Ok(content)
    }
}

/// Writes all of `bytes`, and flushes the connection.
///
/// # Errors
/// If the connection failed, or the peer accepts nothing for [`WRITE_STALL_MAX`].
pub async fn write(into: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let mut rest = bytes;
    while !rest.is_empty() {
        let written = timeout(WRITE_STALL_MAX, into.write(rest)).await??;
        match rest.get(written..) {
            Some(unwritten) if written > 0 => rest = unwritten,
            _ => return Err(ErrorKind::WriteZero.into()),
        }
    }
    timeout(WRITE_STALL_MAX, into.flush()).await?
}

/// Writes one frame.
///
/// # Errors
/// If the content exceeds the limit, in which case nothing is written, or if [`write()`] fails.
pub async fn write_frame(into: &mut (impl AsyncWrite + Unpin), content: &[u8]) -> io::Result<()> {
    let mut frame = Vec::new();
    if !put_frame(&mut frame, content) {
        return Err(too_long(ErrorKind::InvalidInput, content.len()));
    }
    write(into, &frame).await
}

/// Reads one whole frame, and treats the end of the connection as an error.
///
/// # Errors
/// If the connection ended or failed.
pub async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = read_length(from).await?.ok_or(ErrorKind::UnexpectedEof)?;
    read_content(from, length).await
}

fn too_long(kind: ErrorKind, length: usize) -> io::Error {
    let text = format!("a frame of {length} bytes exceeds the limit of {FRAME_BYTES_MAX}");
    io::Error::new(kind, text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .build()
            .unwrap()
            .block_on(future)
    }

    /// All frames of a connection with these bytes, and how it ended.
    async fn read_all(mut bytes: &[u8]) -> (Vec<Vec<u8>>, io::Result<()>) {
        let mut frames = Vec::new();
        loop {
            match read_length(&mut bytes).await {
                Ok(None) => return (frames, Ok(())),
                Err(error) => return (frames, Err(error)),
                Ok(Some(length)) => match read_content(&mut bytes, length).await {
                    Ok(frame) => frames.push(frame),
                    Err(error) => return (frames, Err(error)),
                },
            }
        }
    }

    proptest! {
        #[test]
        fn frames_are_read_as_they_were_written_up_to_a_cut(
            frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..50), 0..9),
            cut: prop::sample::Index,
        ) {
            let (mut bytes, mut ends) = (Vec::new(), vec![0]);
            for frame in &frames {
                prop_assert!(put_frame(&mut bytes, frame));
                ends.push(bytes.len());
            }
            let cut = cut.index(bytes.len() + 1);
            let (read, end) = block_on(read_all(&bytes[..cut]));
            let whole = ends.iter().filter(|end| **end <= cut).count() - 1;
            prop_assert_eq!(&read, &frames[..whole]);
            prop_assert_eq!(end.is_ok(), ends.contains(&cut));
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let (frames, _) = block_on(read_all(&bytes));
            let read: usize = frames.iter().map(|frame| HEAD_BYTES + frame.len()).sum();
            prop_assert!(read <= bytes.len());
        }
    }

    #[test]
    fn a_length_above_the_limit_is_refused_and_one_below_reserves_no_memory() {
        let frame = |length: usize| u32::try_from(length).unwrap().to_le_bytes().to_vec();
        let (_, end) = block_on(read_all(&frame(FRAME_BYTES_MAX + 1)));
        assert_eq!(end.unwrap_err().kind(), ErrorKind::InvalidData);
        let (_, end) = block_on(read_all(&frame(FRAME_BYTES_MAX)));
        assert_eq!(end.unwrap_err().kind(), ErrorKind::UnexpectedEof);
        let mut bytes = Vec::new();
        assert!(!put_frame(&mut bytes, &vec![0; FRAME_BYTES_MAX + 1]));
        assert!(bytes.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_that_nobody_reads_fails_in_time() {
        let (mut ours, theirs) = tokio::io::duplex(10);
        let began = tokio::time::Instant::now();
        let error = write(&mut ours, &[0; 11]).await.unwrap_err();
        assert_eq!(
            (error.kind(), began.elapsed()),
            (ErrorKind::TimedOut, WRITE_STALL_MAX)
        );
        drop(theirs);
    }

    #[test]
    fn writing_a_frame_above_the_limit_fails() {
        let mut written = Vec::new();
        let result = block_on(write_frame(&mut written, &vec![0; FRAME_BYTES_MAX + 1]));
        assert_eq!(result.unwrap_err().kind(), ErrorKind::InvalidInput);
        assert!(written.is_empty());
    }
}
