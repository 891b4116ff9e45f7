//! Copies bytes between a client and an instance, until both have closed or one has failed.
//!
//! The two directions run concurrently. When the first one ends, `finish` decides how long the
//! other may go on. A `Probe` watches the state of a side's socket without reading from it.
//!
//! Invariant: each side sees the connection end as it would without the proxy. After a failure, it
//! receives the data that was sent before the failure, and then a reset.

use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::time::timeout;

use super::socket::Probe;

const BUFFER_BYTES: usize = 8 << 10;

/// One end of a tunnel: the client or the instance.
struct Side {
    probe: Probe,
    /// Set by the direction that writes to this side, to tell the direction that reads from it that
    /// the connection is broken. The kernel reports such an error only once, so after a failed
    /// write, a read looks like a normal end of the stream.
    has_failed: AtomicBool,
}

/// How one direction of a tunnel has ended.
enum End {
    /// The sending side has closed its stream normally, and that was passed on.
    Closed,
    /// The sending side has failed. The receiving side gets a reset when its socket is dropped.
    SenderFailed,
    /// Writing to the receiving side has failed. Data that the receiving side sent before the
    /// failure may still have to be delivered in the opposite direction.
    ReceiverFailed,
}

/// Copies bytes between a client and a service instance, in both directions.
///
/// Each stream comes with a `Probe`, which checks whether its socket is still connected without
/// reading from it. After one side has half-closed, nothing reads from that side any more, so its
/// death could otherwise go unnoticed.
pub async fn carry(
    (client, client_probe): (impl AsyncRead + AsyncWrite, Probe),
    (instance, instance_probe): (impl AsyncRead + AsyncWrite, Probe),
) {
    let (from_client, to_client) = split(client);
    let (from_instance, to_instance) = split(instance);
    let client = &Side::new(client_probe);
    let instance = &Side::new(instance_probe);
    let mut upload = pin!(one_way((from_client, client), (to_instance, instance)));
    let mut download = pin!(one_way((from_instance, instance), (to_client, client)));
    tokio::select! {
        upload_end = &mut upload => finish(upload_end, download, &client.probe).await,
        download_end = &mut download => finish(download_end, upload, &instance.probe).await,
    }
}

/// Copies bytes from one side to the other until the stream ends or fails, and passes that on.
async fn one_way(
    (mut from, sender): (impl AsyncRead + Unpin, &Side),
    (mut to, receiver): (impl AsyncWrite + Unpin, &Side),
) -> End {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    let has_reached_eof = loop {
        buffer.clear();
        match from.read_buf(&mut buffer).await {
            Ok(0) => break true,
            Ok(_) => {}
            // A read error normally means that the connection has failed. But many programs end TLS
            // without sending `close_notify`, which shows up as `UnexpectedEof`. Count that as a
            // normal end of the stream.
            Err(error) => break error.kind() == ErrorKind::UnexpectedEof,
        }
        let mut written = to.write_all(&buffer).await;
        if written.is_ok() {
            written = to.flush().await;
        }
        if let Err(error) = written {
            receiver.note_write_error(&error);
            return End::ReceiverFailed;
        }
    };
    if has_reached_eof && !sender.has_failed.load(Relaxed) {
        // Report a normal close even if the shutdown fails. The receiving peer may have finished
        // sending and gone away, and then it does not need to be told that the stream has ended.
        if let Err(error) = to.shutdown().await {
            receiver.note_write_error(&error);
        }
        return End::Closed;
    }
    // The sender's connection has failed, so the proxy resets the receiver's connection too. A TCP
    // reset discards any data that is still queued, so first wait until the receiver has got
    // everything that was written to it.
    receiver.probe.delivered().await;
    receiver.probe.reset_on_close();
    End::SenderFailed
}

