//! Relays the connection of a client agent to a server of another datacenter, which only servers
//! can reach directly.
//!
//! Invariant: the tunnel connects only to servers in the WAN pool. It does not interpret the bytes
//! that it relays, so the remote server sees the agent's own tokens, and applies a repeated write
//! only once.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::time::timeout;
use tribune_rpc::agent_message::{Greeting, Hop, Welcome};
use tribune_rpc::{OpenConnection, Stream, agent_message, frame, greet};

use super::calls::CallSettings;

/// The time limit for connecting to the remote server. It is shorter than the client agent's own
/// timeout, so that the agent learns why the connection failed.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(2_500);

/// Relays bytes between `agent` and the server at `address` until the connection closes. `greeting`
/// is the agent's first message, which names the datacenter of that server.
pub(super) async fn pass_on(
    settings: &CallSettings,
    mut agent: Stream,
    greeting: &Greeting,
    address: SocketAddr,
) -> io::Result<()> {
    let opened = timeout(CONNECT_TIME_MAX, open(settings, greeting, address)).await;
    let opened = opened.unwrap_or_else(|_| Err(io::Error::other("it does not answer")));

    // The agent gets an answer to its greeting in any case, with the reason if the attempt failed.
    let refusal = opened.as_ref().err().map(ToString::to_string);
    frame::write_frame(&mut agent, &agent_message::encode(&Welcome { refusal })).await?;
    let OpenConnection {
        mut stream,
        session,
        ..
    } = opened?;

    // The relay stops early if a reload of the TLS settings forbids the remote connection.
    let relay = async { copy_bidirectional(&mut agent, &mut stream).await.map(drop) };
    session.while_allowed(Box::pin(relay)).await
}

/// Opens the second half of a tunnel from a local client agent to another datacenter. Connects to
/// the remote server at `address`, and sends it `greeting`, the first message that the client agent
/// sent, as if the agent had connected directly.
async fn open(
    settings: &CallSettings,
    greeting: &Greeting,
    address: SocketAddr,
) -> io::Result<OpenConnection> {
    let not_in_pool = || io::Error::other("it is not in the WAN pool");
    let (pool, access) = settings.wan.as_ref().ok_or_else(not_in_pool)?;
    // If several clusters use the name of the destination datacenter, the connection could reach
    // the wrong cluster, so refuse it. Current client agents notice this before they ask for a
    // tunnel, but those of older versions do not.
    if let Some(conflict) = pool
        .name_conflicts()
        .iter()
        .find(|conflict| conflict.is_about(&greeting.datacenter))
    {
        return Err(io::Error::other(conflict.to_string()));
    }

    let datacenters = pool.datacenters().await;
    let is_in_pool = datacenters
        .iter()
        .filter(|datacenter| datacenter.is_named(&greeting.datacenter))
        .any(|datacenter| {
            datacenter
                .servers
                .iter()
                .any(|server| server.address == address)
        });
    if !is_in_pool {
        return Err(not_in_pool());
    }

    let mut connection = access.dial_in(&greeting.datacenter, address).await?;
    match greet(&mut connection.stream, greeting, Some(Hop::FromServer)).await? {
        Some(refusal) => Err(io::Error::other(refusal)),
        None => Ok(connection),
    }
}
