//! After the switch to Tribune's servers, waits until requests through Consul's client agents work.
//!
//! This command sends a request through each agent that it can reach. For the others, it asks the
//! servers who has called them, and who has updated its network coordinate. An agent has
//! *arrived* once any of these shows that it has reached the new servers.
//!
//! Invariant: a migration succeeds only if a request has worked through every agent that was alive
//! before it, and that has neither left nor been replaced by Tribune's.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tribune_api::catalog::Node;
use tribune_api::coordinate::{Coordinate, CoordinateEntry};
use tribune_cli_base::{Console, Failure, Parsed};
use tribune_client::{Client, Error, ErrorKind};

use super::agents::{self, AgentApis};
use crate::consul::{self, Member};
use crate::join::{join_all, join_some};
use crate::listed;
use crate::servers::{Routes, ServerApis, Servers};
use crate::target::Tribune;

/// How long to wait for all of Consul's client agents to reach Tribune's servers, before adding
/// `ARRIVAL_TIME_PER_AGENT` for each agent.
///
/// An idle agent may show that it has reached the servers only by sending them its network
/// coordinate. In a small pool, it does so at least every 30 seconds, and the servers need a little
/// longer to store it.
const ARRIVAL_TIME_BASE: Duration = Duration::from_secs(40);
/// How much longer to wait for Consul's agents to reach Tribune's servers, for each agent in the
/// pool. An idle agent may contact the servers only to update its network coordinate, and each pool
/// member lengthens the interval between those updates by up to this much.
const ARRIVAL_TIME_PER_AGENT: Duration = Duration::from_millis(32);
const ROUND_PAUSE: Duration = Duration::from_millis(250);
/// The route that lists the addresses of the Consul agents whose calls a server has answered.
const SERVED_PATH: &str = "/v1/operator/consul-agents";

/// A Consul client agent that must reach Tribune's servers before the migration counts as
/// successful.
#[derive(Debug)]
struct ExpectedAgent {
    name: String,
    /// The agent's IP address. `None` if the agent has failed, or shares the address with another.
    unique_ip: Option<IpAddr>,
    is_alive: bool,
}

/// The evidence collected so far about which agents have reached the new servers.
#[derive(Debug, Default)]
struct Evidence {
    /// Maps each Consul agent's name to the result of the last test request sent through that
    /// agent.
    requests: HashMap<String, RequestResult>,
    /// The IP addresses of the agents whose calls one of the new servers has answered.
    served: HashSet<IpAddr>,
    /// The nodes' network coordinates when we first read them from Tribune. They may come from
    /// Consul's snapshot, so only a later change shows that an agent has reached Tribune's servers.
    first_coordinates: Option<HashMap<String, Option<Coordinate>>>,
    /// The agents whose network coordinate differs from the one in `first_coordinates`. Each agent
    /// sends its own coordinate, so a change shows that it has reached Tribune's servers.
    with_new_coordinate: BTreeSet<String>,
}

#[derive(Debug)]
enum RequestResult {
    Worked,
    Failed(RequestError),
    /// The test request failed with an error that does not show whether the agent can reach the
    /// servers.
    Inconclusive,
}

#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("its leader is {0:?}")]
    OtherLeader(String),
    #[error(transparent)]
    NoServer(Error),
}

