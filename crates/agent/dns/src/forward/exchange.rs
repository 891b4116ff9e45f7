//! One question to one server, by UDP and, if that answer is truncated, by TCP.
//!
//! Invariant: it accepts only an answer to this very question. The id and the source port are
//! random, so that nobody can forge an answer without seeing the question. Source: RFC 5452, 7766.

use std::io::{Error, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use bytes::BufMut as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;
use tribune_base::entropy::random_u64;

use super::super::request::{EDNS_FLAG_DNSSEC_OK, Request, read_question, read_u16};
use super::super::wire::{
    Code, FLAG_RECURSION_DESIRED, FLAG_RESPONSE, FLAG_TRUNCATED, HEADER_BYTES, Name, UDP_BYTES,
    Writer,
};
use super::Question;

/// The UDP payload size that the agent announces at most, because packets of this size cross
/// networks without fragmentation. Source: dnsflagday.net/2020.
const UDP_ANSWER_BYTES_MAX: u16 = 1_232;

/// The size of the receive buffer, which allows for a server that ignores the announced size.
const PACKET_BYTES_MAX: usize = 4_096;

/// Flags of the client that are forwarded: recursion desired, authentic data, checking disabled.
const FLAGS_PASSED: u16 = FLAG_RECURSION_DESIRED | 0x0030;

/// Sends a question to a DNS server over UDP, and again over TCP if the answer is truncated. Each
/// attempt may take `time_max`.
///
/// # Errors
/// If there is no answer in that time, or the server cannot be reached.
pub async fn ask(
    server: SocketAddr,
    question: &Question<'_>,
    time_max: Duration,
) -> Result<Vec<u8>, Error> {
    let sent = encode(question);
    let answer = timeout(time_max, by_udp(server, &sent)).await??;
    let refuses = [Code::FormErr, Code::NotImp].map(|code| Some(code as u16));
    if question.request.edns.is_some() && refuses.contains(&super::code(&answer)) {
        // An old server may not support EDNS, so ask again without it. Source: RFC 6891, 7.
        let request = &Request {
            edns: None,
            ..question.request.clone()
        };
        let question = Question {
            request,
            ..*question
        };
        return Box::pin(ask(server, &question, time_max)).await;
    }
    let flags = answer.get(2..).and_then(|mut rest| read_u16(&mut rest));
    if flags.is_none_or(|flags| flags & FLAG_TRUNCATED == 0) {
        return Ok(answer);
    }
    match timeout(time_max, by_tcp(server, &sent)).await {
        Ok(Ok(whole)) if whole.len() <= question.bytes_max => Ok(whole),
        // Pass on the truncated answer, which makes the client ask again over TCP.
        Ok(_) | Err(_) => Ok(answer),
    }
}

fn encode(question: &Question<'_>) -> Vec<u8> {
    let Request {
        flags, class, edns, ..
    } = question.request;
    let id = u16::try_from(random_u64() >> 48).unwrap_or_default();
    let mut writer = Writer::new(false);
    let extensions = u16::from(edns.is_some());
    for word in [id, flags & FLAGS_PASSED, 1, 0, 0, extensions] {
        writer.out.put_u16(word);
    }
    writer.name(question.name, false);
    writer.out.put_u16(question.qtype);
    writer.out.put_u16(*class);
    if let Some(edns) = edns {
        let payload_min = u16::try_from(UDP_BYTES).unwrap_or(UDP_ANSWER_BYTES_MAX);
        let payload_bytes = edns.payload_bytes.clamp(payload_min, UDP_ANSWER_BYTES_MAX);
        let flags = if edns.dnssec_ok {
            EDNS_FLAG_DNSSEC_OK
        } else {
            0
        };
        writer.edns(payload_bytes, flags.into(), edns, false);
    }
    writer.out
}

/// Sends a question over UDP. It uses a new, connected socket, so that the operating system picks a
/// random source port and drops packets from other addresses.
async fn by_udp(server: SocketAddr, question: &[u8]) -> Result<Vec<u8>, Error> {
    let own_address: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(own_address).await?;
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut packet = vec![0; PACKET_BYTES_MAX];
    loop {
        let length = socket.recv(&mut packet).await?;
        if answers(packet.get(..length).unwrap_or_default(), question) {
            packet.truncate(length);
            return Ok(packet);
        }
    }
}

async fn by_tcp(server: SocketAddr, question: &[u8]) -> Result<Vec<u8>, Error> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(question.len()).map_err(|_| ErrorKind::InvalidInput)?;
    stream
        .write_all(&[&length.to_be_bytes(), question].concat())
        .await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    if answers(&answer, question) {
        Ok(answer)
    } else {
        Err(ErrorKind::InvalidData.into())
    }
}

/// Whether a packet answers the question. An error response may omit the question section, because
/// the server may not have understood it.
fn answers(packet: &[u8], question: &[u8]) -> bool {
    let (Some(sent), Some(received)) = (Head::read(question), Head::read(packet)) else {
        return false;
    };
    let is_same = match (&sent.question, &received.question) {
        (Some((sent_name, sent_type, sent_class)), Some((name, qtype, class))) => {
            sent_name.is_same(name) && sent_type == qtype && sent_class == class
        }
        (_, None) => received.flags & super::CODE_MASK != 0,
        (None, Some(_)) => false,
    };
    received.flags & FLAG_RESPONSE != 0 && sent.id == received.id && is_same
}

/// The id, flags and first question of a message.
struct Head {
    id: u16,
    flags: u16,
    question: Option<(Name, u16, u16)>,
}

impl Head {
    fn read(message: &[u8]) -> Option<Head> {
        let mut rest = message;
        let mut body = message.get(HEADER_BYTES..)?;
        let id = read_u16(&mut rest)?;
        let flags = read_u16(&mut rest)?;
        let has_question = read_u16(&mut rest)? > 0;
        let question = if has_question {
            Some(read_question(&mut body)?)
        } else {
            None
        };
        Some(Head {
            id,
            flags,
            question,
        })
    }
}
