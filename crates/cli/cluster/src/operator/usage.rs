//! `operator usage`: counts the nodes and services in the catalog.
//!
//! Source: transcripts/cli/operator.txt.

use tribune_api::operator::CatalogUsage;
use tribune_cli_base::output::columns;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};

pub const COMMAND: Command = Command {
    name: "operator usage",
    synopsis: "Shows the size of the catalog",
    help: "
Shows how many nodes, services and instances the catalog holds.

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
            "Has no effect: the command counts one datacenter at a time.",
        ),
        Flag::bool(
            "billable",
            "Show only the counts of billable services and of nodes.",
        ),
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
    let report = console.wait(
        client.operator().usage(),
        "Error fetching usage information",
    )?;
    let (datacenter, usage) = first_datacenter(report.usage)?;
    let mut tables = Vec::new();
    if !flags.bool("connect") {
        let billable = usage.billable_service_instances;
        console.line(&format!("Billable Service Instances Total: {billable}"));
        console.line(&format!(
            "{datacenter} Billable Service Instances: {billable}"
        ));
        tables.push(billable_table(&usage));
        tables.push(nodes_table(&datacenter, usage.nodes));
    }
    if !flags.bool("billable") {
        tables.push(mesh_table(&usage));
    }
    console.print(&tables.join("\n\n"));
    Ok(())
}

fn billable_table(usage: &CatalogUsage) -> String {
    let rows = [
        header_row("Services", "Service instances"),
        count_row(
            &usage.services.to_string(),
            usage.billable_service_instances,
        ),
    ];
    format!("\nBillable Services\n{}", columns(&rows, COLUMN_GAP))
}

fn nodes_table(datacenter: &str, nodes: usize) -> String {
    let blank_row = Vec::new();
    let rows = [
        header_row("Datacenter", "Count"),
        count_row(datacenter, nodes),
        blank_row,
        count_row("Total", nodes),
    ];
    format!("Nodes\n{}", columns(&rows, COLUMN_GAP))
}

fn mesh_table(usage: &CatalogUsage) -> String {
    let mut rows = vec![header_row("Type", "Service instances")];
    for (kind, count) in &usage.connect_service_instances {
        // Inference gateways are listed only if there are any, because scripts written for Consul
        // before 2.1 do not expect that row.
        if kind == "inference-gateway" && *count == 0 {
            continue;
        }
        rows.push(count_row(kind, *count));
    }
    format!("Connect Services\n{}", columns(&rows, COLUMN_GAP))
}

fn header_row(first: &str, second: &str) -> Vec<String> {
    vec![first.to_owned(), second.to_owned()]
}

fn count_row(label: &str, count: usize) -> Vec<String> {
    vec![label.to_owned(), count.to_string()]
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
