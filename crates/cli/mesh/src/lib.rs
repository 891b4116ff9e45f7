//! The commands of the service mesh.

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
pub mod why;
pub mod xds;

use tribune_cli_base::{Command, Console};

use self::agent::Agent;

pub const CONNECT: Command = Command {
    name: "connect",
    synopsis: "Runs proxies and manages the CA of the service mesh",
    ..Command::PARENT
};

/// The text of a file, or of the standard input for `-`.
fn read_text(console: &mut Console, path: &str) -> Result<String, String> {
    let bytes = tribune_cli_base::input::load(
        console,
        &if path == "-" {
            path.to_owned()
        } else {
            format!("@{path}")
        },
    )
    .map_err(|why| why.to_string())?;
    tribune_api::text::read(&bytes)
        .map(|text| text.to_string())
        .map_err(|why| why.to_string())
}
