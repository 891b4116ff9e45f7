//! Sends one DNS message to one server and returns the response: over UDP, and again over TCP if
//! the response is truncated.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;
use tribune_base::entropy::random_bytes;

use crate::error::DnsError;
use crate::message::{self, RecordType, Response};

/// How often a packet is sent. Repeating is safe, because queries and updates are idempotent.
const UDP_ATTEMPTS_MAX: usize = 3;
const UDP_TIME_MAX: Duration = Duration::from_secs(2);
const TCP_TIME_MAX: Duration = Duration::from_secs(10);
/// The size of the receive buffer. Without EDNS, a server should send at most 512 bytes.
const PACKET_BYTES_MAX: usize = 4096;

/// Returns a random identifier for a message, which makes its response hard to forge.
pub(crate) fn new_id() -> u16 {
    u16::from_be_bytes(random_bytes())
}

pub(crate) async fn ask(
    server: SocketAddr,
    name: &str,
    record_type: RecordType,
) -> Result<Response, DnsError> {
    send(server, &message::query(new_id(), name, record_type)?).await
}

pub(crate) async fn send(server: SocketAddr, request: &[u8]) -> Result<Response, DnsError> {
    let response = by_either_transport(server, request)
        .await
        .map_err(|cause| DnsError::NoAnswer { server, cause })?;
    Response::decode(&response).ok_or(DnsError::Malformed(server))
}

async fn by_either_transport(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let response = by_udp(server, request).await?;
    if message::is_truncated(&response) {
        timeout(TCP_TIME_MAX, by_tcp(server, request)).await?
    } else {
        Ok(response)
    }
}

async fn by_udp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let own_address: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    // A connected socket receives packets only from the server's address.
    let socket = UdpSocket::bind(own_address).await?;
    socket.connect(server).await?;
    for _ in 0..UDP_ATTEMPTS_MAX {
        socket.send(request).await?;
        if let Ok(outcome) = timeout(UDP_TIME_MAX, receive(&socket, request)).await {
            return outcome;
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Waits for the response to `request`, and ignores all other packets.
async fn receive(socket: &UdpSocket, request: &[u8]) -> io::Result<Vec<u8>> {
    loop {
        let mut packet = vec![0; PACKET_BYTES_MAX];
        let length = socket.recv(&mut packet).await?;
        packet.truncate(length);
        if message::is_response_to(request, &packet) {
            return Ok(packet);
        }
    }
}

async fn by_tcp(server: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let mut framed = Vec::new();
    message::put_with_length(&mut framed, request);
    stream.write_all(&framed).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    Ok(response)
}
