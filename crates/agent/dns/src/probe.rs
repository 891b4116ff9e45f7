//! Asks a DNS port for the instances of a service, as a client would. `tribune why service -try`
//! uses this to test the agent's own port.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::recursors::{Question, code, exchange, records};
use crate::request::{Edns, Request};
use crate::wire::{CLASS_IN, Code, Data, Name, Record, TYPE_SRV};

/// How long to wait for an answer. That is longer than the responder waits for the servers, so that
/// a slow cluster is not mistaken for a dead port.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(6);

/// An instance in a DNS answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// The instance's IP address, or its host name if the answer has no address for it.
    pub host: String,
    pub port: u16,
}

/// Why a lookup has returned no instance.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    #[error("that is not a valid DNS name")]
    InvalidName,
    #[error("no answer: {0}")]
    NoAnswer(#[from] std::io::Error),
    #[error("the answer is NXDOMAIN: DNS finds no instance")]
    NoSuchName,
    #[error("the answer has no SRV records")]
    NoRecords,
    #[error("the answer is SERVFAIL: the agent cannot read the catalog")]
    ServerFailure,
    #[error("the answer has the response code {0}")]
    OtherCode(u16),
}

/// Sends an SRV question for `name` to `server`, and returns the instances in the answer.
///
/// # Errors
/// If there is no answer, or it lists no instance.
pub async fn look_up(server: SocketAddr, name: &str) -> Result<Vec<Target>, LookupError> {
    let name = Name::parse(name).ok_or(LookupError::InvalidName)?;
    let request = Request {
        id: 0,
        flags: 0,
        name: name.clone(),
        qtype: TYPE_SRV,
        class: CLASS_IN,
        edns: Some(Edns {
            is_known: true,
            payload_bytes: u16::MAX,
            dnssec_ok: false,
            subnet: None,
        }),
    };
    let question = Question {
        request: &request,
        name: &name,
        qtype: TYPE_SRV,
        bytes_max: crate::TCP_BYTES_MAX,
        is_probe: true,
    };
    let answer = exchange::ask(server, &question, ANSWER_TIME_MAX).await?;
    match code(&answer).unwrap_or_default() {
        code if code == Code::NoError as u16 => {}
        code if code == Code::NxDomain as u16 => return Err(LookupError::NoSuchName),
        code if code == Code::ServFail as u16 => return Err(LookupError::ServerFailure),
        code => return Err(LookupError::OtherCode(code)),
    }

    let records = records::all(&answer);
    let mut targets = Vec::new();
    for record in &records {
        if let Data::Srv { port, target, .. } = &record.data {
            let address = address_of(target, &records);
            let host = address.map_or_else(|| target.to_string(), |ip| ip.to_string());
            targets.push(Target { host, port: *port });
        }
    }
    if targets.is_empty() {
        return Err(LookupError::NoRecords);
    }
    Ok(targets)
}

/// Finds the address of `name` among `records`, which list each alias before its target.
fn address_of<'a>(mut name: &'a Name, records: &'a [Record]) -> Option<IpAddr> {
    for record in records {
        match &record.data {
            Data::Ip(ip) if record.owner.is_same(name) => return Some(*ip),
            Data::Cname(target) if record.owner.is_same(name) => name = target,
            _ => {}
        }
    }
    None
}