/// After one direction of a tunnel has ended, lets the `remaining` direction run for as long as it
/// can still deliver data. `receiver` monitors the socket that `remaining` writes to, so that the
/// copying can stop if that peer disconnects.
async fn finish(first_end: End, remaining: Pin<&mut impl Future>, receiver: &Probe) {
    match first_end {
        // The first direction ended because the peer that it read from has failed. The opposite
        // direction, `remaining`, writes to that same peer, so it can deliver nothing more.
        End::SenderFailed => {}
        // `receiver` has stopped sending, but may still be reading. Keep copying data to it until
        // the data ends, or until it disconnects completely.
        End::Closed => tokio::select! {
            _ = remaining => {}
            () = receiver.closed() => {}
        },
        // A write to one peer has failed, but data that this peer sent earlier may still have to
        // reach the surviving peer, `receiver`. The delivery needs a timeout. The proxy has stopped
        // reading from the surviving peer, which may therefore be stuck in a write and never read.
        End::ReceiverFailed => {
            if timeout(receiver.dead_after, remaining).await.is_err() {
                receiver.reset_on_close();
            }
        }
    }
}

impl Side {
    fn new(probe: Probe) -> Side {
        Side {
            probe,
            has_failed: AtomicBool::new(false),
        }
    }

    /// Sets `has_failed` if the error of a write to this side reveals a broken connection.
    fn note_write_error(&self, error: &io::Error) {
        // `BrokenPipe` and `NotConnected` do not reveal a new failure. They mean that the peer had
        // already closed its connection, or that an earlier read has already returned the real
        // error.
        let is_known_end = matches!(
            error.kind(),
            ErrorKind::BrokenPipe | ErrorKind::NotConnected
        );
        if !is_known_end {
            self.has_failed.store(true, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{duplex, join, repeat};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::proxy::Socket;

    /// A client, and its connection as the proxy has it.
    async fn connection(dead_after: Duration) -> (TcpStream, Socket) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        (
            client,
            Socket::new(listener.accept().await.unwrap().0, dead_after, None),
        )
    }

    #[tokio::test]
    async fn what_an_instance_has_sent_before_it_went_is_delivered() {
        const BYTES: u64 = 16 << 20;
        for last_words in [&b""[..], b"x"] {
            let (mut client, socket) = connection(Duration::from_secs(600)).await;
            let probe = socket.probe();
            let (_peer, gone) = connection(Duration::MAX).await;
            let of_gone = gone.probe();
            let mut writer = gone;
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
        let probe = socket.probe();
        let instance = join(repeat(0), duplex(1).0);
        client.write_all(b"x").await.unwrap();
        carry((socket, probe.clone()), (instance, probe)).await;
        let read = tokio::io::copy(&mut client, &mut tokio::io::sink()).await;
        assert_eq!(read.unwrap_err().kind(), ErrorKind::ConnectionReset);
    }

    #[tokio::test]
    async fn a_reset_follows_the_data_that_came_before_it() {
        for last_words in [&b""[..], b"x"] {
            let (mut client, socket) = connection(Duration::from_secs(600)).await;
            let (mut instance, other) = connection(Duration::from_secs(600)).await;
            let probes = (socket.probe(), other.probe());
            instance.write_all(b"data").await.unwrap();
            instance.set_zero_linger().unwrap();
            drop(instance);
            client.write_all(last_words).await.unwrap();
            carry((socket, probes.0), (other, probes.1)).await;
            let mut read = Vec::new();
            let error = client.read_to_end(&mut read).await.unwrap_err();
            assert_eq!(
                (&*read, error.kind()),
                (&b"data"[..], ErrorKind::ConnectionReset)
            );
        }
    }

    #[tokio::test]
    async fn an_end_without_close_notify_is_a_half_close() {
        let (mut instance, socket) = connection(Duration::from_secs(600)).await;
        let probe = socket.probe();
        let (to_client, mut client) = duplex(64);
        let end = futures_util::stream::iter([Err::<&[u8], _>(ErrorKind::UnexpectedEof)]);
        let from_client = tokio_util::io::StreamReader::new(end);
        let answer = async move {
            assert_eq!(instance.read(&mut [0]).await.unwrap(), 0);
            instance.write_all(b"x").await.unwrap();
        };
        tokio::join!(
            carry(
                (join(from_client, to_client), probe.clone()),
                (socket, probe)
            ),
            answer
        );
        assert_eq!(client.read_u8().await.unwrap(), b'x');
    }
}
