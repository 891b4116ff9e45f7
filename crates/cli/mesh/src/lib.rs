//! The commands of the service mesh, and how they call the agent.

#![forbid(unsafe_code)]

pub mod ca;
pub mod config;
pub mod envoy;
pub mod exports;
pub mod intention;
mod link;
pub mod proxy;
pub mod suggest;
pub mod why;
pub mod xds;

use serde_json::Value;
use tribune_cli_base::console::{Runtime, runtime};
use tribune_cli_base::{Command, Console, Failure, Parsed};
use tribune_client::{Client, Error, raw};

pub const CONNECT: Command = Command {
    name: "connect",
    synopsis: "Runs proxies and manages the CA of the service mesh",
    ..Command::PARENT
};

type Params<'a> = &'a [(&'static str, &'a str)];

/// Requests that block until they have their response.
struct Agent {
    client: Client,
    runtime: Runtime,
}

impl Agent {
    fn new(console: &mut Console, flags: &Parsed) -> Result<Agent, Failure> {
        Ok(Agent { client: console.client(flags)?, runtime: runtime()? })
    }

    fn get(&self, route: &str, name: &str, params: Params<'_>) -> Result<Value, Error> {
        self.runtime.block_on(raw::get(&self.client, route, name, params))
    }

    /// Null if it does not exist.
    fn find(&self, route: &str, name: &str, params: Params<'_>) -> Result<Value, Error> {
        self.get(route, name, params)
            .or_else(|error| if error.status() == Some(404) { Ok(Value::Null) } else { Err(error) })
    }

    fn send(
        &self,
        method: &'static str,
        path: (&str, &str),
        params: Params<'_>,
        body: &Value,
    ) -> Result<Value, Error> {
        self.runtime.block_on(raw::send_with(&self.client, method, path, params, body))
    }
}

/// Puts these words before an error.
fn failed<E: std::fmt::Display>(what: &str) -> impl Fn(E) -> Failure {
    move |error| Failure::text(format!("{what}: {}", error.to_string().trim_end()))
}

/// The text of a file, or of the standard input for `-`.
fn read_text(console: &mut Console, path: &str) -> Result<String, String> {
    let bytes = tribune_cli_base::input::load(
        console,
        &if path == "-" { path.to_owned() } else { format!("@{path}") },
    )
    .map_err(|why| why.to_string())?;
    tribune_api::text::read(&bytes).map(|text| text.to_string()).map_err(|why| why.to_string())
}
