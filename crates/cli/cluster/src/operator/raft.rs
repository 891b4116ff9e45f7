//! `operator raft`: shows and changes the servers of the cluster.

use tribune_cli_base::output::table;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::api::operator::RaftServer;

pub const REMOVE_PEER: Command = Command {
    name: "operator raft remove-peer",
    synopsis: "Removes a server from the cluster",
    help: "
Removes a server from the cluster permanently. If the server is still running,
it gets no new data, and it can come back only with an empty data directory.
For a failed server that may return, use `{program} force-leave` instead.

    $ {program} operator raft remove-peer -address=10.0.0.3:8300
",
    flags: &[
        Flag::text("address", "The address of the server, with its port."),
        Flag::text(
            "id",
            "The node ID of the server, as an alternative to -address.",
        ),
    ],
    run: Run::Flags(remove_peer),
    ..Command::FOR_SERVERS
};

pub const TRANSFER_LEADER: Command = Command {
    name: "operator raft transfer-leader",
    synopsis: "Transfers leadership to another server",
    help: "
Hands leadership to another server without waiting for an election timeout.
Run this before you do maintenance on the leader's machine.

    $ {program} operator raft transfer-leader
",
    flags: &[Flag::text(
        "id",
        "The node id of the next leader; by default the most suitable server.",
    )],
    run: Run::Flags(transfer_leader),
    ..Command::FOR_SERVERS
};

/// Removes the server that `-id` or `-address` names from the Raft configuration.
///
/// Source: Consul's output for this command, in transcripts/cli/operator.txt.
fn remove_peer(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let id = flags.text_or("id", "");
    let address = flags.text_or("address", "");
    let refuse = |why: &str| Err(Failure::text(format!("Error removing peer: {why}")));
    let client = console.client(flags)?;
    let operator = client.operator();
    let (request, peer_description) = match (id, address) {
        ("", "") => return refuse("an address or id is required for the peer to remove"),
        (id, "") => (operator.remove_peer(id), format!("id {id:?}")),
        ("", address) => (
            operator.remove_peer_at(address),
            format!("address {address:?}"),
        ),
        _ => return refuse("cannot give both an address and id"),
    };
    console.wait(request, "Error removing peer")?;
    console.line(&format!("Removed peer with {peer_description}"));
    Ok(())
}

/// Asks the leader to hand leadership to the server that `-id` names, or to the most suitable
/// server.
///
/// Source: Consul's output for this command, in transcripts/cli/operator.txt.
fn transfer_leader(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let id = flags.given("id");
    let request = client.operator().transfer_leader(id);
    let transfer = async {
        request
            .await
            .map_err(|error| format!("Failed to transfer leadership {error}"))
    };
    console.wait(transfer, "Error transfering leadership")?;
    console.line("Success");
    Ok(())
}

pub const LIST_PEERS: Command = Command {
    name: "operator raft list-peers",
    synopsis: "Lists the servers of the cluster",
    help: "
Lists the servers of the cluster, whether each is a voter, and how far its log
lags behind. If the cluster has no leader, add -stale.

    $ {program} operator raft list-peers
",
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(list_peers),
    ..Command::FOR_SERVERS
};

/// Prints a table of the servers in the Raft configuration.
///
/// Source: Consul's behaviour, as recorded in transcripts/cli/operator.txt.
fn list_peers(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let request = client.operator().raft_configuration();
    let configuration = console.wait(
        request,
        "Error getting peers: Failed to retrieve raft configuration",
    )?;
    console.print(&table(&rows(&configuration.servers)));
    Ok(())
}

fn rows(servers: &[RaftServer]) -> Vec<Vec<String>> {
    let headings = [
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
    let mut rows = vec![headings.map(str::to_owned).to_vec()];
    rows.extend(servers.iter().map(|server| row(server, leader)));
    rows
}

fn row(server: &RaftServer, leader: Option<&RaftServer>) -> Vec<String> {
    let lag = match leader {
        Some(leader) if !server.leader => format!(
            "{} commits",
            leader.last_index.saturating_sub(server.last_index)
        ),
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
        lag,
    ]
}
