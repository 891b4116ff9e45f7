//! Detects that a Consul agent was replaced by Tribune before its servers were. Such an agent
//! cannot call Consul's servers, but would keep its node alive in their catalog, with frozen
//! checks.

use tribune_gossip::{Member, MemberStatus, Members};
use tribune_membership::LanPool;
use tribune_replica::agents::{ROLE, ROLE_SERVER};
use tribune_replica::consul_members::is_consul;

/// The error for a datacenter whose servers all run Consul. It holds their names.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the servers of this datacenter are Consul's ({}), and Tribune's agents cannot use them. Start \
     Consul's agent again, and move the servers first: see `tribune migrate`",
    .0.join(", ")
)]
pub struct ConsulServers(Vec<String>);

/// Waits until the agent knows the members of its gossip pool, and checks the servers among them.
///
/// # Errors
/// If all live servers in the pool are Consul's.
pub async fn verify(pool: &LanPool) -> Result<(), ConsulServers> {
    if pool.knows_pool().wait_for(|knows| *knows).await.is_err() {
        return Ok(());
    }
    check_members(&pool.watch().borrow())
}

fn check_members(members: &Members) -> Result<(), ConsulServers> {
    let is_live_server = |member: &&Member| {
        member.status == MemberStatus::Alive && member.tags.get(ROLE) == Some(ROLE_SERVER)
    };
    let servers: Vec<&Member> = members.values().filter(is_live_server).collect();
    if servers.is_empty() || !servers.iter().all(|server| is_consul(server)) {
        return Ok(());
    }
    let names = servers.iter().map(|server| server.name.to_string());
    Err(ConsulServers(names.collect()))
}

#[cfg(test)]
mod tests {
    use tribune_fixtures::pool::member;

    use super::*;

    #[test]
    fn only_a_pool_without_a_serving_tribune_server_is_refused() {
        let address = "127.0.0.1:8301".parse().unwrap();
        let agent = |name, role, build| member(name, address, &[("role", role), ("build", build)]);
        let old = || agent("old", "consul", "1.8.7:abc");
        let refused = Err(ConsulServers(vec!["old".to_owned()]));
        assert_eq!(
            check_members(&[old(), agent("standby", "node", "1:tribune")].into()),
            refused
        );
        assert_eq!(
            check_members(&[old(), agent("new", "consul", "1:tribune")].into()),
            Ok(())
        );
        assert_eq!(
            check_members(&[agent("client", "node", "1.8.7:abc")].into()),
            Ok(())
        );
    }
}
