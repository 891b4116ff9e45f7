//! Finds the gRPC port of the agent, for the commands that write a bootstrap file. That file
//! tells a proxy or a gRPC client how to reach the agent. A flag takes precedence over its
//! environment variable. If neither gives the address, the agent is asked over HTTP.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use tribune_api::address::host_and_port;
use tribune_cli_base::{Console, Failure, Flag, Parsed, failed};
use tribune_client::tls::{self, Credentials};
use tribune_xds::bootstrap::{AgentLink, LinkTls};

use super::Agent;

pub(super) const ADDRESS: Flag = Flag::text(
    "grpc-addr",
    "The address of the agent's gRPC port: host:port, https://host:port or unix://path. Defaults \
     to CONSUL_GRPC_ADDR or TRIBUNE_GRPC_ADDR, and then to the port that the agent reports.",
);
pub(super) const CA_FILE: Flag = Flag::text(
    "grpc-ca-file",
    "Use TLS for the gRPC port, and verify it with this CA file. Defaults to CONSUL_GRPC_CACERT \
     or TRIBUNE_GRPC_CACERT.",
);
pub(super) const CA_PATH: Flag = Flag::text(
    "grpc-ca-path",
    "A directory of CA files for the gRPC port. Defaults to CONSUL_GRPC_CAPATH or \
     TRIBUNE_GRPC_CAPATH.",
);
pub(super) const CLIENT_CERT: Flag = Flag::text(
    "grpc-client-cert",
    "A client certificate for the gRPC port.",
);
pub(super) const CLIENT_KEY: Flag =
    Flag::text("grpc-client-key", "The private key for -grpc-client-cert.");

/// The gRPC ports that are assumed if the agent does not tell its own.
const USUAL_PLAIN_PORT: u64 = 8502;
const USUAL_TLS_PORT: u64 = 8503;

/// Returns the address, the token and the TLS settings with which a proxy reaches the agent's gRPC
/// port.
pub(super) fn find(
    console: &mut Console,
    agent: &Agent,
    flags: &Parsed,
) -> Result<AgentLink, Failure> {
    let config = tribune_client::raw::config(&agent.client);
    let flag_or_variable = |flag: &Flag, variable| {
        flags
            .given(flag.name)
            .map(str::to_owned)
            .or(console.variable(variable))
            .filter(|value| !value.is_empty())
    };
    let mut ca_files = CaFiles {
        file: flag_or_variable(&CA_FILE, "CONSUL_GRPC_CACERT").map(PathBuf::from),
        folder: flag_or_variable(&CA_PATH, "CONSUL_GRPC_CAPATH").map(PathBuf::from),
    };
    let has_grpc_ca = ca_files.file.is_some() || ca_files.folder.is_some();
    if !has_grpc_ca {
        // Fall back to the CA of the HTTP API.
        ca_files = CaFiles {
            file: config.tls_files.ca_file.clone(),
            folder: config.tls_files.ca_path.clone(),
        };
    }
    let raw_address = match flag_or_variable(&ADDRESS, "CONSUL_GRPC_ADDR") {
        Some(address) => address,
        None => ask_agent(console, agent, has_grpc_ca)?,
    };
    let (address, has_tls) = parse_address(&raw_address, has_grpc_ca)?;
    if !has_tls && flags.given(CLIENT_CERT.name).is_some() {
        return Err(Failure::text(
            "-grpc-client-cert needs TLS: set -grpc-ca-file",
        ));
    }
    let server_name = config.tls_files.server_name.clone().unwrap_or_default();
    let token = config
        .token
        .as_ref()
        .map(|token| token.secret().to_owned())
        .unwrap_or_default();
    let tls = if has_tls {
        Some(read_tls(ca_files, flags, server_name)?)
    } else {
        None
    };
    Ok(AgentLink {
        address,
        token,
        tls,
    })
}

/// Parses the agent's gRPC address. Returns it in the form for a proxy's bootstrap file, and
/// whether it uses TLS. `https://` turns TLS on, and `http://` turns it off. With `unix://` or no
/// scheme, TLS is on if `has_grpc_ca` is true.
fn parse_address(given: &str, has_grpc_ca: bool) -> Result<(String, bool), Failure> {
    let (scheme, rest) = given.split_once("://").unwrap_or(("", given));
    let has_tls = match scheme {
        "unix" if rest.is_empty() => {
            return Err(Failure::text("-grpc-addr: a path must follow unix://"));
        }
        "unix" => return Ok((given.to_owned(), has_grpc_ca)),
        "https" => true,
        "http" => false,
        "" => has_grpc_ca,
        _ => {
            return Err(Failure::text(format!(
                "-grpc-addr: unknown scheme {scheme:?}"
            )));
        }
    };
    let (host, port) = super::registration::address(ADDRESS.name, rest.trim_end_matches('/'))?;
    Ok((joined(host, port.into()), has_tls))
}

