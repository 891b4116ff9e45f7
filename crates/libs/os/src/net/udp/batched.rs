//! The Linux implementation, in which one system call receives or sends many UDP packets.
//!
//! A socket that is bound to a wildcard address has several local addresses, and an answer must
//! leave from the one at which its question arrived. A control message (`pktinfo`) reports that
//! address with each received packet, and selects it for the sent ones.
//!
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
/// addresses for answering it, or `None` if they are unreadable. A buffer stays unused only if no
/// more packets are waiting.
pub fn receive<const BYTES: usize>(
    socket: RawFd,
    is_wildcard: bool,
    buffers: &mut [[u8; BYTES]],
) -> io::Result<Vec<Option<(usize, Path)>>> {
    let control_buffer = is_wildcard.then(|| cmsg_space!(in6_pktinfo));
    let mut headers = MultiHeaders::preallocate(buffers.len(), control_buffer);
    let mut io_slices: Vec<_> = buffers
        .iter_mut()
        .map(|buffer| [IoSliceMut::new(buffer)])
        .collect();
    let flags = MsgFlags::MSG_DONTWAIT;
    let no_timeout = None;
    let received = recvmmsg(socket, &mut headers, &mut io_slices, flags, no_timeout)?;
    let packets = received.map(|packet| {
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
    let (control_message, control_buffer) = match source {
        Some(Source::V4(info)) => (
            Some(ControlMessage::Ipv4PacketInfo(info)),
            Some(cmsg_space!(in_pktinfo)),
        ),
        Some(Source::V6(info)) => (
            Some(ControlMessage::Ipv6PacketInfo(info)),
            Some(cmsg_space!(in6_pktinfo)),
        ),
        None => (None, None),
    };
    let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(answers.len(), control_buffer);
    let io_slices: Vec<_> = answers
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
        &io_slices,
        &clients,
        control_message.as_slice(),
        flags,
    )?;
    Ok(sent.count())
}
