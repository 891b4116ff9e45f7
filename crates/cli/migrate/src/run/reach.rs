//! Tests, before a migration, that Consul's client agents can connect to Tribune's servers by TCP.
//!
//! The new servers cannot be announced yet, because Consul's leader would add them to Raft. So an
//! agent is asked to join each of their ports. On the server port that always fails, but the error
//! shows whether the connection was made. Source of the errors: answers of Consul 1.8.7.
//!
//! `PortTests::through_apis` asks the agents. `add_own_machine` then connects in place of the
//! agents on this machine, and `findings` turns both results into messages for the operator.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::time::sleep;
use tribune_cli_base::{Failure, failed};
use tribune_client::{Client, Error};
use tribune_sorted::SortedMap;

use super::agents::AgentApis;
use super::own_machine;
use super::temporary_tokens::{self, TemporaryPolicy};
use crate::consul::{self, AgentInfo, Member};
use crate::join::{join_all, join_some};
use crate::listed;
use crate::plan::findings::Finding;
use crate::servers::Servers;

/// The timeout of a join request. It is longer than Consul's own 10-second timeout for opening a
/// connection.
const JOIN_TIME_MAX: Duration = Duration::from_secs(15);
/// How long to wait after creating an ACL token before using it, so that it can replicate to
/// Consul's followers. If it is used too early, a follower may reject it. The agent caches that
/// rejection, so we would have to create another token.
const TOKEN_SPREAD_TIME: Duration = Duration::from_millis(250);
const TOKEN_ATTEMPTS_MAX: u32 = 3;

/// In an agent's error about a join, the cause follows these words.
const JOIN_FAILED: &str = "Failed to join";
/// The cause of a failed join contains this if Consul could not open the connection.
const NOT_CONNECTED: &str = "dial tcp";
/// If Consul's error for a failed join contains one of these strings, the TCP connection was opened
/// and broke only afterwards.
const CONNECTION_ENDED: [&str; 3] = ["read tcp", "write tcp", "EOF"];

/// The server and gossip ports of the new servers, each with the name of its server.
pub(super) type Ports = SortedMap<SocketAddr, String>;

/// The results of testing whether Consul's client agents can connect to the ports of Tribune's
/// servers, by agent name.
#[derive(Debug, Default)]
pub(super) struct PortTests {
    /// The results of the agents that we asked, through their HTTP API, to connect to the ports of
    /// Tribune's servers.
    by_agents: SortedMap<String, Result<PortTest, TestError>>,
    /// For each agent on this machine, the ports that this command could not reach when it
    /// connected from that agent's IP address.
    by_this_command: HashMap<String, Vec<SocketAddr>>,
}

/// The result of one agent's attempts to connect to the ports of Tribune's servers.
#[derive(Debug, Default)]
struct PortTest {
    blocked: Vec<SocketAddr>,
    /// The agent's bind address, from which it will send its RPCs. `None` if the agent binds to all
    /// addresses, so that the operating system chooses the source address.
    bind_ip: Option<IpAddr>,
    /// True if the agent's test connection to a Tribune server came from an address other than the
    /// agent's bind address. Real RPCs will come from the bind address, so a firewall may block
    /// them although the test has passed.
    has_other_source: bool,
}

/// How reliably we have tested whether one Consul agent can connect to the ports of Tribune's
/// servers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Evidence {
    Conclusive,
    /// The agent has connected, but not from its bind address.
    FromOtherAddress,
    Untried,
}

/// Why the ports could not be tested through an agent.
#[derive(Debug, thiserror::Error)]
enum TestError {
    #[error(transparent)]
    Request(#[from] Error),
    #[error("its address belongs to the agent {0:?}")]
    OtherAgent(String),
}

#[derive(Debug, PartialEq, Eq)]
enum JoinResult {
    /// The agent made a connection. `source` is the address from which it connected, which only
    /// some of Consul's error messages contain.
    Connected {
        source: Option<IpAddr>,
    },
    Blocked,
}

/// Lists the ports to test. The gossip ports are taken from `pool`, the members of the gossip pool.
pub(super) fn ports(new_servers: &Servers, pool: &[Member]) -> Ports {
    let mut ports: Ports = new_servers
        .iter()
        .map(|(name, address)| (*address, name.clone()))
        .collect();
    for member in pool {
        if new_servers.contains_key(&member.name)
            && let Some(address) = member.gossip_address()
        {
            ports.insert(address, member.name.clone());
        }
    }
    ports
}

impl PortTests {
    /// Has each Consul agent in `apis` test whether it can connect to `ports`, the ports of
    /// Tribune's servers. If ACLs are enabled, `acl_leader` is Consul's leader, which creates
    /// temporary tokens for the agents.
    pub async fn through_apis(
        apis: &AgentApis,
        ports: &Ports,
        acl_leader: Option<&Client>,
    ) -> Result<PortTests, Failure> {
        let tests = apis
            .iter()
            .map(async |(name, api)| (name.clone(), try_agent(name, api, ports, acl_leader).await));
        let by_agents = join_all(tests).await.into_iter().collect();
        if let Some(leader) = acl_leader {
            let context = "Cannot delete the temporary tokens of this command from Consul";
            temporary_tokens::delete_all(leader)
                .await
                .map_err(failed(context))?;
        }
        Ok(PortTests {
            by_agents,
            ..PortTests::default()
        })
    }

