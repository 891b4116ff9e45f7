//! The flags that all commands share for reaching an agent, and the client that is built from them.
//! A flag takes precedence over the corresponding environment variable. This file uses the
//! `CONSUL_*` names, and `Console` falls back to the `TRIBUNE_*` names.

use tribune_api::flags::parse_bool;
use tribune_client::raw::tribune_variable;
use tribune_client::{Client, Config, Proxies};

use super::command::Failure;
use super::console::Console;
use super::flags::{Flag, Parsed};

/// The API route that lists the datacenters with their state. Several groups of commands read it.
pub const DATACENTERS_ROUTE: &str = "/v1/operator/datacenters";

/// The flag that names the agent.
pub(crate) const ADDRESS_FLAG: &str = "http-addr";

pub(crate) const AGENT_FLAGS: &[Flag] = &[
    Flag::text(
        ADDRESS_FLAG,
        "The address of the agent: host:port, https://host:port or unix:///path. Defaults to \
         CONSUL_HTTP_ADDR or TRIBUNE_HTTP_ADDR, and then to 127.0.0.1:8500.",
    ),
    Flag::text(
        "token",
        "The ACL token to send. Defaults to CONSUL_HTTP_TOKEN or TRIBUNE_HTTP_TOKEN.",
    ),
    Flag::text(
        "token-file",
        "A file that contains the ACL token. Defaults to CONSUL_HTTP_TOKEN_FILE or \
         TRIBUNE_HTTP_TOKEN_FILE.",
    ),
    Flag::text(
        "ca-file",
        "The CA certificate that verifies the agent over HTTPS. Defaults to CONSUL_CACERT or \
         TRIBUNE_CACERT.",
    ),
    Flag::text(
        "ca-path",
        "A directory of CA certificates that verify the agent over HTTPS. Defaults to \
         CONSUL_CAPATH or TRIBUNE_CAPATH.",
    ),
    Flag::text(
        "client-cert",
        "The client certificate to present to the agent. Defaults to CONSUL_CLIENT_CERT or \
         TRIBUNE_CLIENT_CERT.",
    ),
    Flag::text(
        "client-key",
        "The private key of the client certificate. Defaults to CONSUL_CLIENT_KEY or \
         TRIBUNE_CLIENT_KEY.",
    ),
    Flag::text(
        "tls-server-name",
        "The name to expect in the agent's certificate. Defaults to CONSUL_TLS_SERVER_NAME or \
         TRIBUNE_TLS_SERVER_NAME, and then to the host in the agent's address.",
    ),
    Flag::text(
        "namespace",
        "The namespace to work in (Consul Enterprise). Defaults to CONSUL_NAMESPACE or \
         TRIBUNE_NAMESPACE.",
    ),
    Flag::text(
        "partition",
        "The partition to work in (Consul Enterprise). Defaults to CONSUL_PARTITION or \
         TRIBUNE_PARTITION.",
    ),
];

pub(crate) const SERVER_FLAGS: &[Flag] = &[
    Flag::text(
        "datacenter",
        "The datacenter to query. Defaults to the agent's own.",
    ),
    Flag::bool(
        "stale",
        "Let any server answer, even one that lags behind the leader.",
    ),
];

/// Pairs each environment variable with the flag that overrides it.
const VARIABLES: &[(&str, &str)] = &[
    ("CONSUL_HTTP_ADDR", ADDRESS_FLAG),
    ("CONSUL_HTTP_TOKEN", "token"),
    ("CONSUL_HTTP_TOKEN_FILE", "token-file"),
    ("CONSUL_CACERT", "ca-file"),
    ("CONSUL_CAPATH", "ca-path"),
    ("CONSUL_CLIENT_CERT", "client-cert"),
    ("CONSUL_CLIENT_KEY", "client-key"),
    ("CONSUL_TLS_SERVER_NAME", "tls-server-name"),
    ("CONSUL_NAMESPACE", "namespace"),
    ("CONSUL_PARTITION", "partition"),
];

/// The boolean environment variables. As in Consul, a value that is not a boolean is ignored.
const BOOL_VARIABLES: [&str; 2] = ["CONSUL_HTTP_SSL", "CONSUL_HTTP_SSL_VERIFY"];

/// To find out whether a token file contains only white space, `is_blank_file` reads it only if it
/// is smaller than this. A larger file is assumed to contain a token.
const SHORT_FILE_BYTES: u64 = 16;

