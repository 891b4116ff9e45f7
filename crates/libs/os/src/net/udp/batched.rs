//! The Linux implementation, in which one system call receives or sends many UDP packets.
//! Source: Linux manual pages recvmmsg(2) and sendmmsg(2).

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::RawFd;

use libc::{in_pktinfo, in6_pktinfo};
use nix::cmsg_space;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg,
    sendmmsg,
};

use super::{Path, Source, send_one, to_socket_addr};

/// Receives at most one packet into each buffer. Returns the length of each packet, and the
/// addresses for answering it. A buffer stays unused only if no more packets are waiting.
pub fn receive<const BYTES: usize>(
    socket: RawFd,
    is_wildcard: bool,
    buffers: &mut [[u8; BYTES]],
) -> io::Result<Vec<Option<(usize, Path)>>> {
    let control = is_wildcard.then(|| cmsg_space!(in6_pktinfo));
    let mut headers = MultiHeaders::preallocate(buffers.len(), control);
    let mut parts: Vec<_> = buffers
        .iter_mut()
        .map(|buffer| [IoSliceMut::new(buffer)])
        .collect();
    let flags = MsgFlags::MSG_DONTWAIT;
    let packets = recvmmsg(socket, &mut headers, &mut parts, flags, None)?.map(|packet| {
        let source = packet.cmsgs().ok()?.find_map(|control| match control {
            ControlMessageOwned::Ipv4PacketInfo(info) => Source::V4(info).for_answers(),
            ControlMessageOwned::Ipv6PacketInfo(info) => Source::V6(info).for_answers(),
            _ => None,
        });
        let client = to_socket_addr(&packet.address?)?;
        Some((packet.bytes, Path { client, source }))
    });
    Ok(packets.collect())
}

/// Sends answers that all leave from the same local address. Returns how many were sent.
#[inline]
pub fn send(socket: RawFd, answers: &[(Vec<u8>, Path)]) -> io::Result<usize> {
    let source = match answers {
        [] => return Ok(0),
        // A single answer is sent directly, because a batch needs several allocations.
        [(bytes, path)] => return send_one(socket, bytes, path).map(|()| 1),
        [(_, path), ..] => &path.source,
    };
    let control = source.as_ref().map(|source| match source {
        Source::V4(info) => (
            ControlMessage::Ipv4PacketInfo(info),
            cmsg_space!(in_pktinfo),
        ),
        Source::V6(info) => (
            ControlMessage::Ipv6PacketInfo(info),
            cmsg_space!(in6_pktinfo),
        ),
    });
    let (control, space) = control.unzip();
    let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(answers.len(), space);
    let parts: Vec<_> = answers
        .iter()
        .map(|(bytes, _)| [IoSlice::new(bytes)])
        .collect();
    let clients: Vec<_> = answers
        .iter()
        .map(|(_, path)| Some(path.client.into()))
        .collect();
    let flags = MsgFlags::MSG_DONTWAIT;
    let sent = sendmmsg(
        socket,
        &mut headers,
        &parts,
        &clients,
        control.as_slice(),
        flags,
    )?;
    Ok(sent.count())
}
