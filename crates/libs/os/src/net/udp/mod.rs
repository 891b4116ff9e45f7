//! The UDP socket of the DNS server, and the choice of addresses to send datagrams to.
//!
//! Each answer is sent from the address that the question was sent to, because clients drop answers
//! from any other. On a socket that is bound to all addresses, the system might choose a different
//! one, so the source is set explicitly. On Linux, one system call receives or sends many packets.
//! Source: Linux manual pages ip(7) and ipv6(7), `IP_PKTINFO` and `IPV6_PKTINFO`.

// The build script sets `linux_forms` if system calls that only Linux has may be used.
#[cfg(linux_forms)]
mod batched;
#[cfg(any(test, not(linux_forms)))]
mod single;

use std::io::{self, ErrorKind, IoSlice};
use std::net::{Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, RawFd};

use libc::{in_addr, in_pktinfo, in6_pktinfo};
use nix::sys::socket::sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo};
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, sendmsg, setsockopt};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::task::coop::consume_budget;

#[cfg(linux_forms)]
use self::batched as system_calls;
#[cfg(not(linux_forms))]
use self::single as system_calls;

/// A UDP socket that sends each answer from the address at which its question arrived.
pub struct AnsweringSocket {
    socket: UdpSocket,
    /// True if the socket is bound to all addresses.
    is_wildcard: bool,
}

/// Where an answer goes to, and which address it comes from.
#[derive(Clone, Copy, Debug)]
pub struct Path {
    /// The client that sent the question.
    pub client: SocketAddr,
    /// The local address to answer from, or `None` to let the system choose.
    source: Option<Source>,
}

/// The local address to send an answer from, as the system's control messages express it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

impl AnsweringSocket {
    /// Wraps a bound socket. This must be called within a tokio runtime.
    ///
    /// # Errors
    /// If the system refuses an option of the socket.
    pub fn new(socket: std::net::UdpSocket) -> io::Result<AnsweringSocket> {
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?;
        let socket = UdpSocket::from_std(socket)?;
        #[cfg(not(linux_forms))]
        single::allow_large_packets(&socket)?;
        let is_wildcard = address.ip().is_unspecified();
        if is_wildcard {
            match address {
                SocketAddr::V4(_) => setsockopt(&socket, Ipv4PacketInfo, &true)?,
                SocketAddr::V6(_) => setsockopt(&socket, Ipv6RecvPacketInfo, &true)?,
            }
        }
        Ok(AnsweringSocket {
            socket,
            is_wildcard,
        })
    }

    /// Waits for packets, and receives at most one into each buffer.
    ///
    /// # Errors
    /// If the operating system fails to receive from the socket.
    pub async fn receive<'a, const BYTES: usize>(
        &self,
        buffers: &'a mut [[u8; BYTES]],
    ) -> io::Result<impl Iterator<Item = (&'a [u8], Path)>> {
        // Neither `readable` nor `try_io` yields to other tasks while packets keep arriving.
        consume_budget().await;
        let packets = loop {
            self.socket.readable().await?;
            match self.try_receive(buffers) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                received => break received?,
            }
        };
        Ok(buffers.iter().zip(packets).filter_map(|(buffer, packet)| {
            let (length, path) = packet?;
            Some((buffer.get(..length)?, path))
        }))
    }

    /// Receives the packets that are waiting. Returns the length and the addresses of each, or
    /// `None` for a packet whose addresses are unreadable.
    ///
    /// Fewer packets than buffers means that the socket is empty. tokio is then told that the
    /// socket is not readable, which saves the system call that would confirm it. tokio ignores
    /// this if it has seen another packet arrive in the meantime.
    fn try_receive<const BYTES: usize>(
        &self,
        buffers: &mut [[u8; BYTES]],
    ) -> io::Result<Vec<Option<(usize, Path)>>> {
        let mut received = Err(io::Error::from(ErrorKind::WouldBlock));
        // The closure's result only tells tokio whether the socket is still readable. The packets
        // are handed out through `received`.
        let _ = self.socket.try_io(Interest::READABLE, || {
            received = system_calls::receive(self.socket.as_raw_fd(), self.is_wildcard, buffers);
            let is_drained = match &received {
                Ok(packets) => packets.len() < buffers.len(),
                Err(error) => error.kind() == ErrorKind::WouldBlock,
            };
            readiness_for_tokio(is_drained)
        });
        received
    }

    /// Sends each answer to its client, from the local address at which the question arrived. An
    /// answer that the system refuses to send is dropped, since any UDP packet may be lost.
    pub async fn send(&self, answers: &[(Vec<u8>, Path)]) {
        // One system call can send several answers only if they have the same source address.
        let batches = answers.chunk_by(|(_, one), (_, next)| one.source == next.source);
        for mut unsent in batches {
            while !unsent.is_empty() {
                let send = || system_calls::send(self.socket.as_raw_fd(), unsent);
                let sent_count = self.socket.async_io(Interest::WRITABLE, send).await;
                // After an error, skip the one answer that failed.
                let done_count = sent_count.unwrap_or(1);
                unsent = unsent.get(done_count..).unwrap_or_default();
            }
        }
    }
}

