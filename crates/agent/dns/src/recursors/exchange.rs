//! Forwards one DNS question to one upstream server: over UDP, and again over TCP if the answer is
//! truncated.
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

use super::super::request::{EDNS_FLAG_DNSSEC_OK, FLAG_PROBE, Request, read_question, read_u16};
use super::super::wire::{
    Code, FLAG_RECURSION_DESIRED, FLAG_RESPONSE, FLAG_TRUNCATED, HEADER_BYTES, Name, UDP_BYTES,
    Writer,
};
use super::Question;

/// The UDP payload size that the agent announces at most, because packets of this size cross
/// networks without fragmentation. Source: dnsflagday.net/2020.
const UDP_ANSWER_BYTES_MAX: u16 = 1_232;

/// The size of the receive buffer. It is larger than the EDNS payload size in our query, because
/// some servers ignore that limit.
const PACKET_BYTES_MAX: usize = 4_096;

const FLAG_AUTHENTIC_DATA: u16 = 0x0020;
const FLAG_CHECKING_DISABLED: u16 = 0x0010;
/// The header flags of the client's question that are forwarded.
const FLAGS_PASSED: u16 = FLAG_RECURSION_DESIRED | FLAG_AUTHENTIC_DATA | FLAG_CHECKING_DISABLED;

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
    if question.request.edns.is_some() && is_not_understood(&answer) {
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
    if !is_truncated(&answer) {
        return Ok(answer);
    }
    match timeout(time_max, by_tcp(server, &sent)).await {
        Ok(Ok(whole)) if whole.len() <= question.bytes_max => Ok(whole),
        // TCP has failed, or its answer is too long for the client. Pass on the truncated answer,
        // which makes the client ask again over TCP.
        Ok(_) | Err(_) => Ok(answer),
    }
}

/// Whether the server has answered that it cannot parse or does not implement the question.
fn is_not_understood(answer: &[u8]) -> bool {
    let code = super::code(answer);
    code == Some(Code::FormErr as u16) || code == Some(Code::NotImp as u16)
}

fn is_truncated(answer: &[u8]) -> bool {
    // The flags follow the two bytes of the id.
    let flags = answer.get(2..).and_then(|mut rest| read_u16(&mut rest));
    flags.is_some_and(|flags| flags & FLAG_TRUNCATED != 0)
}

/// Builds the DNS message for a question, with a new random id.
fn encode(question: &Question<'_>) -> Vec<u8> {
    let Request {
        flags, class, edns, ..
    } = question.request;
    let random_16_bits = random_u64() >> 48;
    let id = u16::try_from(random_16_bits).unwrap_or_default();
    let probe_flag = if question.is_probe { FLAG_PROBE } else { 0 };
    let compresses_names = false;
    let mut writer = Writer::new(compresses_names);

    // The header ends with the number of entries in each of the four sections.
    let questions = 1;
    let answers = 0;
    let authorities = 0;
    let additionals = u16::from(edns.is_some());
    for word in [
        id,
        (flags & FLAGS_PASSED) | probe_flag,
        questions,
        answers,
        authorities,
        additionals,
    ] {
        writer.out.put_u16(word);
    }

    writer.name(question.name, compresses_names);
    writer.out.put_u16(question.qtype);
    writer.out.put_u16(*class);
    if let Some(edns) = edns {
        let payload_min = u16::try_from(UDP_BYTES).unwrap_or(UDP_ANSWER_BYTES_MAX);
        let payload_bytes = edns.payload_bytes.clamp(payload_min, UDP_ANSWER_BYTES_MAX);
        let edns_flags = if edns.dnssec_ok {
            EDNS_FLAG_DNSSEC_OK
        } else {
            0
        };
        let is_for_subnet = false;
        writer.edns(payload_bytes, edns_flags.into(), edns, is_for_subnet);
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
        if is_answer_to(packet.get(..length).unwrap_or_default(), question) {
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
    if is_answer_to(&answer, question) {
        Ok(answer)
    } else {
        Err(ErrorKind::InvalidData.into())
    }
}

/// Whether a packet answers the question. An error response may omit the question section, because
/// the server may not have understood it.
fn is_answer_to(packet: &[u8], question: &[u8]) -> bool {
    let (Some(sent), Some(received)) = (Head::read(question), Head::read(packet)) else {
        return false;
    };
    let is_error = received.flags & super::CODE_MASK != 0;
    let matches_question = match (&sent.question, &received.question) {
        (Some((sent_name, sent_type, sent_class)), Some((name, qtype, class))) => {
            sent_name.is_same(name) && sent_type == qtype && sent_class == class
        }
        (_, None) => is_error,
        (None, Some(_)) => false,
    };
    let is_response = received.flags & FLAG_RESPONSE != 0;
    is_response && sent.id == received.id && matches_question
}

/// The id, flags and first question of a message.
struct Head {
    id: u16,
    flags: u16,
    /// The name, type and class of the first question, if the message has one.
    question: Option<(Name, u16, u16)>,
}

impl Head {
    fn read(message: &[u8]) -> Option<Head> {
        let mut header = message;
        let mut body = message.get(HEADER_BYTES..)?;
        let id = read_u16(&mut header)?;
        let flags = read_u16(&mut header)?;
        let has_question = read_u16(&mut header)? > 0;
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
