//! `recover`: continues a cluster that has lost most of its servers. It works on the data directory
//! of a stopped server: it shows that server's data, and can make it the only voter.

use std::path::PathBuf;

use tribune_cli_base::output::{block, table};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_config::in_place;
use tribune_server::recovery::SurvivingServer;

pub const COMMAND: Command = Command {
    name: "recover",
    synopsis: "Recovers a cluster that has lost most of its servers",
    arguments: "-data-dir=DIR [-lead]",
    help: "
Recovers a cluster from one server, after the data of most servers is lost for
good. If their data still exists, start those servers instead, so that nothing
is lost.

First stop the server and look at its data. This changes nothing:

    $ {program} recover -data-dir=/var/lib/tribune

To recover, run the command again with -lead, so that this server becomes the
leader when it starts. Then start the other servers with empty data
directories, so that they can rejoin the cluster.

    $ {program} recover -data-dir=/var/lib/tribune -lead
",
    flags: &[
        Flag::text("data-dir", "The data directory of a stopped server."),
        Flag::bool(
            "lead",
            "Make this server the only one in its cluster. It cannot be undone.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::LOCAL
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let Some(path) = flags.text("data-dir") else {
        return Err(Failure::with_usage("recover needs -data-dir=DIR"));
    };
    let failed = |error: &dyn std::fmt::Display| Failure::text(format!("Error! {error}"));
    // A server that has replaced Consul in place keeps its files in a subdirectory.
    let mut dir = PathBuf::from(path);
    if in_place::handover_path(&dir).exists() {
        dir.push(in_place::OWN_DIR);
    }
    let server = SurvivingServer::open(&dir).map_err(|error| failed(&error))?;
    console.print(&description(&server));
    server.data.check().map_err(|error| failed(&error))?;
    let others = names_of_others(&server);
    if !flags.bool("lead") {
        console.print(&format!(
            "
If this server leads alone:
- Writes that {others} acknowledged and that are not in its log are lost. It cannot know how many.
- Writes in its log that were perhaps never acknowledged are kept.

Nothing has changed. If other servers have data, run this command there too. Choose the one whose
last entry has the highest term and, if those are equal, the highest index. Then run there:

    {} recover -data-dir={path} -lead
",
            console.program()
        ));
        return Ok(());
    }
    server.lead_alone().map_err(|error| failed(&error))?;
    console.print(&format!(
        "
This server is now the only one of its cluster. Next:
1. Delete the data directories of {others}. With old data they are refused.
2. Start this server. It becomes the leader immediately.
3. Start the others with empty data directories, and with this server in -retry-join.
"
    ));
    Ok(())
}

/// Describes the server, the end of its log, and the other servers of its cluster.
fn description(server: &SurvivingServer) -> String {
    let data = &server.data;
    let own_row = data.view().server(server.identity.raft_id());
    let committed = data.committed_index();
    let maybe_uncommitted = if data.last_index > committed {
        format!("entries after index {committed}")
    } else {
        "none".to_owned()
    };
    let name = own_row.map_or_else(|| "unknown".to_owned(), |row| row.name.to_string());
    let last_entry = format!("term {}, index {}", data.last_term, data.last_index);
    let summary = block(&[
        ("Server", name),
        ("Node ID", server.identity.node_id.to_string()),
        ("Last entry", last_entry),
        ("Perhaps not committed", maybe_uncommitted),
        ("Snapshot", format!("up to index {}", data.snapshot_index)),
    ]);
    format!("{summary}\n{}", table_of_others(server))
}

/// Lists the other servers of the cluster. One whose name is unknown appears under its Raft id.
fn table_of_others(server: &SurvivingServer) -> String {
    let header = ["Other servers", "Address", "Voter"];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for other in server.data.others() {
        let name = other.server.as_ref().map(|row| row.name.to_string());
        let address = other.server.map(|row| row.address);
        rows.push(vec![
            name.unwrap_or_else(|| format!("{:x}", other.raft_id)),
            address.unwrap_or_else(|| "unknown".to_owned()),
            other.is_voter.to_string(),
        ]);
    }
    table(&rows)
}

fn names_of_others(server: &SurvivingServer) -> String {
    let names: Vec<String> = server
        .data
        .others()
        .into_iter()
        .filter_map(|other| Some(other.server?.name.to_string()))
        .collect();
    if names.is_empty() {
        "the other servers".to_owned()
    } else {
        tribune_api::visible::line(&names.join(" and ")).into_owned()
    }
}
