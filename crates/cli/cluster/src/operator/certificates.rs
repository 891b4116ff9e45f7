//! `operator certificates`: when certificates end.

use serde_json::Value;
use tribune_api::operator::keys::{Certificate, CertificateListing, Certificates};
use tribune_cli_base::output::{FORMAT_FLAG, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::raw;

pub const COMMAND: Command = Command {
    name: "operator certificates",
    synopsis: "Shows when certificates expire",
    help: "
Shows each certificate that the agent uses, and the other nodes that have one
that expires soon. A server also shows the roots of the built-in CA, and marks
the one that signs.

    $ {program} operator certificates
",
    flags: &[
        FORMAT_FLAG,
        Flag::bool(
            "rotate",
            "First replace the root of the built-in CA, which signs for auto_encrypt.",
        ),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const ROUTE: &str = "/v1/operator/certificates";

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let client = console.client(flags)?;
    if flags.bool("rotate") {
        let route = format!("{ROUTE}/rotate");
        console.wait(
            raw::send(&client, "PUT", &route, "", &Value::Null),
            "Error rotating the CA",
        )?;
        if !as_json {
            console.print("The built-in CA has a new root.\n\n");
        }
    }
    let failure = "Error querying certificates";
    let found = console.wait(raw::get(&client, ROUTE, "", &[]), failure)?;
    let found =
        serde_json::from_value(found).map_err(|why| Failure::text(format!("{failure}: {why}")))?;
    show(console, as_json, &found, text);
    Ok(())
}

fn text(listing: &CertificateListing) -> String {
    let Certificates {
        certificates,
        expiring_nodes,
    } = &listing.list;
    let row = |cells: [&str; 6]| cells.map(str::to_owned).to_vec();
    let line = |found: &Certificate| {
        let kind = if found.is_ca { "CA" } else { "own" };
        let end = found.not_after.to_string();
        let file = if !found.file.is_empty() {
            found.file.as_str()
        } else if listing.signing_root.as_ref() == Some(&found.serial_number) {
            "(renewed by itself) (signs now)"
        } else {
            "(renewed by itself)"
        };
        row([
            &found.usage,
            kind,
            &found.subject,
            &end,
            &found.status,
            file,
        ])
    };
    let mut rows = vec![row([
        "Usage", "Kind", "Subject", "Expires", "Status", "File",
    ])];
    rows.extend(certificates.iter().map(line));
    let mut text = match certificates.len() {
        0 => "This agent uses no certificates.\n".to_owned(),
        _ => table(&rows),
    };
    if !expiring_nodes.is_empty() {
        let nodes = expiring_nodes
            .iter()
            .map(|(node, day)| vec![node.clone(), day.clone()]);
        text += "\nOther nodes with a certificate that expires soon:\n";
        text += &table(&nodes.collect::<Vec<_>>());
    }
    text
}
