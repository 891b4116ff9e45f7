//! Passes the connection of a client agent on to a server of another datacenter. Only servers can
//! reach those.
//!
//! Invariant: it connects only to servers in the WAN pool. It does not read what passes, so the
//! other server sees the agent's own tokens, and applies a repeated write once.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::time::timeout;
use tribune_rpc::agent_message::{Greeting, Hop, Welcome};
use tribune_rpc::{OpenConnection, Stream, agent_message, frame, greet};

use super::calls::CallSettings;

/// Less than the agent waits, so that it learns the cause.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(2_500);

/// Returns when one end closes. The greeting names the other datacenter.
pub(super) async fn pass_on(
    settings: &CallSettings,
    mut agent: Stream,
    greeting: &Greeting,
    address: SocketAddr,
) -> io::Result<()> {
    let opened = timeout(CONNECT_TIME_MAX, open(settings, greeting, address)).await;
    let opened = opened.unwrap_or_else(|_| Err(io::Error::other("it does not answer")));
    let refusal = opened.as_ref().err().map(ToString::to_string);
    frame::write_frame(&mut agent, &agent_message::encode(&Welcome { refusal })).await?;
    let OpenConnection {
        mut stream,
        session,
        ..
    } = opened?;
    let copy = async { copy_bidirectional(&mut agent, &mut stream).await.map(drop) };
    session.while_allowed(Box::pin(copy)).await
}

async fn open(
    settings: &CallSettings,
    greeting: &Greeting,
    address: SocketAddr,
) -> io::Result<OpenConnection> {
    let unknown = || io::Error::other("it is not in the WAN pool");
    let (pool, access) = settings.wan.as_ref().ok_or_else(unknown)?;
    // A client agent of an earlier version does not ask for conflicts.
    if let Some(conflict) = pool
        .name_conflicts()
        .iter()
        .find(|it| it.is_about(&greeting.datacenter))
    {
        return Err(io::Error::other(conflict.to_string()));
    }
    let all = pool.datacenters().await;
    let mut named = all.iter().filter(|it| it.is_named(&greeting.datacenter));
    named
        .find(|it| it.servers.iter().any(|server| server.address == address))
        .ok_or_else(unknown)?;
    let mut open = access.dial_in(&greeting.datacenter, address).await?;
    let refusal = greet(&mut open.stream, greeting, Some(Hop::FromServer)).await?;
    refusal.map_or(Ok(open), |why| Err(io::Error::other(why)))
}
