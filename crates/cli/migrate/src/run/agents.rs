//! Finds the HTTP APIs of Consul's client agents. A migration from Consul uses them to test whether
//! those agents can reach the new Tribune servers. Throughout this file, `entry` is the client for
//! the agent that the operator has named with `-http-addr`.
//!
//! Invariant: the HTTP clients made here carry no token. Any member of the pool can name any
//! address, and a client machine must not learn the operator's token.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use tribune_cli_base::{Failure, Flag, Parsed};
use tribune_client::{Client, raw};
use tribune_ordering::Order as _;
use tribune_sorted::SortedMap;

use crate::consul::{self, AgentInfo, Member};
use crate::join::join_some;
use crate::plan::findings::Finding;
use crate::servers;
use crate::target::Tribune;

pub(super) const FLAG: Flag = Flag::map(
    "agent-addr",
    "NAME=ADDRESS: the address of the HTTP API of a Consul client agent, for example through a \
     tunnel. That agent then tests whether it can reach the ports of the new servers.",
);

/// Before a migration, we ask Consul's client agents to test whether they can connect to Tribune's
/// servers. Each test needs a socket, and with ACLs a temporary token. So we ask at most this many
/// agents, plus those that the operator has named with `-agent-addr` or `-http-addr`.
const SAMPLE_MAX: usize = 64;
/// The timeout for an agent's HTTP API. All agents are tried concurrently, so a firewall that drops
/// packets costs this time only once.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);

/// A client for each agent whose HTTP API is reachable, by agent name.
pub(super) type AgentApis = SortedMap<String, Client>;

/// Returns the Consul client agents that Tribune's servers see as alive. During a migration,
/// Consul's and Tribune's agents share one gossip pool, so the member list contains both kinds.
pub(super) async fn living(tribune: &Tribune) -> Result<Vec<Member>, Failure> {
    let tribune_agents: BTreeSet<String> =
        tribune.report().await?.tribune_agents.into_iter().collect();
    let mut members = consul::members(&tribune.client).await?;
    members.retain(|member| {
        member.is_alive() && !member.is_server() && !tribune_agents.contains(&member.name)
    });
    Ok(members)
}

/// Returns HTTP clients for those of Consul's client agents whose API this machine can reach.
///
/// It tries every agent whose address the operator has given with `-agent-addr`. A pool can be too
/// large to try all of the remaining `agents`, so it tries only a sample of them. It assumes that
/// their API has the same port as that of `entry`, the agent at `-http-addr`.
pub(super) async fn find(entry: &Client, flags: &Parsed, agents: &[Member]) -> AgentApis {
    let given_addresses: HashMap<&str, &str> = flags.map("agent-addr").collect();
    let entry_info = consul::get::<AgentInfo>(entry, "/v1/agent/self").await;
    let entry_name = entry_info.ok().map(|info| info.config.node_name);
    let mut apis = AgentApis::new();
    // For a sample of the agents, guess where their HTTP API listens. The guess combines the
    // agent's gossip IP address with the scheme and port of `-http-addr`.
    for agent in sample(agents) {
        if let Some(api) = on_own_host(entry, agent) {
            apis.insert(agent.name.clone(), api);
        }
    }
    // The loop above has only guessed where each agent's HTTP API listens. If the operator has
    // given an agent's address with `-agent-addr` or `-http-addr`, use that address instead.
    for agent in agents {
        let api = if let Some(address) = given_addresses.get(agent.name.as_str()) {
            at_address(entry, address, certificate_name(agent))
        } else if entry_name.as_ref() == Some(&agent.name) {
            // This is the agent at `-http-addr`. The operator's TLS settings are meant for this
            // very agent, so pass `None` to keep the host name that they expect in its certificate.
            at_address(entry, consul::address(entry), None)
        } else {
            None
        };
        if let Some(api) = api {
            apis.insert(agent.name.clone(), api);
        }
    }
    let probes = apis
        .into_iter()
        .map(async |(name, api)| is_reachable(&api).await.then_some((name, api)));
    join_some(probes).await.into_iter().collect()
}

/// Reports each name in `-agent-addr` that is not one of `agents`, since it would be ignored.
pub(super) fn unknown_names(flags: &Parsed, agents: &[Member]) -> Vec<Finding> {
    let mut found = Vec::new();
    for (name, _) in flags.map("agent-addr") {
        if !agents.iter().any(|agent| agent.name == name) {
            let text = format!("-agent-addr names {name:?}, which is not a running client agent.");
            found.push(Finding::change(text));
        }
    }
    found
}

/// Picks agents at even intervals in the order of their addresses, to cover many networks.
fn sample(agents: &[Member]) -> Vec<&Member> {
    let mut sorted: Vec<&Member> = agents.iter().collect();
    sorted.order_by_cached_key(|agent| agent.gossip_address());
    let step = agents.len().div_ceil(SAMPLE_MAX).max(1);
    sorted.into_iter().step_by(step).collect()
}

