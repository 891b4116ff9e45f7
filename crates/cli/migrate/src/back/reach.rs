//! When a fleet moves back from Tribune to Consul, checks that agents can reach the new gossip port
//! of Consul's servers. The servers' own joins prove nothing, since outgoing connections pass a
//! firewall that keeps agents out.
//!
//! An agent cannot try the port without joining the servers to the pool (the agents that gossip
//! with each other), so the full check runs only after the migration has joined them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tribune_api::operator::RaftConfiguration;
use tribune_cli_base::{Console, Failure, failed};
use tribune_client::Client;
use tribune_ordering::CollectOrdered as _;

use crate::consul::{self, Member};
use crate::join::join_some;
use crate::servers::{self, Liveness, POLL_INTERVAL, Servers};
use crate::{listed, roll_call};

/// How long to wait for gossip to show all of Consul's servers as alive after they have joined.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(15);
const JOIN_TIME_MAX: Duration = Duration::from_secs(5);

/// Returns the servers in Consul's current Raft configuration.
pub(super) async fn raft_servers(consul: &Client) -> Result<Servers, Failure> {
    let raft: RaftConfiguration = consul::read(consul, "/v1/operator/raft/configuration").await?;
    let servers = raft.servers.into_iter();
    Ok(servers
        .filter_map(|server| Some((server.node, server.address.parse().ok()?)))
        .collect_map())
}

/// Checks that this machine can connect to the gossip port of Consul's servers by TCP.
///
/// It would be better to test the port from the agents. But an agent can only do that by joining
/// the servers, which must stay out of the gossip pool until they have Tribune's data.
pub(super) async fn check_from_here(consul: &Client, port: u16) -> Result<(), Failure> {
    let mut addresses = raft_servers(consul).await?;
    for address in addresses.values_mut() {
        address.set_port(port);
    }
    let switched_off: &[String] = &[];
    let mut closed = servers::probe(&addresses, switched_off).await;
    closed.retain(|_, liveness| *liveness != Liveness::Running);
    if closed.is_empty() {
        return Ok(());
    }
    Err(Failure::text(format!(
        "Cannot connect to port {port} of {}. Let all agents reach it, by TCP and UDP. If they \
         can, and only this machine cannot, add -force. If they cannot, -force causes an outage, \
         in which sessions can expire",
        listed(closed.keys())
    )))
}

/// Tests whether the operator's token may use Consul's join endpoint, which `migrate back` needs
/// later. The test asks one Consul server to join a server of its own cluster, which changes
/// nothing.
pub(super) async fn rehearse_join(consul: &Client, port: u16) -> Result<(), Failure> {
    let members = consul::members(consul).await?;
    let mut new_servers = members
        .iter()
        .filter(|member| member.is_alive() && member.port == port);
    let Some(address) = new_servers.find_map(Member::gossip_address) else {
        return Ok(());
    };
    let joined = consul
        .put(&format!("/v1/agent/join/{address}"), "")
        .timeout(JOIN_TIME_MAX)
        .await;
    match joined {
        Err(error) if error.status() == Some(403) => {
            let cannot = "Cannot rehearse the join of Consul's servers";
            let permission = "agent:write for the server of -http-addr";
            let to_failure = consul::failed_without(cannot, permission);
            Err(to_failure(error))
        }
        // Only the token's permission is being tested, so other errors do not matter.
        _ => Ok(()),
    }
}

/// Consul's servers, once they have joined the pool.
pub(super) struct JoinedServers<'a> {
    pub consul: &'a Client,
    /// A client for one of Tribune's servers. We use that server as a sample member of the gossip
    /// pool: we check that it can reach Consul's servers, and that its member list shows them as
    /// alive.
    pub observer: &'a Client,
    pub servers: &'a Servers,
    /// The gossip port of Consul's servers.
    pub port: u16,
}

