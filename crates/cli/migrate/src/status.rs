//! `migrate status`: the mode, both kinds of servers, and the agents that are still Consul's.

use std::collections::BTreeSet;

use serde::Serialize;
use tribune_api::operator::mode::{Mode, ModeReport};
use tribune_cli_base::console::runtime;
use tribune_cli_base::output::{self, FORMAT_FLAG, table};
use tribune_cli_base::{Command, Console, Failure, Parsed, Run};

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

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Status {
    mode: Mode,
    accepts_writes: bool,
    tribune_servers: Vec<Agent>,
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
    let status = runtime()?.block_on(async {
        let report = tribune.report().await?;
        Ok(status(&report, &consul::members(&tribune.client).await?))
    })?;
    output::show(console, as_json, &status, text);
    Ok(())
}

fn status(report: &ModeReport, members: &[Member]) -> Status {
    let is_server = |member: &Member| {
        member.is_server() || report.servers.iter().any(|server| server.name == member.name)
    };
    let ours = BTreeSet::from_iter(&report.tribune_agents);
    let agents = |tribune: bool, server: bool| {
        let present = members.iter().filter(|member| !member.has_left());
        let chosen = present
            .filter(|member| ours.contains(&member.name) == tribune && is_server(member) == server);
        Vec::from_iter(chosen.map(|member| Agent {
            name: member.name.clone(),
            address: member.addr.clone(),
            // Tribune announces the version of Consul that it is compatible with.
            version: if tribune { String::new() } else { member.version().to_owned() },
            alive: member.is_alive(),
        }))
    };
    Status {
        mode: report.mode,
        accepts_writes: report.accepts_writes,
        tribune_servers: agents(true, true),
        consul_servers: agents(false, true),
        tribune_clients: agents(true, false),
        consul_clients: agents(false, false),
    }
}

fn text(status: &Status) -> String {
    let mode = match (status.mode, status.accepts_writes) {
        (Mode::Serving, true) => "Tribune's servers serve the datacenter.",
        (Mode::Serving, false) => "Tribune refuses writes while Consul's servers run. Stop them.",
        (Mode::Standby, _) => "Tribune is in standby: it refuses writes.",
        (Mode::Withdrawn, _) => "Tribune is in standby, and Consul's agents do not use it.",
    };
    let mut rows =
        vec![["Node", "Address", "Status", "Runs", "Consul version"].map(String::from).to_vec()];
    for (runs, agents) in [
        ("Tribune server", &status.tribune_servers),
        ("Consul server", &status.consul_servers),
        ("Consul client", &status.consul_clients),
    ] {
        rows.extend(agents.iter().map(|agent| {
            let state = if agent.alive { "alive" } else { "failed" };
            [&*agent.name, &agent.address, state, runs, &agent.version].map(String::from).to_vec()
        }));
    }
    let (left, moved) = (status.consul_clients.len(), status.tribune_clients.len());
    format!(
        "{mode}\nClient agents that still run Consul: {left} of {}\n\n{}",
        left + moved,
        table(&rows)
    )
}
