//! Joins the parts of a short message. Copying it costs less than a vectored write, which passes
//! through the kernel's file layer.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use smallvec::SmallVec;
use tokio::io::AsyncWrite;

/// The buffer is on the stack.
const JOINED_BYTES_MAX: usize = 2048;

/// Use this in place of [`AsyncWrite::poll_write_vectored`].
pub fn poll_write_parts(
    stream: &mut (impl AsyncWrite + Unpin),
    context: &mut Context<'_>,
    parts: &[IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    let stream = Pin::new(stream);
    match parts {
        [only] => stream.poll_write(context, only),
        _ if parts.iter().map(|part| part.len()).sum::<usize>() <= JOINED_BYTES_MAX => {
            let mut joined = SmallVec::<[u8; JOINED_BYTES_MAX]>::new();
            parts.iter().for_each(|part| joined.extend_from_slice(part));
            stream.poll_write(context, &joined)
        }
        _ => stream.poll_write_vectored(context, parts),
    }
}
