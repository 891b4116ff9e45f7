//! Tracks which server leads Consul, and reads its Raft statistics. Once Consul has no leader, the
//! statistics come from the last one.
//!
//! Source: `agent/self` of Consul 1.8.7.

use std::net::SocketAddr;

use tribune_cli_base::Failure;
use tribune_client::Client;

use super::decision::RaftState;
use crate::consul::{self, AgentInfo};
use crate::servers::{Routes, Servers};

/// The connection to the Consul server that leads, or that led last.
pub(super) struct Leader {
    /// Finds the HTTP API of each Consul server.
    routes: Routes,
    /// The server to ask next.
    name: Option<String>,
    /// A client for the server `name`, or `None` until it has been reached.
    client: Option<Client>,
}

impl Leader {
    pub fn new(routes: Routes, last_known: Option<String>) -> Leader {
        Leader {
            routes,
            name: last_known,
            client: None,
        }
    }

    /// Returns the client for the server whose Raft state was read last.
    pub fn client(&self) -> Result<&Client, Failure> {
        self.client
            .as_ref()
            .ok_or_else(|| Failure::text("Consul's leader does not answer"))
    }

    /// Reads the Raft state of the leader. `running` has the names of the servers that still run.
    ///
    /// # Errors
    /// Fails if no server answers in a known form, or if another server has become the leader. In
    /// that case, the next call asks the new leader.
    pub async fn state(
        &mut self,
        servers: &Servers,
        running: &[String],
    ) -> Result<RaftState, Failure> {
        let name = match self.name.clone().filter(|name| running.contains(name)) {
            Some(name) => name,
            None => self.find(servers, running).await?,
        };
        let info = match self.ask(&name, servers).await {
            Ok(info) => info,
            Err(failure) => {
                self.switch_to(None);
                return Err(failure);
            }
        };
        let reported_leader = info
            .stats
            .consul
            .get("leader_addr")
            .and_then(|address| name_at(servers, address));
        if let Some(other) = reported_leader
            && other != name
            && running.contains(&other)
        {
            // We need the Raft statistics of Consul's leader, but the server that we asked is not
            // the leader. Fail, and ask the new leader on the next call.
            self.switch_to(Some(other.clone()));
            return Err(Failure::text(format!("{other} has become the leader")));
        }
        raft_state(&info, servers).ok_or_else(|| {
            Failure::text(format!(
                "The Raft statistics of {name} have an unknown form"
            ))
        })
    }

    /// Sets the Consul server to ask next, and drops the client for the previous one. With `None`,
    /// the next call of `state` searches for a server.
    fn switch_to(&mut self, name: Option<String>) {
        self.name = name;
        self.client = None;
    }

    /// Reads `/v1/agent/self` from the Consul server called `name`. This reuses the HTTP client in
    /// `self.client`, and creates that client first if the field is `None`.
    ///
    /// An existing client is assumed to point at `name`. So a caller that switches to a different
    /// server must first set `self.client` to `None`.
    async fn ask(&mut self, name: &str, servers: &Servers) -> Result<AgentInfo, Failure> {
        if self.client.is_none()
            && let Some(address) = servers.get(name)
        {
            let client = self.routes.reach(name, *address).await;
            self.client = Some(client.map_err(|error| Failure::text(error.to_string()))?);
            self.name = Some(name.to_owned());
        }
        consul::read(self.client()?, "/v1/agent/self").await
    }

    /// Returns the name of the Consul server to ask for its Raft state. This is the leader, if the
    /// agent at `-http-addr` knows a running one. Otherwise it is the first server that responds,
    /// because that server may know the leader.
    async fn find(&mut self, servers: &Servers, running: &[String]) -> Result<String, Failure> {
        self.client = None;
        let response = consul::get::<String>(&self.routes.entry, "/v1/status/leader").await;
        if let Ok(leader_address) = response
            && let Some(name) = name_at(servers, &leader_address)
            && running.contains(&name)
        {
            return Ok(name);
        }
        let mut failure = Failure::text("None of Consul's servers runs");
        for name in running {
            match self.ask(name, servers).await {
                Ok(_) => return Ok(name.clone()),
                Err(error) => {
                    failure = error;
                    self.client = None;
                }
            }
        }
        Err(failure)
    }
}

/// Returns the name of the server that has this Raft address.
fn name_at(servers: &Servers, address: &str) -> Option<String> {
    let address: SocketAddr = address.parse().ok()?;
    servers
        .iter()
        .find(|(_, raft_address)| **raft_address == address)
        .map(|(name, _)| name.clone())
}

/// Parses a server's Raft statistics. Returns `None` if a value is missing or malformed.
fn raft_state(info: &AgentInfo, servers: &Servers) -> Option<RaftState> {
    let stats = &info.stats.raft;
    let number = |name: &str| stats.get(name)?.parse::<u64>().ok();
    let configuration = stats.get("latest_configuration")?;
    let commit_index = number("commit_index")?;
    Some(RaftState {
        server: info.config.node_name.clone(),
        is_leader: stats.get("state")? == "Leader",
        term: number("term")?,
        last_log_term: number("last_log_term")?,
        // Raft guarantees that the last log index is at least the commit index. Consul reports the
        // two as separate statistics, so we enforce that here instead of relying on them to agree.
        last_log_index: number("last_log_index")?.max(commit_index),
        commit_index,
        is_applied: number("applied_index")? >= commit_index && number("fsm_pending")? == 0,
        voters: voter_names(configuration, servers)?,
    })
}

/// Returns the name of each voter, or its address if it is not in `servers`. Returns `None` if
/// there is no voter, or if one lacks an address.
///
/// Consul formats `configuration` like this:
/// `[{Suffrage:Voter ID:493e85f7 Address:10.0.0.1:8300} {Suffrage:Nonvoter ...}]`
fn voter_names(configuration: &str, servers: &Servers) -> Option<Vec<String>> {
    let mut voters = Vec::new();
    for entry in configuration.split(['{', '}']) {
        if !entry.contains("Suffrage:Voter") {
            continue;
        }
        let address = entry
            .split(' ')
            .find_map(|word| word.strip_prefix("Address:"))?;
        voters.push(name_at(servers, address).unwrap_or_else(|| address.to_owned()));
    }
    if voters.is_empty() {
        return None;
    }
    Some(voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_statistics_name_the_voters_and_what_is_not_applied() {
        let text = r#"{"Config": {"NodeName": "a"}, "Stats": {"raft": {
            "applied_index": "16", "commit_index": "16", "fsm_pending": "1", "term": "3",
            "last_log_index": "18", "last_log_term": "2", "state": "Candidate",
            "latest_configuration": "[{Suffrage:Voter ID:1 Address:10.0.0.1:8300} $"}}}"#;
        let others = "{Suffrage:Nonvoter ID:2 Address:10.0.0.2:8300} \
            {Suffrage:Voter ID:3 Address:10.0.0.3:8300}]";
        let mut info: AgentInfo =
            serde_json::from_slice(text.replace('$', others).as_bytes()).unwrap();
        let servers = Servers::from([("a".to_owned(), "10.0.0.1:8300".parse().unwrap())]);
        let state = raft_state(&info, &servers).unwrap();
        assert_eq!(state.voters, ["a", "10.0.0.3:8300"]);
        assert_eq!(
            (state.is_leader, state.is_applied, state.last_log_index),
            (false, false, 18)
        );
        info.stats.raft.remove("fsm_pending");
        assert_eq!(raft_state(&info, &servers), None);
    }
}
