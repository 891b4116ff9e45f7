//! `operator certificates`: shows when certificates expire.

use serde_json::Value;
use tribune_api::operator::keys::{Certificate, CertificateListing, Certificates};
use tribune_cli_base::output::{FORMAT_FLAG, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, WordRule};
use tribune_client::raw;

pub const COMMAND: Command = Command {
    name: "operator certificates",
    synopsis: "Shows when certificates expire",
    help: "
Shows when each of the agent's certificates expires, and lists other nodes
whose certificates expire soon. On a server, it also shows the root
certificates of the built-in CA, and marks the active one.

    $ {program} operator certificates
",
    flags: &[
        FORMAT_FLAG,
        Flag::bool(
            "rotate",
            "First replace the root certificate of the built-in CA, which signs the certificates \
             for auto_encrypt.",
        ),
    ],
    word_rule: WordRule::TOLERATED,
    run: Run::Flags(run),
    ..Command::FOR_AGENT
};

const ROUTE: &str = "/v1/operator/certificates";
/// `raw::get` and `raw::send` take the name of an object, which they append to the URL's path. The
/// requests in this file concern no particular object, so they pass this empty name.
const NO_NAME: &str = "";

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let client = console.client(flags)?;
    if flags.bool("rotate") {
        let route = format!("{ROUTE}/rotate");
        console.wait(
            raw::send(&client, "PUT", &route, NO_NAME, &Value::Null),
            "Error rotating the CA",
        )?;
        if !as_json {
            console.print("The built-in CA has a new root.\n\n");
        }
    }
    let failure = "Error querying certificates";
    let json = console.wait(raw::get(&client, ROUTE, NO_NAME, &[]), failure)?;
    let listing =
        serde_json::from_value(json).map_err(|why| Failure::text(format!("{failure}: {why}")))?;
    show(console, as_json, &listing, render_text);
    Ok(())
}

fn render_text(listing: &CertificateListing) -> String {
    let Certificates {
        certificates,
        expiring_nodes,
    } = &listing.list;
    let mut text = if certificates.is_empty() {
        "This agent uses no certificates.\n".to_owned()
    } else {
        let head = ["Usage", "Kind", "Subject", "Expires", "Status", "File"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        rows.extend(
            certificates
                .iter()
                .map(|certificate| table_row(certificate, listing)),
        );
        table(&rows)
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

fn table_row(certificate: &Certificate, listing: &CertificateListing) -> Vec<String> {
    let kind = if certificate.is_ca { "CA" } else { "own" };
    let expiry = certificate.not_after.to_string();
    let is_signing_root = listing.signing_root.as_ref() == Some(&certificate.serial_number);
    let file = if !certificate.file.is_empty() {
        certificate.file.as_str()
    } else if is_signing_root {
        "(renewed by itself) (signs now)"
    } else {
        "(renewed by itself)"
    };
    let cells: [&str; 6] = [
        &certificate.usage,
        kind,
        &certificate.subject,
        &expiry,
        &certificate.status,
        file,
    ];
    cells.map(str::to_owned).to_vec()
}
