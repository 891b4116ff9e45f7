//! Accepts the connections of Consul's agents, up to the byte that identifies their protocol. The
//! `consul-rpc` crate serves the rest.
//!
//! Invariant: these connections may only make requests and ask for certificates, whatever
//! certificate they present, because Consul's agents cannot prove that they know the gossip key.
//! Source: recordings of Consul 1.8.7 and 1.21.4 on the server port.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::{Arc, PoisonError};

use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tribune_gossip::Members;
use tribune_pki::{PortTls, Purpose};
use tribune_replica::consul_members::is_consul;

use super::{PortAccess, REFUSAL, Session};
use crate::Stream;

/// The first byte of a connection for Consul's Raft protocol.
const RAFT: u8 = 1;
/// The first byte of a connection for RPC calls.
const CALLS: u8 = 4;
/// The first byte of a connection that saves or restores a snapshot.
const SNAPSHOT: u8 = 5;
/// The first byte of a connection on which TLS follows, and then a request for a certificate.
pub(super) const AUTO_ENCRYPT: u8 = 7;
/// The first byte of a connection for gRPC.
const GRPC: u8 = 8;
/// The most connections of Consul agents that may be queued until this server handles them.
pub(super) const WAITING_MAX: usize = 1024;

// The reasons for refusing a connection, as the log gives them.
const IS_OFF: &str =
    "it is a Consul agent; to serve those, set serve_consul_agents = true on the servers";
const WANTS_RAFT: &str = "it is a Consul server that treats this server as a member of \
    its own Raft cluster; remove this server there with `consul operator raft remove-peer`";

/// A connection from a Consul agent whose certificate has not been checked yet.
pub(super) struct Arrival {
    stream: Stream,
    protocol: ConsulProtocol,
    peer: IpAddr,
    tls_changes: watch::Receiver<Arc<PortTls>>,
}

/// A connection from a Consul agent that this server has accepted.
#[derive(Debug)]
pub struct ConsulConnection {
    pub stream: Stream,
    pub protocol: ConsulProtocol,
    pub session: Session,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsulProtocol {
    /// RPC calls, in streams that are multiplexed with yamux.
    Calls,
    /// Saves or restores one snapshot.
    Snapshot,
    /// A Consul agent that uses `auto_encrypt` requests a TLS certificate for itself. The
    /// connection carries only that one RPC call.
    AutoEncrypt,
    /// gRPC, for which agents of Consul 1.10 and later keep a connection open. `preface_start` is
    /// the part of the HTTP/2 preface that was consumed to identify the protocol.
    Grpc { preface_start: &'static [u8] },
}

impl ConsulProtocol {
    /// Identifies the protocol by its first byte, which follows the TLS handshake if there is one.
    async fn of(first_byte: u8, stream: &mut Stream) -> io::Result<Option<ConsulProtocol>> {
        let has_tls = stream.certificates().is_some();
        Ok(match first_byte {
            CALLS => Some(ConsulProtocol::Calls),
            SNAPSHOT => Some(ConsulProtocol::Snapshot),
            AUTO_ENCRYPT => Some(ConsulProtocol::AutoEncrypt),
            GRPC => Some(ConsulProtocol::Grpc { preface_start: b"" }),
            // A Consul agent may start gRPC right after the TLS handshake, without a protocol byte.
            // The stream then begins with the HTTP/2 preface, `PRI`.
            b'P' if has_tls => {
                let second_byte = stream.read_u8().await?;
                (second_byte == b'R').then_some(ConsulProtocol::Grpc {
                    preface_start: b"PR",
                })
            }
            _ => None,
        })
    }

    pub fn purpose(self) -> Purpose {
        if self == ConsulProtocol::AutoEncrypt {
            Purpose::Certificate
        } else {
            Purpose::Requests
        }
    }
}

/// Checks a connection that does not use Tribune's protocol, and queues it for the code that serves
/// Consul's agents.
pub(super) async fn accept(
    access: &PortAccess,
    tls_changes: watch::Receiver<Arc<PortTls>>,
    mut stream: Stream,
    first_byte: u8,
) -> io::Result<()> {
    let peer = stream.peer_ip()?;
    let refuse = |reason: &str| access.report(peer, REFUSAL, reason);
    let protocol = match ConsulProtocol::of(first_byte, &mut stream).await? {
        Some(protocol) => protocol,
        None if first_byte == RAFT => return Err(refuse(WANTS_RAFT)),
        None => {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                format!("unknown protocol {first_byte}"),
            ));
        }
    };
    let arrival = Arrival {
        stream,
        protocol,
        peer,
        tls_changes,
    };
    let mut held = access.held.lock().unwrap_or_else(PoisonError::into_inner);
    match &mut *held {
        Some(waiting) if waiting.len() < WAITING_MAX => waiting.push(arrival),
        Some(_) => return Err(io::Error::other("too many Consul agents are waiting")),
        None => {
            drop(held);
            admit(access, arrival)?;
        }
    }
    Ok(())
}

/// Checks the agent's certificate, and queues its connection.
pub(super) fn admit(access: &PortAccess, arrival: Arrival) -> io::Result<()> {
    let Arrival {
        stream,
        protocol,
        peer,
        mut tls_changes,
    } = arrival;
    let tls = tls_changes.borrow_and_update().clone();
    let refuse = |reason: &str| access.report(peer, REFUSAL, reason);
    let queue = access.consul_agents.get().ok_or_else(|| refuse(IS_OFF))?;
    let role = match access.admit(&tls, &stream, protocol.purpose()) {
        Ok(role) => role,
        Err(fault) => {
            // The Consul agent's certificate was rejected. Record its address, so that Tribune's
            // report of cluster problems can list the agents that lack a valid certificate.
            access.note_uncertified(peer);
            return Err(refuse(
                &fault.explain("the agent", &tls.settings.server_name),
            ));
        }
    };

    let session = Session::new(&stream, tls_changes, Some((protocol.purpose(), role)));
    let queued = queue.try_send(ConsulConnection {
        stream,
        protocol,
        session,
    });
    queued.map_err(|_| {
        io::Error::other("too many Consul agents are waiting, or this server is stopping")
    })
}

/// The name of the Consul agent at an address, for the log.
pub fn consul_node_at(members: &Members, address: IpAddr) -> Option<String> {
    members
        .values()
        .find(|member| member.address.ip().to_canonical() == address && is_consul(member))
        .map(|member| member.name.to_string())
}
