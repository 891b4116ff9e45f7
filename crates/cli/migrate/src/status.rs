//! `migrate status`: the mode, both kinds of servers, and the agents that are still Consul's.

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
    synopsis: "Shows which servers serve, and which agents are still Consul's",
    help: "
Shows whether Tribune's servers serve or are in standby, and lists all servers
and the agents that still run Consul. Without -tribune-addr it asks the agent
at -http-addr, which must be Tribune's.

    $ {program} migrate status -tribune-addr=10.0.0.11:8500
",
    flags: &[target::FLAG, FORMAT_FLAG],
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const FOREIGN_ADVICE: &str = "The gossip pool has servers of another cluster. Unless they are just \
    joining this one, one of the two clusters is a stray. `tribune status` on it says that \
    Consul's agents use the other.\n";

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Status {
    mode: Mode,
    accepts_writes: bool,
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
    output::show(console, as_json, &status, text);
    Ok(())
}

async fn observe(tribune: &Tribune) -> Result<Status, Failure> {
    let report = tribune.report().await?;
    let mut own = report.clone();
    let mut foreign = tribune.take_foreign_servers(&mut own).await?;
    if own.servers.is_empty() {
        // The cluster has not formed yet, so any of them may become part of it.
        foreign.clear();
    }
    Ok(status(
        &report,
        &foreign,
        &consul::members(&tribune.client).await?,
    ))
}

fn status(report: &ModeReport, foreign: &[ModeServer], members: &[Member]) -> Status {
    let is_server = |member: &Member| {
        member.is_server()
            || report
                .servers
                .iter()
                .any(|server| server.name == member.name)
    };
    let ours = SortedSet::from_iter(&report.tribune_agents);
    let agents = |tribune: bool, server: bool| {
        let present = members.iter().filter(|member| !member.has_left());
        let chosen = present
            .filter(|member| ours.contains(&member.name) == tribune && is_server(member) == server);
        Vec::from_iter(chosen.map(|member| Agent {
            name: member.name.clone(),
            address: member.addr.clone(),
            // Tribune announces the version of Consul that it is compatible with.
            version: if tribune {
                String::new()
            } else {
                member.version().to_owned()
            },
            alive: member.is_alive(),
        }))
    };
    let is_foreign = |agent: &Agent| foreign.iter().any(|server| server.name == agent.name);
    let (foreign_servers, tribune_servers) = agents(true, true).into_iter().partition(is_foreign);
    Status {
        mode: report.mode,
        accepts_writes: report.accepts_writes,
        tribune_servers,
        foreign_servers,
        consul_servers: agents(false, true),
        tribune_clients: agents(true, false),
        consul_clients: agents(false, false),
    }
}

fn text(status: &Status) -> String {
    let mode = match (status.mode, status.accepts_writes) {
        (Mode::Serving, true) if !status.foreign_servers.is_empty() => {
            "This cluster accepts writes."
        }
        (Mode::Serving, true) => "Tribune's servers serve the datacenter.",
        (Mode::Serving, false) => "Tribune refuses writes while Consul's servers run. Stop them.",
        (Mode::Standby, _) => "Tribune is in standby: it refuses writes.",
        (Mode::Withdrawn, _) => "Tribune is in standby, and Consul's agents do not use it.",
    };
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
        rows.extend(agents.iter().map(|agent| {
            let state = if agent.alive { "alive" } else { "failed" };
            [&*agent.name, &agent.address, state, runs, &agent.version]
                .map(String::from)
                .to_vec()
        }));
    }
    let left = status.consul_clients.len();
    let moved = status.tribune_clients.len();
    let advice = if status.foreign_servers.is_empty() {
        ""
    } else {
        FOREIGN_ADVICE
    };
    format!(
        "{mode}\n{advice}Client agents that still run Consul: {left} of {}\n\n{}",
        left + moved,
        table(&rows)
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_api::operator::mode::PATH;

    use super::*;
    use crate::testing::{agent, client};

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
            let text = text(&observe(&tribune).await.unwrap());
            let rows = text
                .lines()
                .filter(|line| line.contains("server of another cluster"));
            let names: Vec<_> = rows.filter_map(|row| row.split(' ').next()).collect();
            assert_eq!(names, expected, "{text}");
        }
    }
}
