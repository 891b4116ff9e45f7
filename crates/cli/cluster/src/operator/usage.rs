//! `operator usage`: counts the nodes and services in the catalog.
//!
//! Source: transcripts/cli/operator.txt.

use tribune_cli_base::output::columns;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};

pub const COMMAND: Command = Command {
    name: "operator usage",
    synopsis: "Shows how much is in the catalog",
    help: "
Shows how much is in the catalog.

    $ {program} operator usage instances
",
    ..Command::PARENT
};

pub const INSTANCES: Command = Command {
    name: "operator usage instances",
    synopsis: "Counts nodes, services and their instances",
    help: "
Counts nodes, services and their instances. Consul calls an instance billable
unless it is a server, a proxy or a gateway.

    $ {program} operator usage instances
",
    flags: &[
        Flag::bool(
            "all-datacenters",
            "Has no effect: only one datacenter can be asked.",
        ),
        Flag::bool("billable", "Show only services and nodes."),
        Flag::bool("connect", "Show only the instances of the service mesh."),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

const COLUMN_GAP: usize = 6;

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if flags.bool("billable") && flags.bool("connect") {
        return Err(Failure::text(
            "Cannot specify both -billable and -connect flags",
        ));
    }
    let client = console.client(flags)?;
    let found = console.wait(
        client.operator().usage(),
        "Error fetching usage information",
    )?;
    let (datacenter, usage) = first_datacenter(found.usage)?;
    let head = |first: &str, second: &str| vec![first.to_owned(), second.to_owned()];
    let row = |name: &str, count: usize| head(name, &count.to_string());
    let mut parts = Vec::new();
    if !flags.bool("connect") {
        let billable = usage.billable_service_instances;
        console.line(&format!("Billable Service Instances Total: {billable}"));
        console.line(&format!(
            "{datacenter} Billable Service Instances: {billable}"
        ));
        let rows = [
            head("Services", "Service instances"),
            row(&usage.services.to_string(), billable),
        ];
        parts.push(format!(
            "\nBillable Services\n{}",
            columns(&rows, COLUMN_GAP)
        ));
        let local = row(&datacenter, usage.nodes);
        let total = row("Total", usage.nodes);
        let rows = [head("Datacenter", "Count"), local, Vec::new(), total];
        parts.push(format!("Nodes\n{}", columns(&rows, COLUMN_GAP)));
    }
    if !flags.bool("billable") {
        // Inference gateways are listed only if there are any, because scripts written for Consul
        // before 2.1 do not expect that row.
        let kinds = usage.connect_service_instances.iter();
        let kinds = kinds.filter(|(kind, count)| **count > 0 || *kind != "inference-gateway");
        let mut rows = vec![head("Type", "Service instances")];
        rows.extend(kinds.map(|(kind, count)| row(kind, *count)));
        parts.push(format!("Connect Services\n{}", columns(&rows, COLUMN_GAP)));
    }
    console.print(&parts.join("\n\n"));
    Ok(())
}

/// Returns the datacenter in a usage report. A report without one is an error, because counts of
/// zero would look like a valid answer.
fn first_datacenter<T>(
    report: impl IntoIterator<Item = (String, T)>,
) -> Result<(String, T), Failure> {
    report.into_iter().next().ok_or_else(|| {
        Failure::text("Error fetching usage information: the response contains no datacenter")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_without_a_datacenter_is_an_error() {
        assert!(first_datacenter::<u8>([]).is_err());
        assert_eq!(
            first_datacenter([("dc1".to_owned(), 3)]),
            Ok(("dc1".to_owned(), 3))
        );
    }
}