    /// For each agent that runs on this machine, tries to connect to Tribune's servers from that
    /// agent's address, and records the ports that are blocked.
    pub async fn add_own_machine(&mut self, agents: &[Member], new_servers: &Servers) {
        let tests = agents.iter().map(async |agent| {
            // Skip an agent that binds to all addresses: it has no fixed source address to test.
            let source = self.bind_ip_of(agent)?;
            let blocked = own_machine::blocked_ports(agent, source, new_servers).await?;
            Some((agent.name.clone(), blocked))
        });
        let results = join_some(tests).await;
        self.by_this_command.extend(results);
    }

    /// Returns the address from which `agent` will send its RPCs, or `None` if it binds to all
    /// addresses. If the agent's HTTP API could not be asked, its gossip address is assumed.
    fn bind_ip_of(&self, agent: &Member) -> Option<IpAddr> {
        match self.test_of(&agent.name) {
            Some(test) => test.bind_ip,
            None => agent.gossip_address().map(|address| address.ip()),
        }
    }

    /// Returns messages for the operator. A blocked port is something to `change` before the
    /// migration, while an inconclusive test is only reported as `unchecked`.
    ///
    /// With `is_agent_required`, it is also a problem if no agent could try the ports. The caller
    /// sets that if the operator has named an agent with `-agent-addr`.
    pub fn findings(
        &self,
        agents: &[Member],
        ports: &Ports,
        is_agent_required: bool,
    ) -> Vec<Finding> {
        let names = || agents.iter().map(|agent| agent.name.as_str());
        let mut findings = Vec::new();
        for (address, server) in ports {
            let blocked = listed(names().filter(|name| self.is_blocked(name, address)));
            if !blocked.is_empty() {
                findings.push(Finding::change(format!(
                    "These agents cannot connect to {server} at {address}: {blocked}. Open that \
                     port to all agents."
                )));
            }
        }
        let failure_suffix = self.first_failure_suffix();
        let has_any_agent_tried = self.by_agents.values().any(Result::is_ok);
        if is_agent_required && !agents.is_empty() && !has_any_agent_tried {
            findings.push(Finding::change(format!(
                "No client agent could try the ports of the new servers{failure_suffix}. Check \
                 -agent-addr."
            )));
        }
        findings.extend(self.inconclusive_findings(agents, &failure_suffix));
        findings
    }

    /// Warns about the agents for which we do not know whether they can connect to Tribune's
    /// servers. Such an agent has either made no test connection, or made it from another address
    /// than its RPCs will use.
    ///
    /// `failure_suffix` is appended to the list of agents that have made no test connection. It may
    /// be empty.
    fn inconclusive_findings(&self, agents: &[Member], failure_suffix: &str) -> Vec<Finding> {
        let names_with = |wanted: Evidence| {
            let names = agents.iter().map(|agent| agent.name.as_str());
            listed(names.filter(|name| self.evidence_for(name) == wanted))
        };
        let mut findings = Vec::new();
        let untried = names_with(Evidence::Untried);
        if !untried.is_empty() {
            findings.push(Finding::unchecked(format!(
                "These agents have not tried the server port of the new servers: \
                 {untried}{failure_suffix}. To try one, add -agent-addr=NAME=ADDRESS."
            )));
        }
        let with_other_source = names_with(Evidence::FromOtherAddress);
        if !with_other_source.is_empty() {
            findings.push(Finding::unchecked(format!(
                "These agents have tried the server port from another address than their \
                 bind_addr, which their calls will use: {with_other_source}. Check that it is open \
                 to both."
            )));
        }
        findings
    }

    fn evidence_for(&self, agent: &str) -> Evidence {
        // For an agent on this machine, this command has tried Tribune's ports itself, from the
        // agent's bind address. That shows reliably whether the agent can reach those ports.
        if self.by_this_command.contains_key(agent) {
            return Evidence::Conclusive;
        }
        match self.test_of(agent) {
            None => Evidence::Untried,
            Some(test) if test.has_other_source => Evidence::FromOtherAddress,
            Some(_) => Evidence::Conclusive,
        }
    }

