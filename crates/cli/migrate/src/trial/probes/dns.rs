//! A probe that asks the client agent's DNS port for the address of a service.
//!
//! Source: RFC 1035, section 4.1.

use std::net::Ipv4Addr;

use tokio::net::UdpSocket;

use super::data::SERVICE;
use super::outcome::{ProbeResult, require};

/// An id of 1, no flags, and one question.
const HEADER: [u8; 12] = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
/// The end of the name, the type A, and the class IN.
const QUESTION_END: [u8; 5] = [0, 0, 1, 0, 1];
/// The end of an A record for 127.0.0.1: the length of the address, and the address.
const LOOPBACK_RECORD: [u8; 6] = [0, 4, 127, 0, 0, 1];
const RESPONSE_BYTES_MAX: usize = 512;

pub(super) async fn look_up(port: u16) -> ProbeResult {
    let mut query = HEADER.to_vec();
    for label in [SERVICE, "service", "consul"] {
        query.push(u8::try_from(label.len()).map_err(std::io::Error::other)?);
        query.extend(label.as_bytes());
    }
    query.extend(QUESTION_END);

    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    socket.connect((Ipv4Addr::LOCALHOST, port)).await?;
    socket.send(&query).await?;
    let mut response = Vec::with_capacity(RESPONSE_BYTES_MAX);
    socket.recv_buf(&mut response).await?;
    let has_address = response
        .windows(LOOPBACK_RECORD.len())
        .any(|bytes| bytes == LOOPBACK_RECORD);
    require(has_address, "the response lacks the service's address")
}
