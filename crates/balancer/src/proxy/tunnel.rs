//! Copies bytes between a client and an instance, until both have closed or one has failed.

use std::pin::{Pin, pin};

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::time::timeout;

use super::socket::Probe;

/// How one direction has ended.
enum End {
    Closed,
    SenderFailed,
    /// It may still have sent something that is not delivered yet.
    ReaderFailed,
}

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
        end = &mut up => finish(end, down, of_client).await,
        end = &mut down => finish(end, up, of_instance).await,
    }
}

async fn one_way(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> End {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    loop {
        buffer.clear();
        match from.read_buf(&mut buffer).await {
            Ok(0) => break,
            Ok(_) => {}
            Err(_) => return End::SenderFailed,
        }
        if to.write_all(&buffer).await.is_err() || to.flush().await.is_err() {
            return End::ReaderFailed;
        }
    }
    // A peer that has sent everything and is gone misses nothing.
    let _ = to.shutdown().await;
    End::Closed
}

/// Runs the other direction, whose reader is the sender of the one that has ended.
async fn finish(end: End, rest: Pin<&mut impl Future>, reader: Probe) {
    match end {
        End::SenderFailed => {}
        End::Closed => tokio::select! {
            _ = rest => {}
            () = reader.closed() => {}
        },
        // The reader may be stuck in a write, and must learn that it is in vain.
        End::ReaderFailed => {
            if timeout(reader.interval, rest).await.is_err() {
                reader.reset_on_close();
            }
        }
    }
}

const BUFFER_BYTES: usize = 8 << 10;

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::time::Duration;

    use tokio::io::{duplex, join, repeat};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::proxy::Socket;

    /// A client, and its connection as the proxy has it.
    async fn connection(dead_after: Duration) -> (TcpStream, Socket) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, Socket::new(listener.accept().await.unwrap().0, dead_after, None))
    }

    #[tokio::test]
    async fn what_an_instance_has_sent_before_it_went_is_delivered() {
        const BYTES: u64 = 16 << 20;
        for last_words in [&b""[..], b"x"] {
            let (mut client, socket) = connection(Duration::from_secs(600)).await;
            let (probe, (_peer, gone)) = (socket.probe(), connection(Duration::MAX).await);
            let (of_gone, mut writer) = (gone.probe(), gone);
            // Neither data nor the end can be sent to it any more.
            writer.shutdown().await.unwrap();
            let instance = join(repeat(0).take(BYTES), writer);
            client.write_all(last_words).await.unwrap();
            client.shutdown().await.unwrap();
            let mut sink = tokio::io::sink();
            let read = tokio::io::copy(&mut client, &mut sink);
            let ((), read) = tokio::join!(carry((socket, probe), (instance, of_gone)), read);
            assert_eq!(read.unwrap(), BYTES);
        }
    }

    #[tokio::test]
    async fn a_client_that_writes_in_vain_and_reads_nothing_gets_a_reset() {
        let (mut client, socket) = connection(Duration::from_millis(100)).await;
        let (probe, instance) = (socket.probe(), join(repeat(0), duplex(1).0));
        client.write_all(b"x").await.unwrap();
        carry((socket, probe), (instance, probe)).await;
        let read = tokio::io::copy(&mut client, &mut tokio::io::sink()).await;
        assert_eq!(read.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
}
