//! The portable implementation, which makes one system call for each UDP packet.
//!
//! A socket on a wildcard address must answer from the address that the client has asked. The
//! kernel reports that address in a control message (`*_PKTINFO`), and `Path` keeps it as `source`.
//!
//! macOS reports the destination of a packet only in `ipi_addr`. For an IPv4 client of a dual-stack
//! socket, it reports `IPV6_PKTINFO`, but the answer needs `IP_PKTINFO`. Linux accepts both.
//! Source: XNU's `ip_input.c`, `ip6_input.c`, `udp_usrreq.c` and `udp6_usrreq.c`.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, RawFd};

use libc::{in_addr, in_pktinfo, in6_pktinfo};
use nix::cmsg_space;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg};
use socket2::SockRef;

use super::{Path, Source, send_one, to_socket_addr};

/// Enlarges the send buffer to fit any UDP packet. macOS refuses a packet that is larger than this
/// buffer, which has 9,216 bytes by default.
pub fn allow_large_packets(socket: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(socket);
    if socket.send_buffer_size()? < PACKET_BYTES_MAX {
        socket.set_send_buffer_size(PACKET_BYTES_MAX)?;
    }
    Ok(())
}

/// Receives at most one packet into each buffer. Returns the length of each packet, and the
/// addresses for answering it. A buffer stays unused only if no more packets are waiting. An item
/// is `None` if its buffer got no usable packet.
pub fn receive<const BYTES: usize>(
    socket: RawFd,
    is_wildcard: bool,
    buffers: &mut [[u8; BYTES]],
) -> io::Result<Vec<Option<(usize, Path)>>> {
    fill(buffers, |buffer| receive_one(socket, is_wildcard, buffer))
}

/// Calls `receive_into` for each buffer, until no packet is waiting. Fails only if the first call
/// does.
fn fill<const BYTES: usize>(
    buffers: &mut [[u8; BYTES]],
    mut receive_into: impl FnMut(&mut [u8]) -> io::Result<Option<(usize, Path)>>,
) -> io::Result<Vec<Option<(usize, Path)>>> {
    let mut packets = Vec::new();
    for buffer in buffers {
        match receive_into(buffer.as_mut_slice()) {
            Ok(packet) => packets.push(packet),
            Err(error) if packets.is_empty() => return Err(error),
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            // Receiving into this buffer has failed, but the socket may still have more packets.
            // Mark the buffer as empty, and go on with the next one. If the error persists, the
            // next call of this function reports it.
            Err(_) => packets.push(None),
        }
    }
    Ok(packets)
}

/// Receives one packet without blocking. Returns `None` if the sender has no IP address.
fn receive_one(
    socket: RawFd,
    is_wildcard: bool,
    buffer: &mut [u8],
) -> io::Result<Option<(usize, Path)>> {
    let mut control = is_wildcard.then(|| cmsg_space!(in6_pktinfo));
    let mut parts = [IoSliceMut::new(buffer)];
    let flags = MsgFlags::MSG_DONTWAIT;
    let packet = recvmsg::<SockaddrStorage>(socket, &mut parts, control.as_deref_mut(), flags)?;
    let source = packet
        .cmsgs()
        .into_iter()
        .flatten()
        .find_map(|message| answer_source(&message));
    let client = packet.address.as_ref().and_then(to_socket_addr);
    Ok(client.map(|client| (packet.bytes, Path { client, source })))
}

/// Returns the address to answer from, if the control message reports a packet's destination.
fn answer_source(message: &ControlMessageOwned) -> Option<Source> {
    match message {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            ipv4_source(Ipv4Addr::from(info.ipi_addr.s_addr.to_ne_bytes()))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => {
            match Ipv6Addr::from(info.ipi6_addr.s6_addr).to_ipv4_mapped() {
                Some(destination) => ipv4_source(destination),
                None => Source::V6(*info).for_answers(),
            }
        }
        _ => None,
    }
}

/// Returns the source for the answer to a packet that was sent to `destination`. Returns `None` for
/// a multicast or broadcast address, which cannot be a source.
fn ipv4_source(destination: Ipv4Addr) -> Option<Source> {
    if destination.is_multicast() || destination.is_broadcast() {
        return None;
    }
    let address = in_addr {
        s_addr: u32::from_ne_bytes(destination.octets()),
    };
    let info = in_pktinfo {
        ipi_ifindex: 0,
        ipi_spec_dst: address,
        ipi_addr: address,
    };
    Source::V4(info).for_answers()
}

/// Sends only the first of `answers`, and leaves the rest to later calls. Returns 1, or 0 if
/// `answers` is empty.
pub fn send(socket: RawFd, answers: &[(Vec<u8>, Path)]) -> io::Result<usize> {
    let Some((bytes, path)) = answers.first() else {
        return Ok(0);
    };
    send_one(socket, bytes, path)?;
    Ok(1)
}

const PACKET_BYTES_MAX: usize = 1 << 16;

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::os::fd::AsRawFd as _;
    use std::time::Duration;

    use super::super::AnsweringSocket;
    use super::*;

    #[test]
    fn only_an_empty_socket_ends_a_batch_early() {
        let path = Path {
            client: (Ipv4Addr::LOCALHOST, 1).into(),
            source: None,
        };
        let outcomes = [
            Ok(1),
            Err(ErrorKind::OutOfMemory),
            Ok(2),
            Err(ErrorKind::WouldBlock),
        ];
        let mut outcomes = outcomes.into_iter();
        let packets = fill(&mut [[0; 16]; 5], |_| {
            Ok(Some((outcomes.next().unwrap()?, path)))
        });
        let packets = packets.unwrap();
        assert!(
            matches!(packets[..], [Some((1, _)), None, Some((2, _))]),
            "{packets:?}"
        );
    }

    #[tokio::test]
    async fn a_large_answer_comes_from_the_address_that_was_asked() {
        // Not every machine has the second address.
        let addresses = [Ipv4Addr::LOCALHOST, Ipv4Addr::new(127, 0, 8, 5)];
        for asked in addresses
            .into_iter()
            .filter(|ip| UdpSocket::bind((*ip, 0)).is_ok())
        {
            for bound in ["0.0.0.0:0", "[::]:0"] {
                let Ok(socket) = UdpSocket::bind(bound) else {
                    // A machine without IPv6.
                    assert_eq!(bound, "[::]:0");
                    continue;
                };
                let socket = AnsweringSocket::new(socket).unwrap().socket;
                allow_large_packets(&socket).unwrap();
                let client = UdpSocket::bind("127.0.0.1:0").unwrap();
                client
                    .set_read_timeout(Some(Duration::from_secs(10)))
                    .unwrap();
                // It now takes answers only from this address.
                client
                    .connect((asked, socket.local_addr().unwrap().port()))
                    .unwrap();
                client.send(b"question").unwrap();
                socket.readable().await.unwrap();

                let packets = receive(socket.as_raw_fd(), true, &mut [[0; 16]; 2]).unwrap();
                let [Some((8, path))] = packets[..] else {
                    panic!("{packets:?}")
                };
                assert!(matches!(path.source, Some(Source::V4(_))), "{path:?}");
                send(socket.as_raw_fd(), &[(vec![0; 20_000], path)]).unwrap();
                assert_eq!(
                    client.recv(&mut vec![0; 30_000]).unwrap(),
                    20_000,
                    "{bound}"
                );
            }
        }
    }
}