/// Returns the result by which a closure of tokio's `try_io` reports whether the socket is still
/// readable. `WouldBlock` makes tokio wait for the next packet.
fn readiness_for_tokio(is_drained: bool) -> io::Result<()> {
    if is_drained {
        Err(io::Error::from(ErrorKind::WouldBlock))
    } else {
        Ok(())
    }
}

impl Source {
    /// Converts the destination of a question to the source of its answer. Returns `None` for an
    /// IPv6 multicast address, which cannot be a source.
    ///
    /// The interface index is cleared, so that the system routes the answer like any other packet.
    /// Only a link-local address keeps its interface.
    #[inline]
    fn for_answers(self) -> Option<Source> {
        match self {
            Source::V4(in_pktinfo { ipi_spec_dst, .. }) => {
                // When sending, `ipi_spec_dst` is the source address, and `ipi_addr` is unused.
                let ipi_addr = in_addr { s_addr: 0 };
                Some(Source::V4(in_pktinfo {
                    ipi_ifindex: 0,
                    ipi_spec_dst,
                    ipi_addr,
                }))
            }
            Source::V6(info) => {
                let address = Ipv6Addr::from(info.ipi6_addr.s6_addr);
                if address.is_multicast() {
                    return None;
                }
                let is_link_local = address.is_unicast_link_local();
                let ipi6_ifindex = if is_link_local { info.ipi6_ifindex } else { 0 };
                Some(Source::V6(in6_pktinfo {
                    ipi6_ifindex,
                    ..info
                }))
            }
        }
    }
}

/// Sends one packet along `path`, without blocking.
fn send_one(socket: RawFd, bytes: &[u8], path: &Path) -> io::Result<()> {
    let control = path.source.as_ref().map(|source| match source {
        Source::V4(info) => ControlMessage::Ipv4PacketInfo(info),
        Source::V6(info) => ControlMessage::Ipv6PacketInfo(info),
    });
    let parts = [IoSlice::new(bytes)];
    let client = SockaddrStorage::from(path.client);
    sendmsg(
        socket,
        &parts,
        control.as_slice(),
        MsgFlags::MSG_DONTWAIT,
        Some(&client),
    )?;
    Ok(())
}

#[inline]
fn to_socket_addr(address: &SockaddrStorage) -> Option<SocketAddr> {
    if let Some(v4) = address.as_sockaddr_in() {
        return Some(SocketAddr::from(*v4));
    }
    address.as_sockaddr_in6().map(|v6| SocketAddr::from(*v6))
}