/// At the end of a migration, waits until Consul's client agents have each made a successful
/// request to Tribune's servers. Agents that have left, or that now run Tribune, are not waited
/// for.
///
/// `alive_before` names the client agents that were alive before the migration began to stop
/// Consul's servers. `entry` is the client for the agent at `-http-addr`.
pub(crate) async fn verify(
    console: &mut Console,
    flags: &Parsed,
    tribune: &Tribune,
    entry: &Client,
    alive_before: &[String],
) -> Result<(), Failure> {
    let living = agents::living(tribune).await?;
    let mut names: BTreeSet<String> = alive_before.iter().cloned().collect();
    names.extend(living.iter().map(|agent| agent.name.clone()));
    if names.is_empty() {
        return Ok(());
    }
    console.line("Waiting for requests through Consul's agents");
    let time_max = arrival_time_max(flags, names.len())?;
    let servers = tribune.living_servers().await?;
    let routes = Routes::new(tribune.client.clone(), flags);
    let (server_apis, agent_apis) = tokio::join!(
        routes.reach_all(&servers),
        agents::find(entry, flags, &living)
    );
    let began = Instant::now();
    let mut evidence = Evidence::default();
    loop {
        evidence.read_coordinates(&tribune.client).await;
        evidence.send_requests(&agent_apis, &servers).await;
        evidence.read_served_addresses(&server_apis).await;
        let expected = read_expected(tribune, &names).await?;
        let missing: Vec<&ExpectedAgent> = expected
            .iter()
            .filter(|agent| !evidence.has_arrived(agent))
            .collect();
        if missing.is_empty() {
            let count = expected.len();
            console.line(&format!(
                "Requests have worked through every Consul agent ({count} in total)."
            ));
            return Ok(());
        }
        if began.elapsed() > time_max {
            return Err(evidence.failure(&missing));
        }
        sleep(ROUND_PAUSE).await;
    }
}

/// Returns how long to wait for `agent_count` Consul agents to reach Tribune's servers. The limit
/// is computed to be long enough for working agents, so waiting longer would not help. `-timeout`
/// can therefore shorten the wait, but not extend it.
fn arrival_time_max(flags: &Parsed, agent_count: usize) -> Result<Duration, Failure> {
    let agent_count = u32::try_from(agent_count).unwrap_or(u32::MAX);
    let needed = ARRIVAL_TIME_BASE + ARRIVAL_TIME_PER_AGENT * agent_count;
    Ok(flags
        .duration("timeout")?
        .map_or(needed, |given| given.min(needed)))
}

/// Returns the agents in `names` that still run Consul and belong to the datacenter. A failed agent
/// still belongs to it, because its node stays in the catalog until it leaves.
async fn read_expected(
    tribune: &Tribune,
    names: &BTreeSet<String>,
) -> Result<Vec<ExpectedAgent>, Failure> {
    let replaced: BTreeSet<String> = tribune.report().await?.tribune_agents.into_iter().collect();
    let mut alive = consul::members(&tribune.client).await?;
    alive.retain(|member| member.is_alive() && names.contains(&member.name));
    // An agent that is not alive has failed if its node is still in the catalog. Otherwise it has
    // left.
    let mut failed = names.clone();
    for member in &alive {
        failed.remove(&member.name);
    }
    if !failed.is_empty() {
        let nodes: Vec<Node> = consul::read(&tribune.client, "/v1/catalog/nodes?stale").await?;
        let in_catalog: BTreeSet<String> = nodes.into_iter().map(|node| node.node).collect();
        failed.retain(|name| in_catalog.contains(name));
    }
    let mut expected = ExpectedAgent::of_alive(&alive);
    for name in failed {
        expected.push(ExpectedAgent {
            name,
            unique_ip: None,
            is_alive: false,
        });
    }
    expected.retain(|agent| !replaced.contains(&agent.name));
    Ok(expected)
}

impl ExpectedAgent {
    fn of_alive(members: &[Member]) -> Vec<ExpectedAgent> {
        let ip_of = |member: &Member| Some(member.gossip_address()?.ip().to_canonical());
        let mut agents_by_ip = HashMap::<IpAddr, usize>::new();
        for ip in members.iter().filter_map(ip_of) {
            *agents_by_ip.entry(ip).or_default() += 1;
        }
        let expected = members.iter().map(|member| ExpectedAgent {
            name: member.name.clone(),
            unique_ip: ip_of(member).filter(|ip| agents_by_ip.get(ip) == Some(&1)),
            is_alive: true,
        });
        expected.collect()
    }
}

impl Evidence {
    async fn send_requests(&mut self, apis: &AgentApis, servers: &Servers) {
        let pending = apis
            .iter()
            .filter(|(name, _)| !matches!(self.requests.get(*name), Some(RequestResult::Worked)));
        let requests =
            pending.map(async |(name, api)| (name.clone(), request_through(api, servers).await));
        let results = join_all(requests).await;
        self.requests.extend(results);
    }