/// Guesses the API of `agent`: its gossip IP address, with the scheme and port that `entry` uses.
fn on_own_host(entry: &Client, agent: &Member) -> Option<Client> {
    let address = servers::on_host(consul::address(entry), agent.gossip_address()?)?;
    at_address(entry, &address, certificate_name(agent))
}

/// Returns the name against which a client agent's certificate is verified. Certificates from
/// `consul tls` contain this name, but not the agent's address.
fn certificate_name(agent: &Member) -> Option<String> {
    agent
        .tags
        .get("dc")
        .map(|datacenter| format!("client.{datacenter}.consul"))
}

/// Creates an HTTP client for the agent at `address`. The new client copies the configuration of
/// the existing client `entry`, except for the ACL token and the password.
///
/// If `entry` expects a fixed host name in TLS certificates, `server_name` replaces that name. If
/// `entry` has none, or `server_name` is `None`, the setting stays as it is.
fn at_address(entry: &Client, address: &str, server_name: Option<String>) -> Option<Client> {
    let mut config = raw::config(entry).clone();
    config.address = address.to_owned();
    config.token = None;
    config.basic_auth = None;
    // The operator may have configured a fixed host name to expect in TLS certificates. That name
    // is meant for Consul's servers, and would not match a client agent's certificate. So replace
    // it with `server_name`.
    if server_name.is_some() && config.tls_files.server_name.is_some() {
        config.tls_files.server_name = server_name;
    }
    Client::new(config).ok()
}

/// Whether the HTTP API is reachable. An agent answers the path `/` without asking a server.
async fn is_reachable(api: &Client) -> bool {
    match api.get("/").timeout(CONNECT_TIME_MAX).await {
        Ok(_) => true,
        // An HTTP error status also proves that the agent is reachable.
        Err(error) => error.status().is_some(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_cli_base::decode;
    use tribune_client::{Config, Token};

    use super::*;
    use crate::testing::{agent, client};

    fn agent_addr(value: &str) -> Parsed {
        tribune_cli_base::flags::parse(&[&FLAG], &[format!("-agent-addr={value}")]).unwrap()
    }

    fn named(name: &str) -> Member {
        decode::answer(&json!({ "Name": name, "Tags": { "dc": "dc1" } })).unwrap()
    }

    fn member(address: String) -> Member {
        decode::answer(&json!({ "Addr": address, "Port": 8301 })).unwrap()
    }

    #[test]
    fn the_sample_of_a_large_fleet_covers_each_network() {
        let addresses = (0..1000).map(|number| format!("10.0.{}.{}", number % 4, number / 4));
        let agents: Vec<Member> = addresses.map(member).collect();
        let chosen = sample(&agents);
        assert!(chosen.len() <= SAMPLE_MAX);
        for network in ["10.0.0.", "10.0.1.", "10.0.2.", "10.0.3."] {
            assert!(
                chosen.iter().any(|agent| agent.addr.starts_with(network)),
                "{network}"
            );
        }
    }

    #[tokio::test]
    async fn a_named_agent_is_called_at_its_address_with_the_tls_name_of_a_client() {
        let tunnel = agent(json!({})).to_string();
        let flags = agent_addr(&format!("a={tunnel}"));
        for (operators_name, expected) in [
            (Some("server.dc1.consul"), Some("client.dc1.consul")),
            (None, None),
        ] {
            let entry = consul::changed(&client(agent(json!({}))), |config| {
                config.tls_files.server_name = operators_name.map(str::to_owned);
            });
            let apis = find(&entry.unwrap(), &flags, &[named("a")]).await;
            let config = raw::config(apis.get("a").unwrap());
            assert_eq!(config.address, tunnel);
            assert_eq!(config.tls_files.server_name.as_deref(), expected);
        }
    }

    #[test]
    fn a_name_that_no_running_agent_has_is_an_obstacle() {
        assert_eq!(unknown_names(&agent_addr("a=tunnel:1"), &[named("a")]), []);
        let found = unknown_names(&agent_addr("b=tunnel:1"), &[named("a")]);
        assert!(found[0].text.contains("\"b\""), "{found:?}");
    }

    #[test]
    fn a_client_agent_never_gets_the_credentials_of_the_operator() {
        let secret = Some(Token::new("a:b"));
        let config = Config {
            token: secret.clone(),
            basic_auth: secret,
            ..Config::default()
        };
        let api = on_own_host(&Client::new(config).unwrap(), &member("127.0.0.9".into())).unwrap();
        let config = raw::config(&api);
        assert_eq!(config.address, "127.0.0.9:8500");
        assert!(config.token.is_none() && config.basic_auth.is_none());
    }
}
