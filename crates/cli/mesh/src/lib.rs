//! The command-line commands for the service mesh, and a helper with which they read input files.

#![forbid(unsafe_code)]

mod agent;
pub mod ca;
pub mod config;
pub mod envoy;
pub mod exports;
mod gateway_certificates;
pub mod intention;
mod link;
pub mod proxy;
mod registration;
pub mod suggest;
pub mod why_connection;
pub mod xds;

use tribune_cli_base::input::{InputError, load};
use tribune_cli_base::{Command, Console};
use tribune_client::io_text;

use self::agent::Agent;

pub const CONNECT: Command = Command {
    name: "connect",
    synopsis: "Runs proxies and manages the CA of the service mesh",
    help: "
Runs the sidecar proxies and gateways of the service mesh, and manages its
certificate authority.

    $ {program} connect proxy -sidecar-for=web
    $ {program} connect ca get-config
",
    ..Command::PARENT
};

/// Why [`read_text`] has failed.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Input(#[from] InputError),
    #[error("{0}")]
    Encoding(String),
}

impl ReadError {
    /// Returns the error's text without a "failed to read" introduction, for callers that add their
    /// own.
    fn cause(&self) -> String {
        match self {
            ReadError::Input(InputError::File { verb, path, error }) => {
                format!("{verb} {}: {}", path.display(), io_text(error))
            }
            other => other.to_string(),
        }
    }
}

/// Reads the text of a file, or of standard input if `path` is `-`.
fn read_text(console: &mut Console, path: &str) -> Result<String, ReadError> {
    // `load` takes `-` for standard input, and `@PATH` for a file.
    let argument = if path == "-" {
        path.to_owned()
    } else {
        format!("@{path}")
    };
    let bytes = load(console, &argument)?;
    let text =
        tribune_api::text::read(&bytes).map_err(|error| ReadError::Encoding(error.to_string()))?;
    Ok(text.into_owned())
}
