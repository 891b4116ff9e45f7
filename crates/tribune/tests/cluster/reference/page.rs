//! Lays out the page: an overview, the flags that commands share, and an entry for each command.

use tribune_cli_base::command::Api;
use tribune_cli_base::{Command, Flag, Run, help};
use tribune_command_line::command_table::{COMMANDS, GROUPS};
use tribune_testkit::reference::{Details, anchor, assemble_page};

use super::markdown::{self, command_link};
use super::{PROGRAM, is_within};

const INTRODUCTION: &str = "\
# Commands

The `tribune` program is both the agent and its command-line client. This page describes every
command and flag. To read the same text in a terminal, run `tribune help COMMAND`.

- Put flags after the command's name and before its other arguments, as in
  `tribune kv get -recurse web/`.
- You can write a flag as `-name=value`, `-name value` or `--name=value`.
- A flag that takes no value is off unless its description says otherwise. To turn off one that is
  on by default, write `-name=false`.
- Durations have a unit, as in `500ms`, `30s`, `5m` or `8h`.
- Most commands talk to the agent at `127.0.0.1:8500`. To use another address, a token or TLS, see
  the [shared flags](#shared-flags).";

const CONNECTION_FLAGS: &str = "\
## Shared flags

### Connection flags

Commands that talk to an agent accept these flags.";

const DATACENTER_FLAGS: &str = "\
### Datacenter flags

Commands whose requests the agent forwards to the servers also accept these flags.";

const VARIABLES_INTRODUCTION: &str = "\
### Environment variables

Set these variables to avoid repeating the connection flags. Each variable has two names, so that
scripts written for Consul keep working. A flag overrides its variable. If you set both names, the
`CONSUL_` one wins, because other tools for Consul read only that one.";

/// The environment variables without their prefixes, each with what it sets.
const VARIABLES: &[(&str, &str)] = &[
    ("HTTP_ADDR", "`-http-addr`"),
    ("HTTP_TOKEN", "`-token`"),
    ("HTTP_TOKEN_FILE", "`-token-file`"),
    ("HTTP_AUTH", "basic authentication, as `USER:PASSWORD`"),
    ("HTTP_SSL", "whether to use HTTPS; `false` by default"),
    (
        "HTTP_SSL_VERIFY",
        "whether to verify the agent's certificate; `true` by default",
    ),
    ("CACERT", "`-ca-file`"),
    ("CAPATH", "`-ca-path`"),
    ("CLIENT_CERT", "`-client-cert`"),
    ("CLIENT_KEY", "`-client-key`"),
    ("TLS_SERVER_NAME", "`-tls-server-name`"),
    ("NAMESPACE", "`-namespace`"),
    ("PARTITION", "`-partition`"),
];

/// Returns the text of `commands.md`.
pub fn generate(details: &Details) -> String {
    let mut blocks = vec![INTRODUCTION.to_owned(), overview()];
    blocks.extend(shared_flags());
    for group in GROUPS {
        blocks.push(format!("## {}", group.title));
        for name in group.names {
            for command in COMMANDS.iter().filter(|command| is_within(command, name)) {
                blocks.extend(entry(command, details));
            }
        }
    }
    assemble_page("the help texts in crates/cli", &blocks)
}

/// Lists the top-level commands by task.
fn overview() -> String {
    let mut lines = vec!["| Task | Commands |\n|---|---|".to_owned()];
    for group in GROUPS {
        let links: Vec<String> = group
            .names
            .iter()
            .map(|name| format!("[`{name}`](#{PROGRAM}-{name})"))
            .collect();
        lines.push(format!("| {} | {} |", group.title, links.join(", ")));
    }
    lines.join("\n")
}

fn shared_flags() -> Vec<String> {
    let connection_flags = Command::FOR_AGENT.api_flags();
    let mut datacenter_flags = Command::FOR_SERVERS.api_flags();
    datacenter_flags.retain(|flag| connection_flags.iter().all(|other| other.name != flag.name));
    vec![
        CONNECTION_FLAGS.to_owned(),
        flag_list(connection_flags),
        DATACENTER_FLAGS.to_owned(),
        flag_list(datacenter_flags),
        VARIABLES_INTRODUCTION.to_owned(),
        variable_table(),
    ]
}

fn variable_table() -> String {
    let mut lines = vec!["| Variable | Consul's name | Sets |\n|---|---|---|".to_owned()];
    for (name, meaning) in VARIABLES {
        lines.push(format!(
            "| `TRIBUNE_{name}` | `CONSUL_{name}` | {meaning} |"
        ));
    }
    lines.join("\n")
}

/// Returns the blocks that describe one command.
fn entry(command: &Command, details: &Details) -> Vec<String> {
    let title = format!("{PROGRAM} {}", command.name);
    let is_subcommand = command.name.contains(' ');
    let level = if is_subcommand { "####" } else { "###" };
    let mut blocks = vec![
        format!("{level} `{title}`"),
        format!("Usage: `{title} {}`", command.arguments),
    ];
    blocks.extend(markdown::blocks(&command.description(PROGRAM)));
    blocks.extend(subcommand_table(command));
    blocks.extend(own_flags(command));
    blocks.extend(shared_flag_links(command));
    blocks.extend(details.links(&title));
    blocks
}

/// Lists the commands directly below `parent`, if there are any.
fn subcommand_table(parent: &Command) -> Option<String> {
    let mut rows = Vec::new();
    for command in COMMANDS {
        if let Some((parent_name, _)) = command.name.rsplit_once(' ')
            && parent_name == parent.name
        {
            let synopsis = markdown::prose(command.synopsis);
            rows.push(format!("| {} | {synopsis} |", command_link(command.name)));
        }
    }
    if rows.is_empty() {
        return None;
    }
    Some(format!(
        "| Subcommand | Purpose |\n|---|---|\n{}",
        rows.join("\n")
    ))
}

fn own_flags(command: &Command) -> Option<String> {
    if matches!(command.run, Run::Agent(_)) && command.name != "agent" {
        let agent = command_link("agent");
        return Some(format!("This command accepts the flags of {agent}."));
    }
    let mut flags = command.own_flags();
    if flags.is_empty() {
        return None;
    }
    flags.sort_by_key(|flag| flag.name);
    Some(format!("Flags:\n\n{}", flag_list(flags.iter().collect())))
}

fn shared_flag_links(command: &Command) -> Option<String> {
    let links = match command.api {
        Api::None => return None,
        Api::Agent => "[connection flags](#connection-flags)",
        Api::Servers => {
            "[connection flags](#connection-flags) and the [datacenter flags](#datacenter-flags)"
        }
    };
    Some(format!("This command accepts the {links}."))
}

fn flag_list(flags: Vec<&Flag>) -> String {
    let items: Vec<String> = flags.into_iter().map(flag_item).collect();
    items.join("\n")
}

fn flag_item(flag: &Flag) -> String {
    let description = markdown::prose(&flag.description());
    let item = format!("- `{}`: {description}", help::spelling(flag));
    match flag.config_key {
        Some(key) if has_entry(key) => {
            format!("{item} Sets [`{key}`](configuration.md#{}).", anchor(key))
        }
        _ => item,
    }
}

/// Returns true if the reference of the configuration has a heading for `key`. Keys that are
/// deprecated, ignored or refused have none.
fn has_entry(key: &str) -> bool {
    let path = tribune_testkit::reference::folder().join("configuration.md");
    let page = std::fs::read_to_string(path).expect("the reference of the configuration");
    let heading = format!("### `{key}`");
    page.lines().any(|line| line == heading)
}

#[test]
fn the_page_lists_every_variable_that_the_client_reads() {
    let requested = std::cell::RefCell::new(Vec::new());
    let config = tribune_client::Config::from_lookup(|name| {
        requested.borrow_mut().push(name.to_owned());
        None
    });
    assert!(config.is_ok());

    let table = variable_table();
    for name in requested.into_inner() {
        assert!(table.contains(&format!("`{name}`")), "{name} is missing");
    }
}
