//! A client's connection after it has switched from HTTP/1.1 to another protocol.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tribune_os::net::end_of_input::allow_missing_close_notify;

use crate::proxy::shared_stream::SharedStream;
use crate::proxy::tls::ClientStream;

pub struct Upgraded {
    stream: SharedStream<ClientStream>,
    /// The bytes that the client has sent after its request, and that were read before the switch.
    early_bytes: Bytes,
}

impl Upgraded {
    pub(super) fn new(stream: SharedStream<ClientStream>, early_bytes: Bytes) -> Upgraded {
        Upgraded {
            stream,
            early_bytes,
        }
    }
}

impl AsyncRead for Upgraded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.early_bytes.is_empty() {
            let read = Pin::new(&mut self.stream).poll_read(context, buffer);
            return read.map(allow_missing_close_notify);
        }
        let length = self.early_bytes.len().min(buffer.remaining());
        buffer.put_slice(&self.early_bytes.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Upgraded {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