/// The part of the response of `/v1/agent/self` that describes the gRPC ports.
#[derive(Default, Deserialize)]
#[serde(default)]
struct AgentSelf {
    #[serde(rename = "xDS")]
    xds: Option<XdsInfo>,
    #[serde(rename = "DebugConfig")]
    config: GrpcAddresses,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct XdsInfo {
    ports: GrpcPorts,
}

/// The agent's gRPC ports. The agent reports -1 for a port that is disabled.
#[derive(Default, Deserialize)]
#[serde(default)]
struct GrpcPorts {
    #[serde(rename = "Plaintext")]
    plain: Option<i64>,
    #[serde(rename = "TLS")]
    tls: Option<i64>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GrpcAddresses {
    #[serde(rename = "GRPCAddrs")]
    addresses: Option<Vec<String>>,
}

/// Asks the agent for its gRPC port, and returns that port's address on the host of the HTTP API.
/// The address has the same form as a value of `-grpc-addr`. If the agent reports its ports, the
/// scheme tells `parse_address` whether the chosen port uses TLS.
fn ask_agent(console: &mut Console, agent: &Agent, has_grpc_ca: bool) -> Result<String, Failure> {
    let host = tribune_client::raw::host(&agent.client);
    let agent_self = match agent.get::<AgentSelf>("/v1/agent/self", "", &[]) {
        Err(error) if error.status() == Some(403) => {
            let port = if has_grpc_ca {
                USUAL_TLS_PORT
            } else {
                USUAL_PLAIN_PORT
            };
            // The address needs no `http://` or `https://`. Without a scheme, `parse_address` turns
            // TLS on exactly if a CA for gRPC is configured, which matches the port chosen above.
            let address = joined(&host, port);
            console.error(&format!(
                "The token lacks agent:read, so the gRPC port is assumed to be {address}. If it \
                 is not, set -grpc-addr."
            ));
            return Ok(address);
        }
        response => response.map_err(failed("Error asking the agent for its gRPC port"))?,
    };
    let ports = agent_self.xds.unwrap_or_default().ports;
    let unix_socket = agent_self
        .config
        .addresses
        .into_iter()
        .flatten()
        .find(|address| address.starts_with("unix://"));
    let url = |scheme: &str, port: u64| format!("{scheme}://{}", joined(&host, port));
    // If the agent has both a plain and a TLS port for gRPC, a configured gRPC CA selects the TLS
    // port. In all other cases, use the first of these that exists: the plain port, a Unix socket,
    // or the TLS port.
    match (
        enabled_port(ports.plain),
        enabled_port(ports.tls),
        unix_socket,
    ) {
        (Some(_), Some(tls_port), _) if has_grpc_ca => Ok(url("https", tls_port)),
        (Some(plain_port), _, _) => Ok(url("http", plain_port)),
        (None, _, Some(unix_socket)) => Ok(unix_socket),
        (None, Some(tls_port), None) => Ok(url("https", tls_port)),
        (None, None, None) => Err(Failure::text(
            "The agent has no open gRPC port: set ports.grpc to a free one, such as \
             8502, and restart it",
        )),
    }
}

/// Returns `None` if the port is missing or negative, which means that it is disabled.
fn enabled_port(reported: Option<i64>) -> Option<u64> {
    u64::try_from(reported?).ok()
}

/// Where the CA certificates are: in one file, in the files of a folder, or both.
struct CaFiles {
    file: Option<PathBuf>,
    folder: Option<PathBuf>,
}

/// Reads the CA certificates, and returns them with the paths of the client certificate and key.
fn read_tls(ca: CaFiles, flags: &Parsed, server_name: String) -> Result<LinkTls, Failure> {
    const CA_ERROR: &str = "Error reading the CA of the gRPC port";
    let mut files: Vec<PathBuf> = ca.file.iter().cloned().collect();
    let mut ca_pem = String::new();
    if let Some(folder) = ca.folder {
        let entries = folder
            .read_dir()
            .map_err(failed(&format!("{CA_ERROR} in {folder:?}")))?;
        files.extend(
            entries
                .flatten()
                .map(|entry| entry.path())
                .filter(|path| path.is_file()),
        );
    }
    for path in &files {
        let bytes = tls::read(path).map_err(failed(CA_ERROR))?;
        ca_pem += &certificates_only(&String::from_utf8_lossy(&bytes));
    }
    if files.is_empty() {
        return Err(Failure::text(
            "The gRPC port uses TLS: name its CA with -grpc-ca-file, or set ports.grpc on the \
             agent",
        ));
    }
    if ca_pem.is_empty() || Credentials::trusting(&ca_pem).is_none() {
        return Err(Failure::text(format!(
            "{CA_ERROR}: there is no valid PEM certificate in {files:?}"
        )));
    }
    let cert_file = absolute(flags.given(CLIENT_CERT.name).map(Path::new))?;
    let key_file = absolute(flags.given(CLIENT_KEY.name).map(Path::new))?;
    if cert_file.is_empty() != key_file.is_empty() {
        return Err(Failure::text(
            "Give both -grpc-client-cert and -grpc-client-key",
        ));
    }
    Ok(LinkTls {
        ca_pem,
        ca_file: absolute(ca.file.as_deref())?,
        cert_file,
        key_file,
        server_name,
    })
}

/// Returns the certificates in a PEM file. The file may also contain a private key, which must not
/// end up in the bootstrap.
fn certificates_only(pem: &str) -> String {
    const END: &str = "-----END CERTIFICATE-----\n";
    let mut certificates = String::new();
    for block in pem.split_inclusive(END) {
        if block.ends_with(END)
            && let Some(start) = block.rfind("-----BEGIN")
        {
            certificates += &block[start..];
        }
    }
    certificates
}

/// Makes a path absolute, because the program that reads the bootstrap may run in another
/// directory. Without a path, the result is empty, which the bootstrap takes to mean "no file".
fn absolute(path: Option<&Path>) -> Result<String, Failure> {
    let Some(path) = path else {
        return Ok(String::new());
    };
    let absolute =
        std::path::absolute(path).map_err(failed(format!("Error resolving the path {path:?}")))?;
    Ok(absolute.display().to_string())
}

/// Formats `host:port`. An empty host and `localhost` become `127.0.0.1`.
pub(super) fn joined(host: &str, port: u64) -> String {
    match host {
        "" | "localhost" => format!("127.0.0.1:{port}"),
        _ => host_and_port(host, port),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_cannot_be_resolved_is_an_error_instead_of_no_file() {
        assert!(absolute(Some(Path::new(""))).is_err());
        assert_eq!(absolute(None).unwrap(), "");
    }
}
