//! Tells the user what to do if a command could not reach its agent, or needed a token. The hints
//! follow from what the command's client has seen, so a command needs no code of its own for them.
//!
//! Invariant: hints go to standard error and never change an exit code. There are none if the
//! program was invoked as `consul`.

use tribune_api::visible;
use tribune_base::manual::Page;
use tribune_client::raw::{self, Obstacle};
use tribune_client::{ADDRESS_DEFAULT, Client};

use super::console::Console;
use super::http::ADDRESS_FLAG;

/// Prints the hint that applies to a command that has just ended, if there is one.
pub fn after_command(console: &mut Console, has_failed: bool) {
    let Some(client) = &console.last_client else {
        return;
    };
    let Some(obstacle) = raw::obstacle(client) else {
        return;
    };
    // After a success, only an empty list needs a hint, because ACLs may have hidden the results.
    if !has_failed && obstacle != Obstacle::EmptyUnderAcls {
        return;
    }
    if let Some(hint) = advice(console, client, obstacle) {
        console.hint(&hint);
    }
}

/// Returns true if `client` sends its requests without a token.
pub fn lacks_token(client: &Client) -> bool {
    raw::config(client).token.is_none()
}

/// Returns true if `client` has met a problem with its agent's address, TLS or token, which
/// [`after_command`] explains.
pub fn has_obstacle(client: &Client) -> bool {
    raw::obstacle(client).is_some()
}

/// Returns the hint on how to pass a token. `problem` is a sentence that says why one is needed.
pub fn missing_token(problem: &str) -> String {
    format!(
        "{problem}\n\
         Set CONSUL_HTTP_TOKEN, or pass -token=TOKEN or -token-file=FILE.\n\
         See {}",
        Page::ACCESS_CONTROL
    )
}

/// Returns the hint that follows an error in an agent's configuration.
pub fn invalid_configuration() -> String {
    format!("For all configuration keys, see {}", Page::CONFIGURATION)
}

fn advice(console: &Console, client: &Client, obstacle: Obstacle) -> Option<String> {
    let address = match raw::config(client).address.as_str() {
        "" => ADDRESS_DEFAULT.into(),
        address => visible::line(address),
    };
    let hint = match obstacle {
        Obstacle::Denied | Obstacle::EmptyUnderAcls if !lacks_token(client) => return None,
        Obstacle::Denied => missing_token("Access control is on, and no token was given."),
        Obstacle::EmptyUnderAcls => {
            missing_token("No token was given, so access control may have hidden the results.")
        }
        Obstacle::UnknownToken if lacks_token(client) => missing_token(
            "No token was given, and the cluster does not know the agent's default token.",
        ),
        Obstacle::UnknownToken => format!(
            "The cluster does not know this token.\n\
             Pass the token's SecretID, not its AccessorID, and check {}.\n\
             See {}",
            console.variable_in_effect("CONSUL_HTTP_TOKEN"),
            Page::ACCESS_CONTROL
        ),
        Obstacle::Unreachable => format!(
            "No agent answers at {address}.\n\
             To start one for a first try, run `{} agent -dev`.\n\
             To use another agent, {}.\n\
             By default, an agent accepts commands only from its own machine.\n\
             See {}",
            console.program(),
            how_to_set_address(console, "HOST:PORT"),
            Page::GETTING_STARTED
        ),
        Obstacle::TimedOut => format!(
            "{address} did not answer in time.\n\
             Check the address, any firewall in between, and the agent's log."
        ),
        Obstacle::Disconnected => format!(
            "{address} closed the connection without an answer.\n\
             Check that this is an agent's HTTP port, 8500 by default, and read the agent's log."
        ),
        Obstacle::AlreadyBootstrapped => format!(
            "This cluster already has its first management token.\n\
             If you have lost that token, see {}",
            Page::ACCESS_CONTROL
        ),
        Obstacle::NeedsHttps => tls_hint(&format!(
            "The agent at {address} expects HTTPS.\nTo use it, {}.",
            how_to_set_address(console, &with_scheme("https", &address))
        )),
        Obstacle::NeedsHttp => tls_hint(&format!(
            "The agent at {address} does not use TLS on this port.\n\
             For plain HTTP, {}.",
            how_to_set_address(console, &with_scheme("http", &address))
        )),
        Obstacle::UnknownCa => tls_hint(&format!(
            "The agent at {address} has a certificate from an unknown CA.\n\
             To trust your cluster's CA, pass -ca-file=FILE or set CONSUL_CACERT."
        )),
        Obstacle::WrongServerName => tls_hint(&format!(
            "The agent at {address} has a certificate for another name.\n\
             To expect that name, pass -tls-server-name=NAME or set CONSUL_TLS_SERVER_NAME."
        )),
        Obstacle::NeedsClientCertificate => tls_hint(&format!(
            "The agent at {address} requires a client certificate.\n\
             Pass -client-cert=FILE and -client-key=FILE."
        )),
    };
    Some(hint)
}

fn tls_hint(text: &str) -> String {
    format!("{text}\nSee {}", Page::COMMAND_LINE)
}

/// Returns the end of a sentence that tells the user how to make the command use `address`.
fn how_to_set_address(console: &Console, address: &str) -> String {
    let flag = console.last_address_flag;
    if flag == ADDRESS_FLAG {
        format!("pass -{flag}={address} or set CONSUL_HTTP_ADDR")
    } else {
        format!("pass -{flag}={address}")
    }
}

/// Adds `scheme` to `address`, in place of the scheme that it may have.
fn with_scheme(scheme: &str, address: &str) -> String {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    format!("{scheme}://{rest}")
}
