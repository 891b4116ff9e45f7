//! `operator raft remove-peer` and `transfer-leader`: change the servers of the cluster.

use crate::cli::base::{Command, Console, Failure, Flag, Parsed, Run};

pub(crate) const REMOVE_PEER: Command = Command {
    name: "operator raft remove-peer",
    synopsis: "Removes a server from the cluster",
    help: "
Removes a server from the cluster permanently. If it is still running, it gets
no new data. It can come back only with an empty data directory. For a server
that is gone and may return, use force-leave.

    $ {program} operator raft remove-peer -address=10.0.0.3:8300
",
    flags: &[
        Flag::text("address", "The address of the server, with its port."),
        Flag::text("id", "The id of the server's node."),
    ],
    run: Run::Flags(remove_peer),
    ..Command::FOR_SERVERS
};

pub(crate) const TRANSFER_LEADER: Command = Command {
    name: "operator raft transfer-leader",
    synopsis: "Transfers leadership to another server",
    help: "
Transfers leadership to another server, without an election timeout: for
example before work on the leader's machine.

    $ {program} operator raft transfer-leader
",
    flags: &[Flag::text("id", "The id of the next leader's node; by default the best one.")],
    run: Run::Flags(transfer_leader),
    ..Command::FOR_SERVERS
};

/// Source: transcripts/cli/operator.txt.
fn remove_peer(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (id, address) = (flags.text_or("id", ""), flags.text_or("address", ""));
    let refuse = |why: &str| Err(Failure::text(format!("Error removing peer: {why}")));
    let client = console.client(flags)?;
    let operator = client.operator();
    let (write, removed) = match (id, address) {
        ("", "") => return refuse("an address or id is required for the peer to remove"),
        (id, "") => (operator.remove_peer(id), format!("id {id:?}")),
        ("", address) => (operator.remove_peer_at(address), format!("address {address:?}")),
        _ => return refuse("cannot give both an address and id"),
    };
    console.wait(write, "Error removing peer")?;
    console.line(&format!("Removed peer with {removed}"));
    Ok(())
}

/// Source: transcripts/cli/operator.txt.
fn transfer_leader(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let id = flags.text("id").filter(|id| !id.is_empty());
    let write = client.operator().transfer_leader(id);
    let transfer =
        async { write.await.map_err(|error| format!("Failed to transfer leadership {error}")) };
    console.wait(transfer, "Error transfering leadership")?;
    console.line("Success");
    Ok(())
}
