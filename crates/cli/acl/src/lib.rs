//! The commands for access control: `acl` with its subcommands, `login` and `logout`.
//!
//! Source: recording cli/acl; Consul 2.1 documentation, "Consul ACLs" of the command line.

#![forbid(unsafe_code)]

pub mod apply;
pub mod auth_method;
pub mod binding_rule;
mod browser;
mod grants;
pub mod insight;
pub mod login;
pub mod policy;
mod requests;
pub mod role;
mod show;
pub mod template;
pub mod token;

use serde_json::json;
use tribune_cli_base::input::load_text;
use tribune_cli_base::output::FORMAT_FLAG;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use self::requests::{Noun, Requests};

// Flags that several subcommands share.
const ID: Flag = Flag::text("id", "The ID, or a unique prefix of it.");
const NAME: Flag = Flag::text(
    "name",
    "The name of the policy, role, token or auth method.",
);
const DESCRIPTION: Flag = Flag::text("description", "A human-readable description.");
const NO_MERGE: Flag = Flag::bool("no-merge", "Clear the fields that you do not specify.");

pub const COMMAND: Command = Command {
    name: "acl",
    synopsis: "Manages access control: tokens, policies and roles",
    help: "
Manages tokens, policies, roles and auth methods. These commands need access
control, so set `acl.enabled = true` in the configuration first.

    $ {program} acl bootstrap
    $ {program} acl policy create -name=app -rules=@app.hcl
    $ {program} acl token create -policy-name=app
",
    ..Command::PARENT
};

pub const BOOTSTRAP: Command = Command {
    name: "acl bootstrap",
    synopsis: "Creates the first management token",
    arguments: "[options] [FILE]",
    help: "
Creates the first management token, which has all permissions, and prints it.
This works only once, so keep the token safe.

    $ {program} acl bootstrap

To choose the secret yourself, put a UUID in FILE, or pass - to read it from
standard input.
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(bootstrap),
    ..Command::FOR_SERVERS
};

pub const SET_AGENT_TOKEN: Command = Command {
    name: "acl set-agent-token",
    synopsis: "Sets a token that the agent itself uses",
    arguments: "[options] TYPE TOKEN",
    help: "
Sets one of the tokens that the agent itself uses. TYPE is default, agent,
dns, config_file_service_registration, recovery or replication. TOKEN is the
token's secret, @FILE, or - for standard input.

    $ {program} acl set-agent-token agent @agent.token

The agent forgets the token when it restarts, unless you have set
acl.enable_token_persistence.
",
    run: Run::Flags(set_agent_token),
    ..Command::FOR_SERVERS
};

fn bootstrap(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let secret = match flags.words.as_slice() {
        [] => String::new(),
        [file] if file == "-" => load_text(console, file, "the secret")?,
        [file] => load_text(console, &format!("@{file}"), "the secret")?,
        _ => return Err(Failure::text("Too many arguments (expected at most 1)")),
    };
    let is_file_given = !flags.words.is_empty();
    if is_file_given && secret.trim().is_empty() {
        return Err(Failure::text(
            "The secret file is empty. Leave it out for a random one",
        ));
    }
    let body = json!({ "BootstrapSecret": secret.trim() });
    let token = Requests::new(console, flags)?.send(
        "PUT",
        "bootstrap",
        &body,
        "Failed ACL bootstrapping",
    )?;
    show::one(console, flags, Noun::Token, &token)
}

fn set_agent_token(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let (kind, token_argument) = match flags.words.as_slice() {
        [] => return Err(Failure::text("Error! Missing TYPE and TOKEN arguments")),
        [_] => return Err(Failure::text("Error! Missing TOKEN argument")),
        [kind, token_argument] => (kind.as_str(), token_argument),
        _ => return Err(Failure::text("Error! Too many arguments (expected 2)")),
    };
    let api_name = match kind {
        "recovery" | "agent_recovery" | "master" => "agent_recovery",
        "default" | "agent" | "dns" | "replication" | "config_file_service_registration" => kind,
        _ => return Err(Failure::text("Unknown token type")),
    };
    let secret = load_text(console, token_argument, "the token")?;
    // An empty secret removes the token. Require an explicit "" for that, because standard input is
    // also empty if the previous command in a pipeline has failed.
    if !token_argument.is_empty() && secret.trim().lines().count() != 1 {
        return Err(Failure::text(
            "The token must be one line. To remove it, pass \"\" as TOKEN",
        ));
    }
    let body = json!({ "Token": secret.trim() });
    let client = console.client(flags)?;
    let request = tribune_client::raw::send(&client, "PUT", "/v1/agent/token/", api_name, &body);
    console.wait(request, &format!("Failed to set ACL token {kind:?}"))?;
    console.line(&format!("ACL token {kind:?} set successfully"));
    Ok(())
}
