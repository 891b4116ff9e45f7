//! The commands for programs that get their configuration from the agent over xDS, Envoy's
//! discovery protocol. `xds bootstrap` writes the file with which such a client connects, and
//! `why xds` shows the state of the connected clients. Consul has no such commands.

use std::io::Write as _;
use std::path::Path;

use serde_json::json;
use tribune_cli_base::output::{FORMAT_FLAG, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run, failed};
use tribune_mesh_model::stream::XdsClient;
use tribune_xds::bootstrap::{self, DirectNode};

use super::{Agent, link};

pub const COMMAND: Command = Command {
    name: "xds",
    synopsis: "Connects gRPC applications and Envoy without a sidecar",
    help: "
Lets gRPC applications and standalone Envoy proxies discover services through
the agent's xDS API, without a sidecar.

    $ {program} xds bootstrap -out=xds.json
",
    ..Command::PARENT
};

pub const BOOTSTRAP: Command = Command {
    name: "xds bootstrap",
    synopsis: "Writes the bootstrap file for gRPC or a plain Envoy",
    help: "
Writes the bootstrap file that lets a gRPC application resolve xds:///NAME
through this agent. The file contains the token that you pass to this command.

    $ {program} xds bootstrap -out=xds.json
    $ export GRPC_XDS_BOOTSTRAP=$PWD/xds.json

With -format=envoy, the file is for a standalone Envoy, which gets a cluster
for each service.
",
    flags: &[
        Flag::text(
            "admin-bind",
            "With -format=envoy: Envoy's admin address; localhost:19000 by default.",
        ),
        Flag::text(
            "format",
            "The kind of client that the file is for: grpc (the default) or envoy.",
        ),
        link::ADDRESS,
        link::CA_FILE,
        link::CLIENT_CERT,
        link::CLIENT_KEY,
        Flag::text(
            "id",
            "The client's name in the agent's log and in `why xds`; grpc-client or edge-envoy by \
             default.",
        ),
        Flag::text("out", "The file to write, instead of the standard output."),
        Flag::list(
            "service",
            "With -format=envoy: get only this service; may be repeated.",
        ),
        Flag::text("zone", "Prefer the instances in this zone."),
    ],
    run: Run::Flags(write_bootstrap),
    ..Command::FOR_AGENT
};

pub const WHY: Command = Command {
    name: "why xds",
    synopsis: "Shows whether Envoy and gRPC clients accept their configuration",
    help: "
Lists the xDS clients of this agent, such as Envoy proxies and gRPC
applications. The command exits with 2 if a client has rejected its
configuration, or is still waiting for it.

    $ {program} why xds
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(why),
    ..Command::FOR_AGENT
};

fn write_bootstrap(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let is_grpc = match flags.text_or("format", "grpc") {
        "grpc" => true,
        "envoy" => false,
        other => return Err(Failure::text(format!("-format={other}: use grpc or envoy"))),
    };
    let has_envoy_flags = flags.given("service").is_some() || flags.given("admin-bind").is_some();
    if is_grpc && has_envoy_flags {
        return Err(Failure::text("-service and -admin-bind need -format=envoy"));
    }
    let agent = Agent::new(console, flags)?;
    let link = link::find(console, &agent, flags)?;
    let default_id = if is_grpc { "grpc-client" } else { "edge-envoy" };
    let id = flags.given("id").unwrap_or(default_id);
    let node = DirectNode {
        id,
        zone: flags.text_or("zone", ""),
    };
    let contents = if is_grpc {
        let has_tls_without_ca_file = link.tls.as_ref().is_some_and(|tls| tls.ca_file.is_empty());
        if has_tls_without_ca_file {
            return Err(Failure::text(
                "gRPC cannot read a directory of CAs: set -grpc-ca-file",
            ));
        }
        json!(bootstrap::for_grpc(&link, node))
    } else {
        let admin = flags.text_or("admin-bind", "localhost:19000");
        let envoy = bootstrap::for_edge(&link, node, admin, flags.list("service"))
            .map_err(failed("Error"))?;
        json!(envoy)
    };
    let text = format!("{contents:#}\n");
    let Some(path) = flags.given("out").filter(|path| *path != "-") else {
        console.data(text.as_bytes());
        return Ok(());
    };
    write_private(Path::new(path), &text).map_err(failed(format!("Error writing {path}")))
}

/// Replaces a file atomically with one that only its owner can read, because a bootstrap contains
/// the token.
fn write_private(path: &Path, text: &str) -> std::io::Result<()> {
    let directory = path.with_file_name(".");
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.persist(path)?;
    Ok(())
}

fn why(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let clients: Vec<XdsClient> = Agent::new(console, flags)?
        .get("/v1/agent/xds", "", &[])
        .map_err(failed("Error reading the xDS clients"))?;
    let mut rows = vec![
        ["Client", "Program", "Address", "Updates", "Status"]
            .map(str::to_owned)
            .to_vec(),
    ];
    rows.extend(clients.iter().map(table_row));
    let text = if clients.is_empty() {
        "No xDS client is connected. The agent logs the ones that it refuses."
    } else {
        &table(&rows)
    };
    show(console, as_json, &json!(clients), |_| {
        format!("{}\n", text.trim_end())
    });
    if clients.iter().any(|client| client.fault().is_some()) {
        Err(Failure::code(2))
    } else {
        Ok(())
    }
}

/// Returns the cells of one client in the table that `why xds` prints.
fn table_row(client: &XdsClient) -> Vec<String> {
    let mut status = vec![client.fault().unwrap_or("ok".to_owned())];
    status.extend_from_slice(&client.warnings);
    vec![
        client.id.clone(),
        client.program.clone(),
        client.address.clone(),
        client.updates.to_string(),
        status.join("; "),
    ]
}
