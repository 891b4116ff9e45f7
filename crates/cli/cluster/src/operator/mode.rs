//! `operator mode`: shows or changes whether the cluster serves or is in standby.

use serde_json::json;
use tribune_api::operator::mode::{Mode, ModeChange, ModeReport, PATH};
use tribune_cli_base::output::{FORMAT_FLAG, block, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::{Client, raw};

pub const COMMAND: Command = Command {
    name: "operator mode",
    synopsis: "Shows or changes whether the cluster accepts writes",
    help: "
Shows whether the cluster is serving or in standby, and which servers Consul's
agents use. `{program} migrate` normally changes the mode for you during a
migration.

    $ {program} operator mode

With -set, you change the mode yourself. That moves no data, so the command
refuses -set=serving if Consul may have newer data.

    $ {program} operator mode -set=serving
",
    flags: &[
        FORMAT_FLAG,
        Flag::text(
            "set",
            "The new mode: serving, standby (no writes), or withdrawn (no writes, and Consul's \
             agents stop using Tribune's servers).",
        ),
        Flag::list(
            "stopped",
            "With -set: the name of a Consul server that you have stopped; may be repeated.",
        ),
        Flag::bool(
            "force",
            "With -set=serving: serve even if this cluster has no data, or older data than Consul.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

const MODE_NAMES: [(&str, Mode); 3] = [
    ("serving", Mode::Serving),
    ("standby", Mode::Standby),
    ("withdrawn", Mode::Withdrawn),
];

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let change = requested_change(flags)?;
    let client = console.client(flags)?;
    let is_forced = flags.bool("force");
    let report = match change {
        Some(change) => change_mode(console, &client, &change, is_forced)?,
        None => read_report(console, &client)?,
    };
    show(console, as_json, &report, report_text);
    Ok(())
}

/// Switches the cluster to another mode, and returns its status after the switch. In `Serving`, the
/// cluster works normally. In `Standby`, it accepts no writes except restores. In `Withdrawn`, it
/// also hides its servers from Consul's agents.
fn change_mode(
    console: &Console,
    client: &Client,
    change: &ModeChange,
    is_forced: bool,
) -> Result<ModeReport, Failure> {
    if change.mode == Mode::Serving && !is_forced {
        refuse_old_data(&read_report(console, client)?)?;
    }
    let params: &[_] = if is_forced { &[("force", "true")] } else { &[] };
    let body = json!(change);
    let put = raw::send_with(client, "PUT", (PATH, ""), params, &body);
    decode(console.wait(put, "Error changing the mode")?)
}

fn read_report(console: &Console, client: &Client) -> Result<ModeReport, Failure> {
    decode(console.wait(raw::get(client, PATH, "", &[]), "Error querying the mode")?)
}

fn decode(answer: serde_json::Value) -> Result<ModeReport, Failure> {
    tribune_cli_base::decode::mode_report(&answer)
        .map_err(|why| Failure::text(format!("Error reading the mode: {why}")))
}

/// Fails if switching this cluster to the mode `serving` could lose writes that Consul's servers
/// have accepted.
///
/// While Consul takes the writes, this Tribune cluster is in the mode `withdrawn`: read-only, and
/// hidden from Consul's agents. Those writes reach Tribune only when a backup of Consul's data is
/// restored here. So in that mode, this function requires that a backup was restored, and that the
/// backup was not taken before the cluster withdrew.
///
/// To see which came first, we compare the Raft index of the backup with the index at which the
/// cluster withdrew. The two are comparable, because a migration in either direction carries the
/// index over. A cluster that was rebuilt from scratch has lost its old index, so practically any
/// backup passes this comparison.
fn refuse_old_data(report: &ModeReport) -> Result<(), Failure> {
    if !report.has_leader {
        return Err(Failure::text(
            "The mode is unchanged: there is no leader to confirm that this cluster's data is \
             current. Try again once it has one",
        ));
    }
    // `report.index` is the Raft index of the last change of mode. In the mode `Withdrawn`, that is
    // when this cluster stopped serving Consul's agents.
    let withdrawal_index = report.index;
    let has_consul_servers = !report.consul_servers.is_empty();
    let reason = match (report.mode, report.restored_backup_index) {
        (Mode::Serving, _) => return Ok(()),
        (Mode::Withdrawn, None) => "it has received no data since it withdrew",
        (Mode::Withdrawn, Some(backup_index)) if backup_index < withdrawal_index => {
            "its data is from before it withdrew"
        }
        (Mode::Standby, _) if has_consul_servers => {
            return Err(Failure::multiline(
                "The mode is unchanged: Consul's servers in the gossip pool may have newer data.\n\
                 If a way back is under way, continue it or undo it. If Consul has accepted no \
                 writes since this cluster was paused, add -force",
            ));
        }
        // Refuse to start serving while Consul's servers are in the gossip pool. Even if this
        // cluster has restored a recent backup of their data, they may have accepted writes since.
        _ if has_consul_servers => "Consul's servers in its gossip pool may have newer data",
        _ => return Ok(()),
    };
    Err(Failure::multiline(format!(
        "The mode is unchanged: this cluster may lack writes that Consul has accepted, because \
         {reason}.\n\
         To keep those writes, start Consul's servers and run `tribune migrate run`. If they are \
         lost, or you have rebuilt this cluster, restore the snapshot with the newest data.\n\
         If you have done that, or want to serve whatever this cluster has now, add -force"
    )))
}

/// Returns the change of the cluster's mode (serving, standby or withdrawn) that the flag `-set`
/// asks for. Returns `None` without that flag, in which case the command only prints the current
/// mode.
fn requested_change(flags: &Parsed) -> Result<Option<ModeChange>, Failure> {
    let stopped = flags.list("stopped").to_vec();
    let Some(wanted) = flags.text("set") else {
        if !stopped.is_empty() {
            return Err(Failure::with_usage("-stopped needs -set"));
        }
        return Ok(None);
    };
    let Some((_, mode)) = MODE_NAMES.into_iter().find(|(name, _)| *name == wanted) else {
        return Err(Failure::with_usage(format!(
            "-set must be serving, standby or withdrawn, not {wanted:?}"
        )));
    };
    Ok(Some(ModeChange { mode, stopped }))
}

fn report_text(report: &ModeReport) -> String {
    let name = MODE_NAMES
        .into_iter()
        .find(|(_, mode)| *mode == report.mode)
        .map_or("", |(name, _)| name);
    let caveat = if report.has_leader {
        ""
    } else {
        " (there is no leader to confirm it)"
    };
    let head = block(&[
        ("Mode", format!("{name}{caveat}")),
        ("Accepts Writes", report.accepts_writes.to_string()),
        ("Consul Clients", report.consul_clients.to_string()),
    ]);
    format!("{head}\n{}", table(&server_rows(report)))
}

/// Returns a header row, and one row for each of Tribune's and Consul's servers.
fn server_rows(report: &ModeReport) -> Vec<Vec<String>> {
    let row = |cells: [&str; 5]| cells.map(str::to_owned).to_vec();
    let status = |is_alive| if is_alive { "alive" } else { "failed" };
    let mut rows = vec![row([
        "Server",
        "Address",
        "Program",
        "Status",
        "Used by Consul's Agents",
    ])];
    for server in &report.servers {
        let is_used = (server.alive && server.offered).to_string();
        rows.push(row([
            &server.name,
            &server.address,
            "Tribune",
            status(server.alive),
            &is_used,
        ]));
    }
    for server in &report.consul_servers {
        let is_used = server.alive.to_string();
        rows.push(row([
            &server.name,
            &server.address,
            "Consul",
            status(server.alive),
            &is_used,
        ]));
    }
    rows
}