impl JoinedServers<'_> {
    pub async fn verify(&self, console: &mut Console) -> Result<(), Failure> {
        self.check_tcp().await?;
        let members = self.await_alive().await?;
        self.check_udp(console, &members).await
    }

    /// Checks that the gossip port of each Consul server can be reached by TCP. A gossip join opens
    /// a TCP connection, so we test the port by asking a Tribune server (`self.observer`) to join
    /// it.
    async fn check_tcp(&self) -> Result<(), Failure> {
        let joins = self.servers.iter().map(async |(name, raft_address)| {
            let address = SocketAddr::new(raft_address.ip(), self.port);
            let join = self.observer.put(&format!("/v1/agent/join/{address}"), "");
            let has_failed = join.timeout(JOIN_TIME_MAX).await.is_err();
            has_failed.then_some(name)
        });
        let failed_names = join_some(joins).await;
        if failed_names.is_empty() {
            return Ok(());
        }
        Err(self.unreachable(&format!(
            "Tribune's server cannot join {} by TCP",
            listed(failed_names)
        )))
    }

    /// Waits until the gossip pool lists all of Consul's servers as alive. Returns the live
    /// members, according to the Tribune server `self.observer`.
    ///
    /// Gossip may wrongly show a server as leaving if it reuses the name of a former member. So a
    /// leaving server counts too, provided that Consul's own member list shows it as alive.
    async fn await_alive(&self) -> Result<Vec<Member>, Failure> {
        let began = Instant::now();
        while began.elapsed() < SETTLE_TIME_MAX {
            let mut members = consul::members(self.observer).await?;
            members.retain(|member| {
                let is_leaving_server =
                    member.is_leaving() && self.servers.contains_key(&member.name);
                member.is_alive() || is_leaving_server
            });
            let is_listed = |name: &String| members.iter().any(|member| member.name == *name);
            if self.servers.keys().all(is_listed)
                && are_all_alive(self.servers, &consul::members(self.consul).await?)
            {
                return Ok(members);
            }
            sleep(10 * POLL_INTERVAL).await;
        }
        Err(self.unreachable(
            "The pool does not list all of them as alive. If their port is open, run `consul \
             join` with the address of any agent on each of them",
        ))
    }

    /// Checks that UDP packets from `members` reach a Consul server. To test that, the server sends
    /// a keyring query to the whole gossip pool, and we count the replies that it receives.
    async fn check_udp(&self, console: &mut Console, members: &[Member]) -> Result<(), Failure> {
        let is_client = |member: &&Member| !member.is_server() && !member.has_tribune_tag();
        let total = members.len();
        let clients = members.iter().filter(is_client).count();
        let replies = roll_call::repeat_until(self.consul, |replies| replies.count() >= total)
            .await
            .map_err(failed("Cannot check that agents reach Consul's servers"))?;
        let silent = total.saturating_sub(replies.count());
        if silent == 0 {
            return Ok(());
        }
        let finding = format!("{silent} of {total} agents do not answer them by UDP");
        // We know how many members did not reply to Consul's server by UDP, but not which ones.
        // Fail if they could include all client agents, because a firewall may then be blocking the
        // gossip port. In a pool without client agents, any missing reply is a failure.
        if silent >= clients {
            return Err(self.unreachable(&finding));
        }
        // A few silent agents only deserve a warning, because some are often down in a large pool.
        console.error(&format!(
            "Warning: Consul's servers serve, but {finding}. Check that all agents run, and can \
             reach port {}",
            self.port
        ));
        Ok(())
    }

    fn unreachable(&self, finding: &str) -> Failure {
        Failure::text(format!(
            "Consul's servers have the data and accept writes, but agents may not find them. \
             {finding}. Let all agents and servers reach their port {}, by TCP and UDP",
            self.port
        ))
    }
}

fn are_all_alive(servers: &Servers, members: &[Member]) -> bool {
    let is_alive = |name: &String| {
        members
            .iter()
            .any(|member| member.name == *name && member.is_alive())
    };
    servers.keys().all(is_alive)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{agent, client};

    #[tokio::test]
    async fn only_the_servers_that_are_still_in_raft_must_be_alive() {
        let in_raft = ["s1", "s2"].map(|name| json!({"Node": name, "Address": "127.0.0.1:8300"}));
        let consul = agent(json!({"/v1/operator/raft/configuration": {"Servers": in_raft}}));
        let servers = raft_servers(&client(consul)).await.unwrap();
        let alive = 1;
        let failed = 4;
        for (pool, expected) in [
            (
                vec![("s1", alive), ("s2", alive), ("removed", failed)],
                true,
            ),
            (
                vec![("s1", alive), ("s2", failed), ("removed", alive)],
                false,
            ),
            (vec![("s1", alive)], false),
        ] {
            let members = pool
                .iter()
                .map(|(name, status)| json!({"Name": name, "Status": status}));
            let members: Vec<Member> =
                tribune_cli_base::decode::answer(&members.collect()).unwrap();
            assert_eq!(are_all_alive(&servers, &members), expected, "{pool:?}");
        }
    }

    #[tokio::test]
    async fn a_server_that_only_tribune_takes_for_leaving_counts_as_alive() {
        let listing = |status: u8| {
            let members = json!([{"Name": "s1", "Status": status}, {"Name": "web", "Status": 2}]);
            client(agent(json!({ "/v1/agent/members": members })))
        };
        let servers = Servers::from([("s1".to_owned(), ([127, 0, 0, 1], 8300).into())]);
        let consul = &listing(1);
        let observer = &listing(2);
        let joined = JoinedServers {
            consul,
            observer,
            servers: &servers,
            port: 8311,
        };
        let members = joined.await_alive().await.unwrap();
        assert_eq!(
            Vec::from_iter(members.iter().map(|member| member.name.as_str())),
            ["s1"]
        );
    }

    #[tokio::test]
    async fn a_token_that_may_not_join_fails_the_rehearsal() {
        for (answer, is_refused) in [(json!(403), true), (json!(true), false)] {
            let consul = client(agent(json!({
                "/v1/agent/members": [{"Addr": "127.0.0.1", "Port": 8311, "Status": 1}],
                "/v1/agent/join/127.0.0.1:8311": answer,
            })));
            let error = rehearse_join(&consul, 8311)
                .await
                .err()
                .and_then(|failure| failure.text);
            assert_eq!(
                error.map(|text| text.contains("agent:write")),
                is_refused.then_some(true)
            );
        }
    }
}
