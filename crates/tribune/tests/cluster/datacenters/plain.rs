//! Datacenters of one server each, with a gossip key, but without TLS and access control.

use super::*;

pub struct PlainSites {
    pub folder: tempfile::TempDir,
    pub east_command: AgentCommand,
}

impl PlainSites {
    /// Starts the server of `east`.
    pub fn start() -> (PlainSites, Agent) {
        let folder = temp_dir();
        let east_command = server(folder.path(), "east", "east-1");
        let east = east_command.start().expect("an agent");
        (
            PlainSites {
                folder,
                east_command,
            },
            east,
        )
    }

    /// A server of `west` with a cluster of its own, which joins `east`.
    pub fn west(&self, node: &str) -> AgentCommand {
        let join = format!(
            "-retry-join-wan=127.0.0.1:{}",
            self.east_command.ports["serf_wan"]
        );
        server(self.folder.path(), "west", node).arg(join)
    }

    pub fn command(&self, agent: &Agent, name: &str, words: &str) -> Result<String, String> {
        let line = format!("{name} -http-addr={} {words}", agent.http);
        try_run(self.folder.path(), line.trim_end())
    }
}

fn server(folder: &Path, datacenter: &str, node: &str) -> AgentCommand {
    AgentCommand::server(program_path(), &folder.join(node))
        .arg(format!("-datacenter={datacenter}"))
        .arg(format!("-node={node}"))
        .arg(format!("-encrypt={OLD_KEY}"))
}
