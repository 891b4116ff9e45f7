//! Checks that agents can reach the new gossip port of Consul's servers. The servers' own joins
//! prove nothing, since outgoing connections pass a firewall that keeps agents out.
//!
//! No agent can try the port without joining them, so the full check comes after the gap.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::sleep;
use tribune_api::operator::RaftConfiguration;
use tribune_api::operator::keys::PoolKeyring;
use tribune_cli_base::{Console, Failure};
use tribune_client::Client;

use crate::consul::{self, Member};
use crate::servers::{self, Liveness, POLL_INTERVAL, Servers};
use crate::{failed, listed};

/// How long the pool may take to know all of Consul's servers after the join.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(15);
const JOIN_TIME_MAX: Duration = Duration::from_secs(5);
/// A packet can get lost, and an agent may not have heard of the server yet.
const ROLL_CALLS_MAX: usize = 3;
/// Consul asks every member of the pool by gossip, and each replies by UDP to its gossip port.
const ROLL_CALL_PATH: &str = "/v1/operator/keyring?local-only=true";

/// The current members of Consul's Raft.
pub(super) async fn raft_servers(consul: &Client) -> Result<Servers, Failure> {
    let raft: RaftConfiguration = consul::read(consul, "/v1/operator/raft/configuration").await?;
    let servers = raft.servers.into_iter();
    Ok(servers.filter_map(|server| Some((server.node, server.address.parse().ok()?))).collect())
}

/// Before the gap: only by TCP, and only from this machine.
pub(super) async fn check_from_here(consul: &Client, port: u16) -> Result<(), Failure> {
    let mut addresses = raft_servers(consul).await?;
    addresses.values_mut().for_each(|address| address.set_port(port));
    let mut probed = servers::probe(&addresses, &[]).await;
    probed.retain(|_, liveness| *liveness != Liveness::Running);
    if probed.is_empty() {
        return Ok(());
    }
    Err(Failure::text(format!(
        "Cannot connect to port {port} of {}. Let all agents reach it, by TCP and UDP. If they \
         can, and only this machine cannot, add -force",
        listed(probed.keys())
    )))
}

/// Consul's servers, once they have joined the pool.
pub(super) struct JoinedServers<'a> {
    pub consul: &'a Client,
    /// One of Tribune's servers, as another member of the pool.
    pub witness: &'a Client,
    pub servers: &'a Servers,
    pub port: u16,
}

impl JoinedServers<'_> {
    pub async fn verify(&self, console: &mut Console) -> Result<(), Failure> {
        self.check_tcp().await?;
        let members = self.await_alive().await?;
        self.check_udp(console, &members).await
    }

    async fn check_tcp(&self) -> Result<(), Failure> {
        let joins = self.servers.iter().map(async |(name, raft_address)| {
            let address = SocketAddr::new(raft_address.ip(), self.port);
            let join = self.witness.put(&format!("/v1/agent/join/{address}"), "");
            join.timeout(JOIN_TIME_MAX).await.err().map(|_| name)
        });
        let closed = Vec::from_iter(join_all(joins).await.into_iter().flatten());
        if closed.is_empty() {
            return Ok(());
        }
        Err(self.unreachable(&format!("Tribune's server cannot join {} by TCP", listed(closed))))
    }

    /// Agents remember that servers of these names have left, and may convince the new ones of it.
    /// Returns the members as Tribune's server sees them.
    async fn await_alive(&self) -> Result<Vec<Member>, Failure> {
        let has_all = |members: &[Member]| {
            let is_alive =
                |name: &String| members.iter().any(|known| known.name == *name && known.is_alive());
            self.servers.keys().all(is_alive)
        };
        let began = Instant::now();
        while began.elapsed() < SETTLE_TIME_MAX {
            let members = consul::members(self.witness).await?;
            if has_all(&members) && has_all(&consul::members(self.consul).await?) {
                return Ok(members);
            }
            sleep(10 * POLL_INTERVAL).await;
        }
        Err(self.unreachable(
            "The pool does not list all of them as alive. If their port is open, run `consul \
             join` with the address of any agent on each of them",
        ))
    }

    async fn check_udp(&self, console: &mut Console, members: &[Member]) -> Result<(), Failure> {
        let alive = members.iter().filter(|member| member.is_alive());
        let is_client = |member: &&Member| !member.is_server() && !member.has_tribune_tag();
        let (total, clients) = (alive.clone().count(), alive.filter(is_client).count());
        let mut silent = total;
        for _ in 0..ROLL_CALLS_MAX {
            silent = silent.min(total.saturating_sub(self.count_replies().await?));
            if silent == 0 {
                return Ok(());
            }
        }
        let finding = format!("{silent} of {total} agents do not answer them by UDP");
        if silent >= clients {
            return Err(self.unreachable(&finding));
        }
        // In a large pool, some agent is always just failing.
        console.error(&format!(
            "Warning: Consul's servers serve, but {finding}. Check that all agents run, and can \
             reach port {}",
            self.port
        ));
        Ok(())
    }

    async fn count_replies(&self) -> Result<usize, Failure> {
        match consul::get::<Vec<PoolKeyring>>(self.consul, ROLL_CALL_PATH).await {
            Ok(pools) => Ok(pools.iter().find(|pool| !pool.wan).map_or(0, |pool| pool.num_nodes)),
            Err(error) => replies_in(&error.to_string())
                .ok_or(error)
                .map_err(failed("Cannot check that agents reach Consul's servers")),
        }
    }

    fn unreachable(&self, finding: &str) -> Failure {
        Failure::text(format!(
            "Consul's servers have the data and accept writes, but agents may not find them. \
             {finding}. Let all agents and servers reach their port {}, by TCP and UDP",
            self.port
        ))
    }
}

/// Without encryption, every reply is a failure, which serves just as well.
///
/// Source: answers of Consul 1.8.7.
fn replies_in(error: &str) -> Option<usize> {
    let (before, _) = error.split_once(" nodes reported ")?;
    before.rsplit(' ').next()?.split_once('/')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_keyring_counts_the_replies() {
        for (error, replies) in [
            ("1 error occurred:\n\t* dc1 (LAN) error: 11/12 nodes reported success\n", Some(11)),
            ("\t* dc1 (LAN) error: 2/2 nodes reported failure\n\t* s: Keyring is empty", Some(2)),
            ("Permission denied", None),
        ] {
            assert_eq!(replies_in(error), replies, "{error}");
        }
    }
}