/// Selects the addresses to send datagrams to from those that a name resolved to. The caller should
/// try each one only if the previous one has failed.
///
/// Usually, only the resolver's first choice is returned, because noticing that a remote address
/// does not answer takes a timeout. If the first choice is `::1`, the first IPv4 address is
/// returned too. macOS lists `::1` first for `localhost`, but many programs listen only on IPv4,
/// and a closed local port is noticed at once.
pub fn targets(found: &[SocketAddr]) -> Vec<SocketAddr> {
    let Some(first) = found.first() else {
        return Vec::new();
    };
    let is_local_ipv6 = first.is_ipv6() && first.ip().is_loopback();
    if is_local_ipv6 && let Some(ipv4) = found.iter().find(|address| address.is_ipv4()) {
        return vec![*first, *ipv4];
    }
    vec![*first]
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    /// The address from which an answer comes to a client that asks another one.
    async fn answered_from(socket: &AnsweringSocket, client: IpAddr, asked: IpAddr) -> SocketAddr {
        let port = socket.socket.local_addr().unwrap().port();
        let client = UdpSocket::bind((client, 0)).await.unwrap();
        client.send_to(b"question", (asked, port)).await.unwrap();
        let mut buffers = [[0; 16]; 2];
        let mut buffer = [0; 16];
        let (question, path) = socket.receive(&mut buffers).await.unwrap().next().unwrap();
        assert_eq!(question, b"question");
        // The system refuses the first one, which must not stop the second.
        socket
            .send(&[(vec![0; 70_000], path), (b"answer".to_vec(), path)])
            .await;
        let answer = timeout(Duration::from_secs(10), client.recv_from(&mut buffer));
        let (length, from) = answer.await.unwrap().unwrap();
        assert_eq!((length, from.port()), (6, port));
        from
    }

    #[tokio::test]
    #[cfg_attr(
        tribune_portable,
        ignore = "needs loopback addresses other than 127.0.0.1"
    )]
    async fn an_answer_comes_from_the_address_that_was_asked() {
        let ip = |last| IpAddr::from(Ipv4Addr::new(127, 0, 8, last));
        for bound in ["0.0.0.0:0", "[::]:0"] {
            let Ok(socket) = std::net::UdpSocket::bind(bound).and_then(AnsweringSocket::new) else {
                // A machine without IPv6.
                assert_eq!(bound, "[::]:0");
                continue;
            };
            for last in [1, 2, 3] {
                assert_eq!(
                    answered_from(&socket, ip(9), ip(last)).await.ip(),
                    ip(last),
                    "{bound}"
                );
            }
        }
    }

    fn socket_with_client() -> (AnsweringSocket, std::net::UdpSocket) {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let client = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        client.connect(socket.local_addr().unwrap()).unwrap();
        (AnsweringSocket::new(socket).unwrap(), client)
    }

    #[tokio::test]
    async fn no_packet_is_left_behind_after_a_full_or_a_short_batch() {
        let (socket, client) = socket_with_client();
        let mut buffers = [[0; 16]; 2];
        for count in [1, 2, 3, 5, 1] {
            for _ in 0..count {
                client.send(b"question").unwrap();
            }
            let mut received = 0;
            while received < count {
                let batch = timeout(Duration::from_secs(10), socket.receive(&mut buffers));
                received += batch.await.unwrap().unwrap().count();
            }
            assert_eq!(received, count);
        }
    }

    #[tokio::test]
    async fn a_call_without_buffers_takes_no_packet() {
        let (socket, client) = socket_with_client();
        client.send(b"question").unwrap();
        assert_eq!(socket.receive::<16>(&mut []).await.unwrap().count(), 0);
        assert_eq!(socket.receive(&mut [[0; 16]]).await.unwrap().count(), 1);
    }

    #[tokio::test]
    async fn other_tasks_run_while_packets_keep_arriving() {
        let (socket, client) = socket_with_client();
        client.send(b"question").unwrap();
        socket.socket.readable().await.unwrap();
        let other_task = tokio::spawn(async {});
        for _ in 0..1000 {
            client.send(b"question").unwrap();
            assert_eq!(socket.receive(&mut [[0; 16]]).await.unwrap().count(), 1);
        }
        assert!(other_task.is_finished());
    }

    #[tokio::test]
    async fn a_socket_with_one_address_answers_from_it() {
        let ip = IpAddr::from(Ipv4Addr::LOCALHOST);
        let socket = AnsweringSocket::new(std::net::UdpSocket::bind((ip, 0)).unwrap()).unwrap();
        assert_eq!(answered_from(&socket, ip, ip).await.ip(), ip);
    }

    #[test]
    fn datagrams_go_to_the_first_address_and_on_this_machine_then_to_ipv4() {
        let [ipv4, other, ipv6]: [SocketAddr; 3] =
            ["127.0.0.1:1", "127.0.0.1:2", "[::1]:1"].map(|address| address.parse().unwrap());
        assert_eq!(targets(&[ipv6, ipv4, other]), [ipv6, ipv4]);
        let remote = "[2001:db8::1]:1".parse().unwrap();
        assert_eq!(targets(&[remote, ipv4]), [remote]);
        assert_eq!(targets(&[ipv4, other, ipv6]), [ipv4]);
        assert_eq!(targets(&[ipv6]), [ipv6]);
        assert_eq!(targets(&[]), []);
    }
}