    async fn read_served_addresses(&mut self, apis: &ServerApis) {
        let reads = apis
            .values()
            .map(async |api| consul::get::<Vec<IpAddr>>(api, SERVED_PATH).await.ok());
        for addresses in join_some(reads).await {
            self.served.extend(addresses);
        }
    }

    /// Reads the network coordinates of all nodes from a Tribune server, and notes which changed.
    async fn read_coordinates(&mut self, server: &Client) {
        if let Ok(entries) = consul::get(server, "/v1/coordinate/nodes").await {
            self.note_coordinates(entries);
        }
    }

    fn note_coordinates(&mut self, entries: Vec<CoordinateEntry>) {
        let coordinates = entries.into_iter().map(|entry| (entry.node, entry.coord));
        let Some(first) = &self.first_coordinates else {
            self.first_coordinates = Some(coordinates.collect());
            return;
        };
        for (node, coordinate) in coordinates {
            if first.get(&node) != Some(&coordinate) {
                self.with_new_coordinate.insert(node);
            }
        }
    }

    fn has_arrived(&self, agent: &ExpectedAgent) -> bool {
        if !agent.is_alive {
            return false;
        }
        match self.requests.get(&agent.name) {
            Some(RequestResult::Worked) => true,
            Some(RequestResult::Failed(_)) => false,
            Some(RequestResult::Inconclusive) | None => {
                let has_called = agent.unique_ip.is_some_and(|ip| self.served.contains(&ip));
                has_called || self.with_new_coordinate.contains(&agent.name)
            }
        }
    }

    /// Explains why `agent` has not reached Tribune's servers, if the reason is known.
    fn cause(&self, agent: &ExpectedAgent) -> Option<String> {
        let name = &agent.name;
        if !agent.is_alive {
            return Some(format!(" ({name} has failed in the gossip pool)"));
        }
        match self.requests.get(name)? {
            RequestResult::Failed(error) => Some(format!(" ({name}: {error})")),
            RequestResult::Worked | RequestResult::Inconclusive => None,
        }
    }

    fn failure(&self, missing: &[&ExpectedAgent]) -> Failure {
        let names = listed(missing.iter().map(|agent| &agent.name));
        let cause = missing
            .iter()
            .find_map(|agent| self.cause(agent))
            .unwrap_or_default();
        Failure::text(format!(
            "Tribune has the data and accepts writes, but no request has worked through these \
             agents: {names}{cause}. Open the server and gossip ports of all new servers to them, \
             and check the certificates. If an agent is gone for good, remove it with `tribune \
             force-leave`. Keep Consul's servers stopped, and run this command again to check"
        ))
    }
}

/// Asks an agent for the leader's address, which needs a server but no token, and checks that the
/// leader is one of the new `servers`.
async fn request_through(api: &Client, servers: &Servers) -> RequestResult {
    match consul::get::<String>(api, "/v1/status/leader").await {
        Ok(leader) => {
            let is_new_server = servers
                .values()
                .any(|address| leader.parse() == Ok(*address));
            if is_new_server {
                RequestResult::Worked
            } else {
                RequestResult::Failed(RequestError::OtherLeader(leader))
            }
        }
        Err(error) if is_failure_to_reach_servers(&error) => {
            RequestResult::Failed(RequestError::NoServer(error))
        }
        Err(_) => RequestResult::Inconclusive,
    }
}

