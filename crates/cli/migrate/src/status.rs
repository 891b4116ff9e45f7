//! `migrate status`: shows Tribune's mode, the servers of both clusters, and the client agents that
//! still run Consul.

use serde::Serialize;
use tribune_api::operator::mode::{Mode, ModeReport, ModeServer};
use tribune_cli_base::console::runtime;
use tribune_cli_base::output::{self, FORMAT_FLAG, table};
use tribune_cli_base::{Command, Console, Failure, Parsed, Run};
use tribune_sorted::SortedSet;

use crate::consul::{self, Member};
use crate::target::{self, Tribune};

pub const COMMAND: Command = Command {
    name: "migrate status",
    synopsis: "Shows which servers are in use, and which agents still run Consul",
    help: "
Shows whether Tribune's servers are serving or in standby, and lists all
servers and the client agents that still run Consul. Without -tribune-addr,
the command asks the agent at -http-addr, which must then be a Tribune agent.

    $ {program} migrate status -tribune-addr=10.0.0.11:8500
",
    flags: &[target::FLAG, FORMAT_FLAG],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// The advice to print if the gossip pool contains the servers of two Tribune clusters. Consul's
/// agents use only one of the two. The message calls the unused cluster a "stray", and tells the
/// operator how to find out which one that is.
const FOREIGN_ADVICE: &str = "The gossip pool has servers of another cluster. Unless they are just \
    joining this one, one of the two clusters is a stray. `tribune status` on it says that \
    Consul's agents use the other.\n";

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Status {
    mode: Mode,
    accepts_writes: bool,
    has_leader: bool,
    tribune_servers: Vec<Agent>,
    /// Tribune's servers in the pool that are not part of this cluster.
    foreign_servers: Vec<Agent>,
    consul_servers: Vec<Agent>,
    tribune_clients: Vec<Agent>,
    consul_clients: Vec<Agent>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Agent {
    name: String,
    address: String,
    version: String,
    alive: bool,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    flags.no_words()?;
    let as_json = output::wants_json(flags)?;
    let tribune = match flags.given("tribune-addr") {
        Some(_) => Tribune::open(console, flags)?,
        None => Tribune::new(console.client(flags)?),
    };
    let status = runtime()?.block_on(observe(&tribune))?;
    output::show(console, as_json, &status, render_text);
    Ok(())
}

async fn observe(tribune: &Tribune) -> Result<Status, Failure> {
    let report = tribune.report().await?;
    // `take_foreign_servers` removes the servers of other clusters from the report that it is
    // given. Give it a clone, because the output of this command lists those servers too, and is
    // built from `report`.
    let mut this_cluster = report.clone();
    let mut foreign = tribune.take_foreign_servers(&mut this_cluster).await?;
    if this_cluster.servers.is_empty() {
        // Tribune's cluster has not formed yet, so its Raft configuration is empty. Any server in
        // the gossip pool may still join it, so do not report any as belonging to another cluster.
        foreign.clear();
    }
    Ok(group_members(
        &report,
        &foreign,
        &consul::members(&tribune.client).await?,
    ))
}

/// Builds the status by sorting the members of the gossip pool by the program that they run and by
/// their role. `foreign` lists the Tribune servers that belong to another cluster.
fn group_members(report: &ModeReport, foreign: &[ModeServer], members: &[Member]) -> Status {
    let mut status = Status {
        mode: report.mode,
        accepts_writes: report.accepts_writes,
        has_leader: report.has_leader,
        tribune_servers: Vec::new(),
        foreign_servers: Vec::new(),
        consul_servers: Vec::new(),
        tribune_clients: Vec::new(),
        consul_clients: Vec::new(),
    };
    let tribune_agents: SortedSet<_> = report.tribune_agents.iter().collect();
    for member in members.iter().filter(|member| !member.has_left()) {
        let runs_tribune = tribune_agents.contains(&member.name);
        let is_this_member = |server: &ModeServer| server.name == member.name;
        let is_server = member.is_server() || report.servers.iter().any(is_this_member);
        let group = match (runs_tribune, is_server) {
            (true, true) if foreign.iter().any(is_this_member) => &mut status.foreign_servers,
            (true, true) => &mut status.tribune_servers,
            (true, false) => &mut status.tribune_clients,
            (false, true) => &mut status.consul_servers,
            (false, false) => &mut status.consul_clients,
        };
        // A Tribune agent announces the Consul version that it is compatible with, not one that it
        // runs, so no version is shown for it.
        let version = if runs_tribune {
            String::new()
        } else {
            member.version().to_owned()
        };
        group.push(Agent {
            name: member.name.clone(),
            address: member.addr.clone(),
            version,
            alive: member.is_alive(),
        });
    }
    status
}

fn render_text(status: &Status) -> String {
    let mode = describe_mode(status);
    let consul_clients = status.consul_clients.len();
    let all_clients = consul_clients + status.tribune_clients.len();
    let advice = if status.foreign_servers.is_empty() {
        ""
    } else {
        FOREIGN_ADVICE
    };
    format!(
        "{mode}\n{advice}Client agents that still run Consul: {consul_clients} of \
         {all_clients}\n\n{}",
        table(&agent_rows(status))
    )
}

fn describe_mode(status: &Status) -> &'static str {
    // Without a leader, the mode may be out of date, and a new cluster has not chosen one yet.
    if !status.has_leader {
        return "Tribune has no leader. Start all of its servers.";
    }
    match status.mode {
        Mode::Serving if !status.accepts_writes => {
            "Tribune refuses writes while Consul's servers run. Stop them."
        }
        // Another cluster shares the gossip pool, and may be the one that serves the datacenter.
        Mode::Serving if !status.foreign_servers.is_empty() => "This cluster accepts writes.",
        Mode::Serving => "Tribune's servers serve the datacenter.",
        Mode::Standby => "Tribune is in standby: it refuses writes.",
        Mode::Withdrawn => "Tribune is in standby, and Consul's agents do not use it.",
    }
}

/// Returns a heading, and one row for each server and for each client agent that runs Consul.
fn agent_rows(status: &Status) -> Vec<Vec<String>> {
    let mut rows = vec![
        ["Node", "Address", "Status", "Runs", "Consul version"]
            .map(String::from)
            .to_vec(),
    ];
    for (runs, agents) in [
        ("Tribune server", &status.tribune_servers),
        ("Tribune server of another cluster", &status.foreign_servers),
        ("Consul server", &status.consul_servers),
        ("Consul client", &status.consul_clients),
    ] {
        for agent in agents {
            let state = if agent.alive { "alive" } else { "failed" };
            let cells = [&*agent.name, &agent.address, state, runs, &agent.version];
            rows.push(cells.map(String::from).to_vec());
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_api::operator::mode::PATH;

    use super::*;
    use crate::testing::{agent, client};

    #[test]
    fn a_cluster_without_a_leader_is_not_said_to_serve() {
        let text = render_text(&group_members(&ModeReport::default(), &[], &[]));
        assert!(text.starts_with("Tribune has no leader."), "{text}");
    }

    #[tokio::test]
    async fn a_server_outside_a_cluster_that_has_formed_belongs_to_another() {
        let servers = json!([{ "Name": "own" }, { "Name": "stray" }]);
        for (in_raft, expected) in [
            (json!([{ "Node": "own" }]), vec!["stray"]),
            (json!([]), vec![]),
        ] {
            let tribune = Tribune::new(client(agent(json!({
                PATH: { "Servers": servers, "TribuneAgents": ["own", "stray"] },
                "/v1/agent/members": servers,
                "/v1/operator/raft/configuration": { "Servers": in_raft },
            }))));
            let text = render_text(&observe(&tribune).await.unwrap());
            let rows = text
                .lines()
                .filter(|line| line.contains("server of another cluster"));
            let names: Vec<_> = rows.filter_map(|row| row.split(' ').next()).collect();
            assert_eq!(names, expected, "{text}");
        }
    }
}
