//! The connections of Consul's agents, up to the byte that says what they are for. `consul-rpc`
//! serves the rest.
//!
//! Invariant: these connections get no further than requests and certificates, whatever
//! certificate they show. Consul's agents cannot prove that they know the gossip key.
//! Source: recordings of Consul 1.8.7 and 1.21.4 on the server port.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;

use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tribune_gossip::Members;
use tribune_pki::{PortTls, Purpose};
use tribune_replica::consul_members::is_consul;

use super::{PortAccess, REFUSAL, Session};
use crate::Stream;

/// The first byte of Consul's Raft.
const RAFT: u8 = 1;
/// The first byte of a connection on which TLS follows, and then a request for a certificate.
pub(super) const AUTO_ENCRYPT: u8 = 7;
/// The most connections that wait until this server has time for them.
pub(super) const WAITING_MAX: usize = 1024;

const IS_OFF: &str =
    "it is a Consul agent; to serve those, set serve_consul_agents = true on the servers";
const WANTS_RAFT: &str = "it is a Consul server that treats this server as a member of \
    its own Raft cluster; remove this server there with `consul operator raft remove-peer`";

/// A connection that this server has accepted.
#[derive(Debug)]
pub struct ConsulConnection {
    pub stream: Stream,
    pub protocol: ConsulProtocol,
    pub session: Session,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsulProtocol {
    /// yamux, with calls in its streams.
    Calls,
    /// One save or restore.
    Snapshot,
    /// One call for a certificate.
    AutoEncrypt,
    /// gRPC, which Consul 1.10 and later use to stream the health of services.
    Streaming,
}

impl ConsulProtocol {
    /// The protocol that begins with this byte, after TLS if there is any.
    async fn of(byte: u8, stream: &mut Stream) -> io::Result<Option<ConsulProtocol>> {
        let has_tls = stream.certificates().is_some();
        Ok(match byte {
            4 => Some(ConsulProtocol::Calls),
            5 => Some(ConsulProtocol::Snapshot),
            AUTO_ENCRYPT => Some(ConsulProtocol::AutoEncrypt),
            8 => Some(ConsulProtocol::Streaming),
            // gRPC directly in TLS begins with `PRI`, the preface of HTTP/2.
            b'P' if has_tls && stream.read_u8().await? == b'R' => Some(ConsulProtocol::Streaming),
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

/// Decides on a connection whose protocol is not ours, and passes it on.
pub(super) async fn accept(
    access: &PortAccess,
    tls: &PortTls,
    changes: watch::Receiver<Arc<PortTls>>,
    mut stream: Stream,
    byte: u8,
) -> io::Result<()> {
    let peer = stream.peer_ip()?;
    let refuse = |why: &str| access.report(peer, REFUSAL, why);
    let protocol = match ConsulProtocol::of(byte, &mut stream).await? {
        Some(protocol) => protocol,
        None if byte == RAFT => return Err(refuse(WANTS_RAFT)),
        None => {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                format!("unknown protocol {byte}"),
            ));
        }
    };
    let connections = access.consul_agents.get().ok_or_else(|| refuse(IS_OFF))?;
    let role = access.admit(tls, &stream, protocol.purpose());
    let role = role.inspect_err(|_| access.note_uncertified(peer));
    let role =
        role.map_err(|fault| refuse(&fault.explain("the agent", &tls.settings.server_name)))?;
    let session = Session::new(&stream, changes, Some((protocol.purpose(), role)));
    let passed = connections.try_send(ConsulConnection {
        stream,
        protocol,
        session,
    });
    passed.map_err(|_| {
        io::Error::other("too many Consul agents are waiting, or this server is stopping")
    })
}

/// The name of the Consul agent at an address, for the log.
pub fn consul_node_at(members: &Members, address: IpAddr) -> Option<String> {
    let mut found = members
        .values()
        .filter(|member| member.address.ip().to_canonical() == address);
    found
        .find(|member| is_consul(member))
        .map(|member| member.name.to_string())
}