    /// Returns the result of `agent`'s attempts to connect to the ports of Tribune's servers.
    /// Returns `None` if the agent was not asked to try, or could not try.
    fn test_of(&self, agent: &str) -> Option<&PortTest> {
        self.by_agents.get(agent)?.as_ref().ok()
    }

    fn is_blocked(&self, agent: &str, port: &SocketAddr) -> bool {
        let agent_test = self.test_of(agent);
        let blocked_from_here = self.by_this_command.get(agent);
        agent_test.is_some_and(|test| test.blocked.contains(port))
            || blocked_from_here.is_some_and(|blocked| blocked.contains(port))
    }

    /// Names the first agent that could not try the servers' ports, with its error, as a suffix for
    /// a message. Empty if there is no such agent.
    fn first_failure_suffix(&self) -> String {
        for (name, test) in &self.by_agents {
            if let Err(error) = test {
                return format!(" ({name}: {error})");
            }
        }
        String::new()
    }
}

/// Tests whether the Consul agent `name` can connect to each of the `ports` of Tribune's servers.
/// For each port, it sends a join request to the agent's HTTP API, `api`.
async fn try_agent(
    name: &str,
    api: &Client,
    ports: &Ports,
    acl_leader: Option<&Client>,
) -> Result<PortTest, TestError> {
    let api = match acl_leader {
        Some(leader) => with_temporary_token(name, api, leader).await?,
        None => api.clone(),
    };
    let info: AgentInfo = consul::get(&api, "/v1/agent/self").await?;
    if info.config.node_name != name {
        return Err(TestError::OtherAgent(info.config.node_name));
    }
    let bind_ip = info.debug_config.bind_ip();
    let joins = ports
        .keys()
        .map(async |port| (*port, join(&api, *port).await));
    let mut test = PortTest {
        bind_ip,
        ..PortTest::default()
    };
    for (port, result) in join_all(joins).await {
        match result? {
            JoinResult::Blocked => test.blocked.push(port),
            JoinResult::Connected {
                source: Some(source),
            } => {
                test.has_other_source |= bind_ip.is_some_and(|bind_ip| bind_ip != source);
            }
            JoinResult::Connected { source: None } => {}
        }
    }
    Ok(test)
}

/// Returns an HTTP client for the Consul agent `name`, with a temporary ACL token that grants
/// permissions only on that agent. We do not send the operator's management token, because whoever
/// controls the agent's machine could steal it.
async fn with_temporary_token(name: &str, api: &Client, leader: &Client) -> Result<Client, Error> {
    let policy = TemporaryPolicy::create(leader, name).await?;
    let mut attempt = 1;
    loop {
        let token = policy.create_token(leader).await?;
        let api_with_token = consul::changed(api, |config| config.token = Some(token))?;
        sleep(TOKEN_SPREAD_TIME * attempt).await;
        match consul::get::<AgentInfo>(&api_with_token, "/v1/agent/self").await {
            Err(error) if error.status() == Some(403) && attempt < TOKEN_ATTEMPTS_MAX => {
                attempt += 1;
            }
            answer => return answer.map(|_| api_with_token),
        }
    }
}

/// Tests whether an agent can open a TCP connection to the address `port`, by asking the agent to
/// do a gossip join with that address.
async fn join(api: &Client, port: SocketAddr) -> Result<JoinResult, Error> {
    let joined = api
        .put(&format!("/v1/agent/join/{port}"), "")
        .timeout(JOIN_TIME_MAX)
        .await;
    match joined {
        Ok(_) => Ok(JoinResult::Connected { source: None }),
        Err(error) => result_in(&error).ok_or(error),
    }
}

/// Interprets the error of a join. Returns `None` if it does not say whether the agent connected.
fn result_in(error: &Error) -> Option<JoinResult> {
    let Error::Status { status: 500, body } = error else {
        return None;
    };
    let (_, cause) = body.split_once(JOIN_FAILED)?;
    if cause.contains(NOT_CONNECTED) {
        return Some(JoinResult::Blocked);
    }
    let had_connection = CONNECTION_ENDED
        .iter()
        .any(|fragment| cause.contains(fragment));
    if !had_connection {
        return None;
    }
    Some(JoinResult::Connected {
        source: source_in(cause),
    })
}

/// Extracts the source address from a Consul error message, which describes a connection as
/// `10.0.0.1:40000->10.0.0.9:8300`.
fn source_in(cause: &str) -> Option<IpAddr> {
    let (before, _) = cause.split_once("->")?;
    let source: SocketAddr = before.rsplit(' ').next()?.parse().ok()?;
    Some(source.ip())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_cli_base::decode;

    use super::*;
    use crate::plan::findings::Severity::{self, Change, Unchecked};
    use crate::testing::{agent, client};

    fn port() -> SocketAddr {
        ([10, 0, 0, 9], 8300).into()
    }

    /// Judges the tests in a fleet with the agents `a` and `b`.
    fn severities(tests: &PortTests, is_agent_required: bool) -> Vec<Severity> {
        let agents: Vec<Member> =
            decode::answer(&json!([{ "Name": "a" }, { "Name": "b" }])).unwrap();
        let names = SortedMap::from_iter([(port(), "t1".to_owned())]);
        let found = tests.findings(&agents, &names, is_agent_required);
        found.iter().map(|finding| finding.severity).collect()
    }

    fn by_agents(tests: Vec<PortTest>) -> PortTests {
        let named = ["a", "b"]
            .map(String::from)
            .into_iter()
            .zip(tests.into_iter().map(Ok));
        PortTests {
            by_agents: named.collect(),
            ..PortTests::default()
        }
    }

    #[test]
    fn the_error_of_a_join_tells_whether_the_agent_had_a_connection() {
        let connected = |source: &str| {
            Some(JoinResult::Connected {
                source: source.parse().ok(),
            })
        };
        for (status, body, expected) in [
            (
                500,
                "* Failed to join ::9: read tcp [::1]:1->[::9]:8300: reset",
                connected("::1"),
            ),
            (500, "* Failed to join 10.0.0.9: EOF", connected("")),
            (
                500,
                "* Failed to join x: dial tcp x:8300: i/o timeout",
                Some(JoinResult::Blocked),
            ),
            (500, "rpc error making call: EOF", None),
            (403, "Permission denied", None),
        ] {
            assert_eq!(
                result_in(&Error::refusal(status, body.as_bytes())),
                expected,
                "{body}"
            );
        }
    }

    #[test]
    fn a_blocked_agent_is_an_obstacle_and_an_untried_one_is_named() {
        let open = PortTest::default;
        let blocked = PortTest {
            blocked: vec![port()],
            ..open()
        };
        let rerouted = PortTest {
            has_other_source: true,
            ..open()
        };
        assert_eq!(severities(&by_agents(vec![open(), open()]), false), []);
        assert_eq!(
            severities(&by_agents(vec![open(), blocked]), false),
            [Change]
        );
        assert_eq!(
            severities(&by_agents(vec![open(), rerouted]), false),
            [Unchecked]
        );
        assert_eq!(severities(&by_agents(vec![open()]), true), [Unchecked]);
    }

    #[test]
    fn a_fleet_without_a_reachable_api_can_move_unless_the_operator_has_named_one() {
        assert_eq!(severities(&PortTests::default(), false), [Unchecked]);
        assert_eq!(severities(&PortTests::default(), true), [Change, Unchecked]);
    }

    #[test]
    fn a_port_that_refuses_only_the_bind_address_is_an_obstacle() {
        let mut tests = by_agents(vec![PortTest::default(), PortTest::default()]);
        tests.by_this_command.insert("a".to_owned(), vec![port()]);
        assert_eq!(severities(&tests, false), [Change]);
    }

    #[tokio::test]
    async fn an_agent_on_this_machine_is_tested_only_from_the_address_that_it_binds() {
        let members = json!([{ "Name": "a", "Addr": "127.0.0.1", "Port": 8301 }]);
        let agents: Vec<Member> = decode::answer(&members).unwrap();
        let not_listening = tokio::net::TcpSocket::new_v4().unwrap();
        not_listening.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let closed = not_listening.local_addr().unwrap();
        let servers = Servers::from([("t1".to_owned(), closed)]);
        let binds_all = PortTest::default();
        let binds_one = PortTest {
            bind_ip: Some([127, 0, 0, 1].into()),
            ..PortTest::default()
        };
        for (mut tests, is_blocked) in [
            (by_agents(vec![binds_all]), false),
            (by_agents(vec![binds_one]), true),
            (PortTests::default(), true),
        ] {
            tests.add_own_machine(&agents, &servers).await;
            assert_eq!(tests.is_blocked("a", &closed), is_blocked, "{tests:?}");
        }
    }

    #[test]
    fn both_ports_of_each_new_server_are_tried() {
        let pool = json!([
            { "Name": "t1", "Addr": "10.0.0.9", "Port": 8301 },
            { "Name": "a", "Addr": "10.0.0.1", "Port": 8301 },
        ]);
        let pool: Vec<Member> = decode::answer(&pool).unwrap();
        let ports = ports(&[("t1".to_owned(), port())].into(), &pool);
        assert_eq!(
            ports.keys().map(SocketAddr::port).collect::<Vec<_>>(),
            [8300, 8301]
        );
    }

    #[tokio::test]
    async fn the_api_of_another_agent_is_not_tested() {
        let api = client(agent(
            json!({ "/v1/agent/self": { "Config": { "NodeName": "b" } } }),
        ));
        let test = try_agent("a", &api, &Ports::new(), None).await;
        assert!(matches!(test, Err(TestError::OtherAgent(name)) if name == "b"));
    }
}
