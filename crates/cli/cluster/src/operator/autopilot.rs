//! `operator autopilot`: shows the health of the servers, and manages the settings that decide when
//! a server gets a vote or is removed.

use tribune_cli_base::output::{FORMAT_FLAG, show, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::api::agent::Member;
use tribune_client::api::duration::GoDuration;
use tribune_client::api::operator::{AutopilotConfiguration, AutopilotState};
use tribune_client::api::visible;

use crate::members::build;

pub const COMMAND: Command = Command {
    name: "operator autopilot",
    synopsis: "Shows server health and manages autopilot",
    help: "
Shows the health of the servers, and manages autopilot. Autopilot lets a new
server vote once it is stable, and removes dead servers.

    $ {program} operator autopilot state
    $ {program} operator autopilot get-config
    $ {program} operator autopilot set-config -min-quorum=3
",
    ..Command::PARENT
};

pub const GET_CONFIG: Command = Command {
    name: "operator autopilot get-config",
    synopsis: "Shows the autopilot settings",
    help: "
Shows the settings of autopilot, which all servers share.

    $ {program} operator autopilot get-config
",
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(get_config),
    ..Command::FOR_SERVERS
};

pub const SET_CONFIG: Command = Command {
    name: "operator autopilot set-config",
    synopsis: "Changes the autopilot settings",
    help: "
Changes settings of autopilot. Settings that you omit are left unchanged.

    $ {program} operator autopilot set-config -cleanup-dead-servers=false
",
    flags: &[
        Flag::bool(
            "cleanup-dead-servers",
            "Remove dead servers once others have replaced them. A new cluster starts with true.",
        ),
        Flag::text(
            "last-contact-threshold",
            "How long a server may be out of contact before it counts as unhealthy. A new cluster \
             starts with 200ms.",
        ),
        Flag::count(
            "max-trailing-logs",
            "How many log entries a server may lag behind before it counts as unhealthy. A new \
             cluster starts with 250.",
        ),
        Flag::count(
            "min-quorum",
            "The minimum number of running voters to keep. A new cluster starts with 0, which \
             means 3 or bootstrap_expect, whichever is larger.",
        ),
        Flag::text(
            "server-stabilization-time",
            "How long a new server must be healthy before it may vote. A new cluster starts with \
             10s.",
        ),
        Flag::text(
            "redundancy-zone-tag",
            "Has an effect only in Consul Enterprise.",
        ),
        Flag::bool(
            "disable-upgrade-migration",
            "Has an effect only in Consul Enterprise.",
        ),
        Flag::text(
            "upgrade-version-tag",
            "Has an effect only in Consul Enterprise.",
        ),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(set_config),
    ..Command::FOR_SERVERS
};

pub const STATE: Command = Command {
    name: "operator autopilot state",
    synopsis: "Shows the health of the servers",
    help: "
Shows the health and role of each server, and how many servers can fail
without an outage.

    $ {program} operator autopilot state
",
    flags: &[FORMAT_FLAG],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(state),
    ..Command::FOR_SERVERS
};

/// Runs `operator autopilot get-config`, which prints each setting on a line.
///
/// Source: Consul's behaviour, as recorded in transcripts/cli/operator.txt.
fn get_config(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let read = client.operator().autopilot();
    let settings = console.wait(read, "Error querying Autopilot configuration")?;
    console.line(&format!(
        "CleanupDeadServers = {}",
        settings.cleanup_dead_servers
    ));
    console.line(&format!(
        "LastContactThreshold = {}",
        settings.last_contact_threshold
    ));
    console.line(&format!("MaxTrailingLogs = {}", settings.max_trailing_logs));
    console.line(&format!("MinQuorum = {}", settings.min_quorum));
    console.line(&format!(
        "ServerStabilizationTime = {}",
        settings.server_stabilization_time
    ));
    console.line(&format!(
        "RedundancyZoneTag = {:?}",
        settings.redundancy_zone_tag
    ));
    console.line(&format!(
        "DisableUpgradeMigration = {}",
        settings.disable_upgrade_migration
    ));
    console.line(&format!(
        "UpgradeVersionTag = {:?}",
        settings.upgrade_version_tag
    ));
    Ok(())
}

/// Runs `operator autopilot set-config`, which reads the current settings, applies the flags, and
/// writes the result back.
///
/// Source: Consul's output, as recorded in transcripts/cli/operator.txt.
fn set_config(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let read = client.operator().autopilot();
    let mut settings = console.wait(read, "Error querying Autopilot configuration")?;
    apply_flags(&mut settings, flags)?;
    let write = client.operator().set_autopilot(&settings);
    let is_applied = console.wait(write, "Error setting Autopilot configuration")?;
    if !is_applied {
        console.line("Configuration could not be atomically updated, please try again");
        return Err(Failure::code(1));
    }
    console.line("Configuration updated!");
    Ok(())
}

/// Changes the settings whose flags are given, and leaves the others as they are.
fn apply_flags(settings: &mut AutopilotConfiguration, flags: &Parsed) -> Result<(), Failure> {
    if let Some(threshold) = duration_flag(flags, "last-contact-threshold")? {
        settings.last_contact_threshold = threshold;
    }
    if let Some(time) = duration_flag(flags, "server-stabilization-time")? {
        settings.server_stabilization_time = time;
    }
    if let Some(is_enabled) = bool_flag(flags, "cleanup-dead-servers") {
        settings.cleanup_dead_servers = is_enabled;
    }
    if let Some(is_disabled) = bool_flag(flags, "disable-upgrade-migration") {
        settings.disable_upgrade_migration = is_disabled;
    }
    if let Some(count) = count_flag(flags, "max-trailing-logs") {
        settings.max_trailing_logs = count;
    }
    if let Some(count) = count_flag(flags, "min-quorum") {
        settings.min_quorum = count;
    }
    if let Some(tag) = flags.text("redundancy-zone-tag") {
        tag.clone_into(&mut settings.redundancy_zone_tag);
    }
    if let Some(tag) = flags.text("upgrade-version-tag") {
        tag.clone_into(&mut settings.upgrade_version_tag);
    }
    Ok(())
}

fn duration_flag(flags: &Parsed, name: &str) -> Result<Option<GoDuration>, Failure> {
    let Some(text) = flags.text(name) else {
        return Ok(None);
    };
    match text.parse() {
        Ok(duration) => Ok(Some(duration)),
        Err(error) => Err(Failure::with_usage(format!(
            "invalid value {text:?} for flag -{name}: {error}"
        ))),
    }
}

fn bool_flag(flags: &Parsed, name: &str) -> Option<bool> {
    let is_given = flags.text(name).is_some();
    is_given.then(|| flags.bool(name))
}

fn count_flag(flags: &Parsed, name: &str) -> Option<u64> {
    flags.text(name)?.parse().ok()
}

/// Runs `operator autopilot state`, which prints autopilot's view of the servers and their health.
///
/// Source: Consul's output, as recorded in transcripts/cli/operator.txt.
fn state(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let client = console.client(flags)?;
    let read = client.operator().autopilot_state();
    let state = console.wait(read, "Error checking autopilot state")?;
    // The gossip member list is needed only to show which build each server runs. If the request
    // for it fails, the state is printed without the builds.
    let members = if console.is_consul() || as_json {
        Vec::new()
    } else {
        console
            .try_wait(client.agent().members())
            .unwrap_or_default()
    };
    show(console, as_json, &state, |state| {
        format_state(state, &members)
    });
    if !as_json && let Some(Some(backups)) = console.try_wait(client.snapshot().schedule()) {
        console.line(&format!(
            "Last Backup:                  {}",
            super::backup::summary(&backups)
        ));
    }
    Ok(())
}

/// Formats the state. `members` provides the build of each server, and may be empty.
fn format_state(state: &AutopilotState, members: &[Member]) -> String {
    let mut lines = vec![
        format!("Healthy:                      {}", state.healthy),
        format!("Failure Tolerance:            {}", state.failure_tolerance),
        format!(
            "Optimistic Failure Tolerance: {}",
            state.optimistic_failure_tolerance
        ),
        format!("Leader:                       {}", state.leader),
        "Voters:".to_owned(),
    ];
    for voter in &state.voters {
        lines.push(format!("   {voter}"));
    }
    lines.push("Servers:".to_owned());
    for (id, server) in &state.servers {
        lines.push(format!("   {id}"));
        for (name, value) in [
            ("Name", &server.name),
            ("Address", &server.address),
            ("Version", &server.version),
            ("Status", &server.status),
            ("Node Type", &server.node_type),
            ("Node Status", &server.node_status),
            ("Healthy", &server.healthy.to_string()),
            ("Last Contact", &server.last_contact.to_string()),
            ("Last Term", &server.last_term.to_string()),
            ("Last Index", &server.last_index.to_string()),
        ] {
            lines.push(format!("      {:<16} {value}", format!("{name}:")));
        }
        if let Some(member) = members
            .iter()
            .find(|member| member.tags.get("id") == Some(id))
        {
            lines.push(format!("      Build:           {}", build(member)));
        }
        if !server.reason.is_empty() {
            lines.push(format!("      Reason:          {}", server.reason));
        }
        lines.push("      Meta".to_owned());
        for (name, value) in &server.meta {
            lines.push(format!("         {name:?}: {value:?}"));
        }
    }
    lines
        .iter()
        .map(|line| format!("{}\n", visible::line(line)))
        .collect()
}
