//! `maint`: puts the node or one of its services into maintenance, and lists those in maintenance.

use tribune_cli_base::words::HarmlessWords;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::api::health::HealthCheck;
use tribune_client::api::messages::{NODE_MAINTENANCE_CHECK, SERVICE_MAINTENANCE_CHECK};
use tribune_client::api::visible;

pub const COMMAND: Command = Command {
    name: "maint",
    synopsis: "Puts the node or a service into maintenance",
    help: "
Puts this agent's node, or one of its services, into maintenance. The node or
service then counts as critical, and clients no longer find it. Without
-enable or -disable, the command lists everything that is in maintenance.

    $ {program} maint -enable -reason=\"disk is being replaced\"
    $ {program} maint -enable -service=web1
    $ {program} maint -disable
",
    flags: &[
        Flag::bool("disable", "End maintenance."),
        Flag::bool("enable", "Begin maintenance."),
        Flag::text(
            "reason",
            "The reason to show in the maintenance check. Requires -enable.",
        ),
        Flag::text(
            "service",
            "The id of a service. Without this flag, the whole node is affected.",
        ),
    ],
    word_rule: WordRule::Tolerated(HarmlessWords::NoneWithFlags(&["enable", "disable"])),
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

/// Enables or disables maintenance mode. Without `-enable` or `-disable`, lists what is in
/// maintenance. The messages follow Consul's.
///
/// Source: Consul's responses, as recorded in transcripts/cli/services.txt.
fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let enable = flags.bool("enable");
    let disable = flags.bool("disable");
    let reason = flags.text_or("reason", "");
    let service = flags.text_or("service", "");
    if enable && disable {
        return Err(Failure::text(
            "Only one of -enable or -disable may be provided",
        ));
    }
    if !enable && !reason.is_empty() {
        return Err(Failure::text("Reason may only be provided with -enable"));
    }
    if !enable && !disable {
        if !service.is_empty() {
            return Err(Failure::text("Service requires either -enable or -disable"));
        }
        return list(console, flags);
    }
    let client = console.client(flags)?;
    let agent = client.agent();
    // The two API methods below enable maintenance if `reason` is `Some`, even of an empty string.
    // They disable it if `reason` is `None`.
    let reason = enable.then_some(reason);
    let (target, request) = match service {
        "" => ("node", agent.maintenance(reason)),
        id => ("service", agent.service_maintenance(id, reason)),
    };
    let verb = if enable { "enabling" } else { "disabling" };
    console.wait(request, &format!("Error {verb} {target} maintenance"))?;

    let state = if enable { "enabled" } else { "disabled" };
    let confirmation = match service {
        "" => format!("Node maintenance is now {state}"),
        id => format!("Service maintenance is now {state} for {id:?}"),
    };
    console.line(&confirmation);
    Ok(())
}

fn list(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let client = console.client(flags)?;
    let checks = console.wait(client.agent().checks(), "Error getting checks")?;
    // The checks are sorted by id, which puts the node's maintenance before that of the services.
    let blocks: Vec<String> = checks.values().filter_map(block).collect();
    console.print(&blocks.concat());
    Ok(())
}

/// Formats a maintenance check as a block of lines followed by an empty line. Returns `None` for
/// any other check.
fn block(check: &HealthCheck) -> Option<String> {
    let reason = visible::line(&check.notes);
    if check.check_id == NODE_MAINTENANCE_CHECK {
        let name = visible::line(&check.node);
        return Some(format!("Node:\n  Name:   {name}\n  Reason: {reason}\n\n"));
    }
    if !check.check_id.starts_with(SERVICE_MAINTENANCE_CHECK) {
        return None;
    }
    let id = visible::line(&check.service_id);
    Some(format!("Service:\n  ID:     {id}\n  Reason: {reason}\n\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_maintenance_is_listed() {
        let check = |id: &str, service: &str| HealthCheck {
            node: "node1".into(),
            check_id: id.into(),
            service_id: service.into(),
            notes: "work".into(),
            ..HealthCheck::default()
        };
        let node = block(&check("_node_maintenance", "")).unwrap();
        assert_eq!(node, "Node:\n  Name:   node1\n  Reason: work\n\n");
        let service = block(&check("_service_maintenance:web1", "web1")).unwrap();
        assert_eq!(service, "Service:\n  ID:     web1\n  Reason: work\n\n");
        assert_eq!(block(&check("service:web1", "web1")), None);
    }
}
