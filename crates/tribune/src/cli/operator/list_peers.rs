//! `operator raft list-peers`: the servers, their votes and their logs.

use tribune_client::api::operator::RaftServer;

use crate::cli::base::output::table;
use crate::cli::base::{Command, Console, Failure, Parsed, Run};

pub(crate) const COMMAND: Command = Command {
    name: "operator raft list-peers",
    synopsis: "Lists the servers of the cluster",
    help: "
Lists the servers of the cluster, whether each has a vote, and how far its log
is behind. Without a leader, use -stale.

    $ {program} operator raft list-peers
",
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

/// Source: transcripts/cli/operator.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let read = client.operator().raft_configuration();
    let found = console.wait(read, "Error getting peers: Failed to retrieve raft configuration")?;
    console.print(&table(&rows(&found.servers)));
    Ok(())
}

fn rows(servers: &[RaftServer]) -> Vec<Vec<String>> {
    let head = [
        "Node",
        "ID",
        "Address",
        "State",
        "Voter",
        "RaftProtocol",
        "Commit Index",
        "Trails Leader By",
    ];
    let leader = servers.iter().find(|server| server.leader);
    let row = |server: &RaftServer| {
        let trails = match leader {
            Some(leader) if !server.leader => {
                format!("{} commits", leader.last_index.saturating_sub(server.last_index))
            }
            _ => "-".to_owned(),
        };
        vec![
            server.node.clone(),
            server.id.clone(),
            server.address.clone(),
            if server.leader { "leader" } else { "follower" }.to_owned(),
            server.voter.to_string(),
            server.protocol_version.clone(),
            server.last_index.to_string(),
            trails,
        ]
    };
    let head = head.map(str::to_owned).to_vec();
    std::iter::once(head).chain(servers.iter().map(row)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_show_how_far_they_are_behind() {
        let server =
            |leader, last_index| RaftServer { leader, last_index, ..RaftServer::default() };
        let rows = rows(&[server(false, 48), server(true, 50)]);
        assert_eq!(rows[1][6..], ["48", "2 commits"]);
        assert_eq!(rows[2][6..], ["50", "-"]);
    }
}
