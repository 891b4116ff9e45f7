//! The text that the demo prints once it is running. Every command in it can be pasted into another
//! shell.

use std::path::Path;

use tribune_cli_base::Console;
use tribune_cli_base::output::shell_word;
use tribune_client::ADDRESS_DEFAULT;
use tribune_config::RuntimeConfig;

use super::content::{KEY_PREFIX, QUERY_NAME};
use super::instance::Fleet;
use super::mesh::CANARY_PERCENT;
use super::sample::{FAILS_FOR_S, PERIOD_S};

/// What the commands in the welcome text need to know about the user's shell.
pub(super) struct Shell {
    /// The command that starts this program, quoted for a shell.
    program: String,
    /// The agent address that commands in the user's shell use by default: `CONSUL_HTTP_ADDR`, or
    /// else the built-in default.
    usual_address: String,
}

impl Shell {
    pub(super) fn of_process(console: &Console) -> Shell {
        let called_as = std::env::args_os().next().unwrap_or_default();
        let address = console.variable("CONSUL_HTTP_ADDR");
        Shell {
            program: invocation(called_as.as_ref()),
            usual_address: address.unwrap_or_else(|| ADDRESS_DEFAULT.to_owned()),
        }
    }
}

/// Returns the command that starts this program from another shell. A relative path, as after
/// `cargo run`, is made absolute, because that shell may be in another directory.
fn invocation(called_as: &Path) -> String {
    // A bare name without a directory means that the shell has found the program in `PATH`.
    let is_on_path = called_as.parent() == Some(Path::new(""));
    if is_on_path {
        return shell_word(&called_as.to_string_lossy());
    }
    let absolute = std::path::absolute(called_as).unwrap_or_else(|_| called_as.to_owned());
    shell_word(&absolute.to_string_lossy())
}

/// Builds the welcome text. `http` is the address of the demo agent's HTTP API.
pub(super) fn text(shell: &Shell, http: &str, config: &RuntimeConfig, fleet: &Fleet) -> String {
    let program = &shell.program;
    let addresses = address_lines(http, config, fleet);
    let export = if http == shell.usual_address {
        String::new()
    } else {
        format!("  export CONSUL_HTTP_ADDR={}\n", address_word(http))
    };
    format!(
        "Welcome to Tribune. This demo runs an agent in memory, with four services:

  web    calls api, and is denied when it calls db; one instance has a warning
  api    calls db and flaky; a canary gets {CANARY_PERCENT}% of its requests
  db     accepts calls from api
  flaky  fails for {FAILS_FOR_S} of every {PERIOD_S} seconds

{addresses}
Ask what is wrong, why a call fails, and who changed a key. In another shell:

{export}  {program} status
  {program} why connection web db
  {program} kv history {KEY_PREFIX}

Ctrl-C stops everything. To see the log, start the demo with -log-level=info.
"
    )
}

/// Lists the ways to reach the demo, one per line: its web UI, HTTP API, DNS, routes and canary.
fn address_lines(http: &str, config: &RuntimeConfig, fleet: &Fleet) -> String {
    let mut text = String::new();
    if !http.starts_with("unix://") {
        text.push_str(&format!(
            "Web UI:   http://{http}{}\n",
            config.ui.content_path
        ));
        text.push_str(&format!(
            "HTTP API: curl 'http://{http}/v1/health/service/web?passing'\n"
        ));
    }
    if let Some(dns) = config.network.dns.first() {
        let address = dns.ip();
        let port = dns.port();
        let domain = config.dns.domain.trim_matches('.');
        text.push_str(&format!(
            "DNS:      dig @{address} -p {port} web.service.{domain} SRV\n"
        ));
        text.push_str(&format!(
            "Query:    dig @{address} -p {port} {QUERY_NAME}.query.{domain} SRV\n"
        ));
    }
    let front_door_port = fleet.front_door_port;
    text.push_str(&format!(
        "Routes:   curl http://127.0.0.1:{front_door_port}/api\n"
    ));
    if let Some(api) = fleet
        .upstreams()
        .find(|upstream| upstream.destination == "api")
    {
        text.push_str(&format!(
            "Canary:   curl -H 'x-canary: yes' http://127.0.0.1:{}/\n",
            api.port
        ));
    }
    text
}

/// Quotes an address for a shell. Colons need no quotes, but the brackets of an IPv6 address and
/// spaces in a socket's path do.
fn address_word(address: &str) -> String {
    address
        .split(':')
        .map(shell_word)
        .collect::<Vec<_>>()
        .join(":")
}

#[cfg(test)]
mod tests {
    use tribune_config::{Machine, load, parse_agent_args};

    use super::*;

    fn shown(usual_address: &str, http: &str, flags: &str) -> String {
        let words: Vec<String> = flags.split(' ').map(str::to_owned).collect();
        let config = load(&parse_agent_args(&words).unwrap(), &Machine)
            .unwrap()
            .config;
        let shell = Shell {
            program: "tribune".into(),
            usual_address: usual_address.into(),
        };
        text(&shell, http, &config, &Fleet::open().unwrap())
    }

    #[test]
    fn the_program_is_named_so_that_any_shell_finds_it() {
        assert_eq!(invocation("tribune".as_ref()), "tribune");
        assert_eq!(
            invocation("/Ann's code/tribune".as_ref()),
            r"'/Ann'\''s code/tribune'"
        );
        let absolute = std::env::current_dir().unwrap().join("debug/tribune");
        assert_eq!(invocation("debug/tribune".as_ref()), invocation(&absolute));
    }

    #[test]
    fn the_welcome_fits_a_small_terminal() {
        let text = shown(ADDRESS_DEFAULT, ADDRESS_DEFAULT, "-dev");
        assert!(
            text.lines().count() < 24 && text.lines().all(|line| line.len() < 80),
            "{text}"
        );
        assert!(
            text.contains("\nWeb UI:   http://127.0.0.1:8500/ui/\n"),
            "{text}"
        );
        assert!(!text.contains("export"), "{text}");
    }

    #[test]
    fn the_commands_use_the_addresses_of_the_agent() {
        let flags = "-dev -client=127.0.0.2 -dns-port=53 -domain=test -ui-content-path=/x/";
        let text = shown(ADDRESS_DEFAULT, "127.0.0.2:80", flags);
        assert!(text.contains(" http://127.0.0.2:80/x/\n"), "{text}");
        assert!(
            text.contains("  export CONSUL_HTTP_ADDR=127.0.0.2:80\n"),
            "{text}"
        );
        assert!(
            text.contains("  dig @127.0.0.2 -p 53 web.service.test SRV\n"),
            "{text}"
        );
        let text = shown(ADDRESS_DEFAULT, "unix:///a b", "-dev -dns-port=-1");
        assert!(
            text.contains("  export CONSUL_HTTP_ADDR=unix:'///a b'\n"),
            "{text}"
        );
        assert!(!text.contains("dig") && !text.contains("Web UI"), "{text}");
    }

    #[test]
    fn the_commands_do_not_go_to_the_cluster_that_the_user_works_with() {
        let text = shown("production.example:8500", ADDRESS_DEFAULT, "-dev");
        assert!(
            text.contains("  export CONSUL_HTTP_ADDR=127.0.0.1:8500\n"),
            "{text}"
        );
    }
}
