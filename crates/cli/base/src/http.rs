//! The flags of all commands that use an agent, and the client that follows from them. A flag wins
//! over its `CONSUL_*` variable.

use tribune_api::flags::parse_bool;
use tribune_client::{Client, Config, Proxies};

use super::command::Failure;
use super::console::Console;
use super::flags::{Flag, Parsed};

/// Lists the datacenters with their state. Commands of several groups read it.
pub const DATACENTERS_ROUTE: &str = "/v1/operator/datacenters";

pub(crate) const AGENT_FLAGS: &[Flag] = &[
    Flag::text(
        "http-addr",
        "Address of the agent: host:port, https://host:port or unix:///path. Also \
         CONSUL_HTTP_ADDR; 127.0.0.1:8500 by default.",
    ),
    Flag::text(
        "token",
        "Token to send with the request. Also CONSUL_HTTP_TOKEN.",
    ),
    Flag::text(
        "token-file",
        "File that holds the token. Also CONSUL_HTTP_TOKEN_FILE.",
    ),
    Flag::text(
        "ca-file",
        "Certificate authority of the agent, for TLS. Also CONSUL_CACERT.",
    ),
    Flag::text(
        "ca-path",
        "Directory of certificate authorities, for TLS. Also CONSUL_CAPATH.",
    ),
    Flag::text(
        "client-cert",
        "Certificate to present to the agent. Also CONSUL_CLIENT_CERT.",
    ),
    Flag::text(
        "client-key",
        "Key of that certificate. Also CONSUL_CLIENT_KEY.",
    ),
    Flag::text(
        "tls-server-name",
        "Name to expect in TLS. Also CONSUL_TLS_SERVER_NAME.",
    ),
    Flag::text(
        "namespace",
        "Namespace to work in (Consul Enterprise). Also CONSUL_NAMESPACE.",
    ),
    Flag::text(
        "partition",
        "Partition to work in (Consul Enterprise). Also CONSUL_PARTITION.",
    ),
];

pub(crate) const SERVER_FLAGS: &[Flag] = &[
    Flag::text(
        "datacenter",
        "Datacenter to query; the agent's own by default.",
    ),
    Flag::bool(
        "stale",
        "Let any server answer, even one that lags behind the leader.",
    ),
];

/// The flags that replace a variable.
const VARIABLES: &[(&str, &str)] = &[
    ("CONSUL_HTTP_ADDR", "http-addr"),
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

/// The variables that are true or false. As in Consul, another text has no effect.
const SWITCHES: [&str; 2] = ["CONSUL_HTTP_SSL", "CONSUL_HTTP_SSL_VERIFY"];

/// The client that the flags and the environment describe.
pub fn client(console: &mut Console, flags: &Parsed) -> Result<Client, Failure> {
    let is_unclear = |text: &str| !text.is_empty() && parse_bool(text).is_none();
    for name in SWITCHES {
        if let Some(text) = console.variable(name).filter(|text| is_unclear(text)) {
            console.error(&format!(
                "{name} has no effect: {text:?} is neither true nor false"
            ));
        }
    }
    let given = |name: &str| flags.given(name).map(str::to_string);
    let has_token = given("token").or_else(|| given("token-file")).is_some();
    for (variable, flag) in VARIABLES {
        let is_overridden_by_flag =
            given(flag).is_some() || (has_token && variable.starts_with("CONSUL_HTTP_TOKEN"));
        if !is_overridden_by_flag && !console.is_variable_utf8(variable) {
            return Err(Failure::text(format!(
                "the variable {variable} is not valid UTF-8"
            )));
        }
    }
    let lookup = |variable: &str| {
        let flag = VARIABLES.iter().find(|(name, _)| *name == variable);
        // A flag for the token wins over both variables, even over a file that cannot be read.
        let is_ignored = has_token && variable.starts_with("CONSUL_HTTP_TOKEN");
        let value = flag.and_then(|(_, flag)| given(flag));
        let is_switch = SWITCHES.contains(&variable);
        // `login` may be about to fill the file. As in Consul, an empty one is not a token.
        let is_empty_file = |path: &str| variable == "CONSUL_HTTP_TOKEN_FILE" && is_blank(path);
        let has_no_effect =
            |text: &str| is_ignored || is_empty_file(text) || is_switch && is_unclear(text);
        value.or_else(|| {
            console
                .variable(variable)
                .filter(|text| !has_no_effect(text))
        })
    };
    let config = Config::from_lookup(lookup);
    let token_file = lookup("CONSUL_HTTP_TOKEN_FILE");
    let datacenter = given("datacenter");
    let stale = flags.bool("stale");
    let proxies = Proxies::from_lookup(|name| console.variable(name));
    config
        .and_then(|config| {
            Client::with_proxies(
                Config {
                    datacenter,
                    stale,
                    ..config
                },
                &proxies,
            )
        })
        .map(|client| {
            token_file
                .iter()
                .fold(client, |client, path| client.with_token_file(path))
        })
        .map_err(|error| Failure::text(format!("Error connecting to Consul agent: {error}")))
}

fn is_blank(path: &str) -> bool {
    // A pipe can be read only once.
    let is_short = std::fs::metadata(path).is_ok_and(|it| it.is_file() && it.len() < 16);
    is_short && std::fs::read(path).is_ok_and(|bytes| bytes.trim_ascii().is_empty())
}