fn is_failure_to_reach_servers(error: &Error) -> bool {
    error.status() == Some(500) || error.kind() == ErrorKind::Timeout
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_api::operator::mode::PATH;
    use tribune_cli_base::decode;

    use super::*;
    use crate::testing::{agent, client};

    const IP: [u8; 4] = [10, 0, 0, 1];

    fn expected_agent(is_alive: bool) -> ExpectedAgent {
        ExpectedAgent {
            name: "a".to_owned(),
            unique_ip: Some(IP.into()),
            is_alive,
        }
    }

    fn after_request(result: RequestResult) -> Evidence {
        Evidence {
            requests: [("a".to_owned(), result)].into(),
            ..Evidence::default()
        }
    }

    #[test]
    fn an_agent_arrives_by_a_request_that_works_while_it_is_alive() {
        let alive = expected_agent(true);
        assert!(!Evidence::default().has_arrived(&alive));
        assert!(!after_request(RequestResult::Inconclusive).has_arrived(&alive));
        assert!(after_request(RequestResult::Worked).has_arrived(&alive));
        assert!(!after_request(RequestResult::Worked).has_arrived(&expected_agent(false)));
    }

    #[test]
    fn a_call_that_a_server_has_answered_counts_unless_a_request_fails() {
        let failed = RequestResult::Failed(RequestError::OtherLeader(String::new()));
        for (result, expected) in [(RequestResult::Inconclusive, true), (failed, false)] {
            let evidence = Evidence {
                served: [IP.into()].into(),
                ..after_request(result)
            };
            assert_eq!(evidence.has_arrived(&expected_agent(true)), expected);
        }
    }

    #[test]
    fn a_coordinate_counts_only_once_it_has_changed() {
        let mut evidence = Evidence::default();
        for (height, expected) in [(0.5, false), (0.5, false), (0.25, true)] {
            let entries = json!([{ "Node": "a", "Coord": { "Height": height } }]);
            evidence.note_coordinates(decode::answer(&entries).unwrap());
            assert_eq!(evidence.has_arrived(&expected_agent(true)), expected);
        }
    }

    #[test]
    fn an_address_that_agents_share_identifies_none_of_them() {
        let pool = json!([{ "Addr": "10.0.0.1" }, { "Addr": "10.0.0.1" }, { "Addr": "10.0.0.2" }]);
        let expected = ExpectedAgent::of_alive(&decode::answer::<Vec<Member>>(&pool).unwrap());
        let known: Vec<bool> = expected
            .iter()
            .map(|agent| agent.unique_ip.is_some())
            .collect();
        assert_eq!(known, [false, false, true]);
    }

    #[tokio::test]
    async fn only_an_agent_that_has_left_or_been_replaced_is_no_longer_expected() {
        let member = |name: &str, status: u8| json!({ "Name": name, "Status": status });
        let node = |name: &str| json!({ "Node": name });
        let tribune = Tribune::new(client(agent(json!({
            PATH: { "TribuneAgents": ["replaced"] },
            "/v1/agent/members":
                [member("alive", 1), member("failed", 4), member("left", 3), member("replaced", 1)],
            "/v1/catalog/nodes": [node("alive"), node("failed"), node("forgotten")],
        }))));
        let names = ["alive", "failed", "forgotten", "left", "pruned", "replaced"];
        let expected = read_expected(&tribune, &names.map(String::from).into())
            .await
            .unwrap();
        let found: Vec<(&str, bool)> = expected
            .iter()
            .map(|agent| (agent.name.as_str(), agent.is_alive))
            .collect();
        assert_eq!(
            found,
            [("alive", true), ("failed", false), ("forgotten", false)]
        );
    }

    #[tokio::test]
    async fn a_request_counts_only_if_a_new_server_has_answered_it() {
        let servers = Servers::from([("t1".to_owned(), ([10, 0, 0, 9], 8300).into())]);
        let result_of = async |answer: serde_json::Value| {
            let api = client(agent(json!({ "/v1/status/leader": answer })));
            request_through(&api, &servers).await
        };
        assert!(matches!(
            result_of(json!("10.0.0.9:8300")).await,
            RequestResult::Worked
        ));
        assert!(matches!(
            result_of(json!("10.0.0.1:8300")).await,
            RequestResult::Failed(_)
        ));
        assert!(matches!(
            result_of(json!(500)).await,
            RequestResult::Failed(_)
        ));
        assert!(matches!(
            result_of(json!(403)).await,
            RequestResult::Inconclusive
        ));
    }
}
