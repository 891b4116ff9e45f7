//! Copies bytes between a client and an instance, until both have closed or one has failed.

use std::io;
use std::pin::pin;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, copy, split};

use super::socket::Probe;

/// Each stream comes with the probe of its socket: nobody reads one that has closed its side, so
/// nothing else would notice its death while the other is silent.
pub async fn carry(
    (client, of_client): (impl AsyncRead + AsyncWrite, Probe),
    (instance, of_instance): (impl AsyncRead + AsyncWrite, Probe),
) {
    let ((from_client, to_client), (from_instance, to_instance)) = (split(client), split(instance));
    let mut up = pin!(one_way(from_client, to_instance));
    let mut down = pin!(one_way(from_instance, to_client));
    // Either side may end the connection at any time.
    tokio::select! {
        ended = &mut up => if ended.is_ok() { until_broken(down, of_client).await },
        ended = &mut down => if ended.is_ok() { until_broken(up, of_instance).await },
    }
}

async fn one_way(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    copy(&mut from, &mut to).await?;
    to.shutdown().await
}

async fn until_broken(rest: impl Future, reader: Probe) {
    tokio::select! {
        _ = rest => {}
        () = reader.closed() => {}
    }
}