/// Builds the client that the flags and the environment describe.
pub fn client(console: &mut Console, flags: &Parsed) -> Result<Client, Failure> {
    warn_about_invalid_bools(console);
    warn_about_overridden_variables(console);
    for (variable, flag) in VARIABLES {
        let is_overridden_by_flag =
            flags.given(flag).is_some() || is_overridden_token_variable(flags, variable);
        if !is_overridden_by_flag && !console.is_variable_utf8(variable) {
            let variable = console.variable_in_effect(variable);
            return Err(Failure::text(format!(
                "the variable {variable} is not valid UTF-8"
            )));
        }
    }
    build_client(console, flags)
        .map_err(|error| Failure::text(format!("Error connecting to Consul agent: {error}")))
}

fn build_client(console: &Console, flags: &Parsed) -> Result<Client, tribune_client::Error> {
    let config = Config {
        datacenter: flags.given("datacenter").map(str::to_string),
        stale: flags.bool("stale"),
        ..Config::from_lookup(|variable| setting(console, flags, variable))?
    };
    // `from_lookup` has read the token file once, and failed if it is unusable. `with_token_file`
    // makes the client read it again for each request, so that the token can be rotated.
    let token_file = setting(console, flags, "CONSUL_HTTP_TOKEN_FILE");
    let proxies = Proxies::from_lookup(|name| console.variable(name));

    let client = Client::with_proxies(config, &proxies)?;
    match token_file {
        Some(path) => Ok(client.with_token_file(&path)),
        None => Ok(client),
    }
}

/// Returns the effective value of a `CONSUL_*` variable: the value of its flag if that is given,
/// and otherwise the value from the environment.
fn setting(console: &Console, flags: &Parsed, variable: &str) -> Option<String> {
    // The client also asks for the `TRIBUNE_*` names. `Console` has already returned their values
    // under the `CONSUL_*` names, where the rules below apply to them.
    if !variable.starts_with("CONSUL_") {
        return None;
    }
    if let Some((_, flag)) = VARIABLES.iter().find(|(name, _)| *name == variable)
        && let Some(value) = flags.given(flag)
    {
        return Some(value.to_string());
    }

    let value = console.variable(variable)?;
    if is_overridden_token_variable(flags, variable) || counts_as_unset(variable, &value) {
        return None;
    }
    Some(value)
}

/// Returns true if an environment variable with this value is treated as if it were not set.
fn counts_as_unset(variable: &str, value: &str) -> bool {
    // As in Consul, an empty token file means that there is no token. The `login` command may be
    // about to fill the file.
    let is_empty_token_file = variable == "CONSUL_HTTP_TOKEN_FILE" && is_blank_file(value);
    is_empty_token_file || (BOOL_VARIABLES.contains(&variable) && is_invalid_bool(value))
}

/// Returns true if `variable` supplies a token and the command line supplies one too. Either token
/// flag overrides both token variables, even if one of them refers to an unreadable file.
fn is_overridden_token_variable(flags: &Parsed, variable: &str) -> bool {
    let has_token_flag = flags.given("token").is_some() || flags.given("token-file").is_some();
    has_token_flag && variable.starts_with("CONSUL_HTTP_TOKEN")
}

/// Warns about each `TRIBUNE_*` variable whose value is not used, because a `CONSUL_*` one is set.
fn warn_about_overridden_variables(console: &mut Console) {
    for (variable, _) in VARIABLES {
        if let Some(name) = tribune_variable(variable)
            && let Some(value) = console.non_empty_variable(&name)
            && console.variable(variable) != Some(value)
        {
            console.notice(&format!(
                "{name} has no effect, because a CONSUL_* variable for the same setting is set"
            ));
        }
    }
}

fn warn_about_invalid_bools(console: &mut Console) {
    for name in BOOL_VARIABLES {
        if let Some(text) = console.variable(name)
            && is_invalid_bool(&text)
        {
            let name = console.variable_in_effect(name);
            console.error(&format!(
                "{name} has no effect: {text:?} is neither true nor false"
            ));
        }
    }
}

fn is_invalid_bool(text: &str) -> bool {
    !text.is_empty() && parse_bool(text).is_none()
}

/// Returns true if `path` is a short regular file that contains only white space.
fn is_blank_file(path: &str) -> bool {
    // Only regular files are inspected, because reading a pipe here would consume the token.
    let is_short_file = std::fs::metadata(path)
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() < SHORT_FILE_BYTES);
    is_short_file && std::fs::read(path).is_ok_and(|bytes| bytes.trim_ascii().is_empty())
}
