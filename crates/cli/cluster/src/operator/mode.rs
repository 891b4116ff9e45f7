//! `operator mode`: whether the cluster serves or is in standby.

use serde_json::json;
use tribune_api::operator::mode::{Mode, ModeChange, ModeReport, PATH};
use tribune_cli_base::output::{FORMAT_FLAG, block, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::raw;

pub const COMMAND: Command = Command {
    name: "operator mode",
    synopsis: "Shows or changes whether the cluster accepts writes",
    help: "
Shows whether the cluster serves or is in standby, and which servers Consul's
agents use. `{program} migrate` changes the mode during a move. With -set you
change it yourself, and no data is moved.

    $ {program} operator mode
    $ {program} operator mode -set=serving
",
    flags: &[
        FORMAT_FLAG,
        Flag::text(
            "set",
            "The new mode: serving, standby (no writes), or withdrawn (no writes, and Consul's \
             agents drop the servers).",
        ),
        Flag::list("stopped", "With -set: one of Consul's servers that you have stopped."),
        Flag::bool("force", "With -set=serving: serve even if no data has been moved here."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

const NAMES: [(&str, Mode); 3] =
    [("serving", Mode::Serving), ("standby", Mode::Standby), ("withdrawn", Mode::Withdrawn)];

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    flags.no_words()?;
    let (as_json, change, client) = (wants_json(flags)?, change(flags)?, console.client(flags)?);
    let found = match change {
        Some(change) => {
            let params = Vec::from_iter(flags.bool("force").then_some(("force", "true")));
            let body = json!(change);
            let put = raw::send_with(&client, "PUT", (PATH, ""), &params, &body);
            console.wait(put, "Error changing the mode")?
        }
        None => console.wait(raw::get(&client, PATH, "", &[]), "Error querying the mode")?,
    };
    let report = serde_json::from_value(found)
        .map_err(|why| Failure::text(format!("Error reading the mode: {why}")))?;
    show(console, as_json, &report, text);
    Ok(())
}

fn change(flags: &Parsed) -> Result<Option<ModeChange>, Failure> {
    let stopped = flags.list("stopped").to_vec();
    let Some(wanted) = flags.text("set") else {
        return if stopped.is_empty() {
            Ok(None)
        } else {
            Err(Failure::with_usage("-stopped needs -set"))
        };
    };
    let (_, mode) = NAMES.into_iter().find(|(name, _)| *name == wanted).ok_or_else(|| {
        Failure::with_usage(format!("-set must be serving, standby or withdrawn, not {wanted:?}"))
    })?;
    Ok(Some(ModeChange { mode, stopped }))
}

fn text(report: &ModeReport) -> String {
    let name =
        NAMES.into_iter().find(|(_, mode)| *mode == report.mode).map_or("", |(name, _)| name);
    let doubt = if report.has_leader { "" } else { " (there is no leader to confirm it)" };
    let head = block(&[
        ("Mode", format!("{name}{doubt}")),
        ("Accepts Writes", report.accepts_writes.to_string()),
        ("Consul Clients", report.consul_clients.to_string()),
    ]);
    let row = |cells: [&str; 5]| cells.map(str::to_owned).to_vec();
    let status = |is_alive| if is_alive { "alive" } else { "failed" };
    let mut rows = vec![row(["Server", "Address", "Program", "Status", "Used by Consul's Agents"])];
    for server in &report.servers {
        let is_used = (server.alive && server.offered).to_string();
        rows.push(row([&server.name, &server.address, "Tribune", status(server.alive), &is_used]));
    }
    for server in &report.consul_servers {
        let is_used = server.alive.to_string();
        rows.push(row([&server.name, &server.address, "Consul", status(server.alive), &is_used]));
    }
    format!("{head}\n{}", table(&rows))
}
