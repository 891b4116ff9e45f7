//! Connects to the new servers as a client agent on this machine would.
//!
//! An agent calls servers from its bind address, but nothing makes it do so before the migration
//! switches it to the new servers. If the agent runs on the same machine as this command, the
//! command can test the connections from that address itself.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::consul::Member;
use crate::join::join_some;
use crate::servers::Servers;

/// The timeout for connecting to a server, which leaves time to resend two lost packets.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// Binding this port lets the kernel choose a free one.
const ANY_PORT: u16 = 0;

/// Returns the server ports that cannot be reached from `source`, the address from which the agent
/// connects to servers. Returns `None` if the agent runs on another machine.
pub(super) async fn blocked_ports(
    agent: &Member,
    source: IpAddr,
    servers: &Servers,
) -> Option<Vec<SocketAddr>> {
    let advertised = agent.gossip_address()?;
    let bound = SocketAddr::new(source, advertised.port());
    if !is_local_address(advertised) || !is_local_address(bound) {
        return None;
    }
    let attempts = servers.values().map(async |server| {
        let connected = timeout(CONNECT_TIME_MAX, connect(source, *server)).await;
        let is_open = matches!(connected, Ok(Ok(())));
        if is_open { None } else { Some(*server) }
    });
    Some(join_some(attempts).await)
}

/// Returns true if `address` belongs to this machine.
///
/// This connects a UDP socket to `address`, which sends no packet, but makes the kernel choose a
/// source address. If the source equals `address`, the address is local. Simply binding `address`
/// would prove nothing, since some machines let programs bind any address.
fn is_local_address(address: SocketAddr) -> bool {
    let wildcard = if address.is_ipv4() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED)
    } else {
        IpAddr::V6(Ipv6Addr::UNSPECIFIED)
    };
    let source = UdpSocket::bind((wildcard, ANY_PORT)).and_then(|socket| {
        socket.connect(address)?;
        socket.local_addr()
    });
    address.ip().is_loopback() || source.is_ok_and(|source| source.ip() == address.ip())
}

async fn connect(source: IpAddr, server: SocketAddr) -> std::io::Result<()> {
    let socket = if source.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    socket.bind(SocketAddr::new(source, ANY_PORT))?;
    socket.connect(server).await.map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_cli_base::decode;

    use super::*;

    #[tokio::test]
    async fn the_ports_that_refuse_an_agent_on_this_machine_are_found() {
        let agent: Member = decode::answer(&json!({ "Addr": "127.0.0.1", "Port": 8301 })).unwrap();
        let open = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let not_listening = TcpSocket::new_v4().unwrap();
        not_listening.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let closed = not_listening.local_addr().unwrap();
        let servers = Servers::from([
            ("t1".to_owned(), open.local_addr().unwrap()),
            ("t2".to_owned(), closed),
        ]);
        let source = IpAddr::from([127, 0, 0, 1]);
        assert_eq!(
            blocked_ports(&agent, source, &servers).await,
            Some(vec![closed])
        );
    }
}
