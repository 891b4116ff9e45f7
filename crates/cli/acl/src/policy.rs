//! `acl policy`: manages policies, which are named sets of rules.

use std::path::Path;

use serde_json::{Value, json};
use tribune_cli_base::input::load_text;
use tribune_cli_base::output::FORMAT_FLAG;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::requests::{Noun, Requests, required};
use super::show::META;
use super::{DESCRIPTION, ID, NAME, NO_MERGE};

const RULES: Flag = Flag::text(
    "rules",
    "The rules in HCL or JSON: a string, @FILE, or - for stdin.",
);
const DATACENTER: Flag = Flag::list(
    "valid-datacenter",
    "Limit the policy to this datacenter; may be repeated. By default, the policy applies in all \
     datacenters.",
);

pub const COMMAND: Command = Command {
    name: "acl policy",
    synopsis: "Manages policies",
    help: "
Manages policies. A policy is a named set of rules, which you grant to tokens
and roles.

    $ {program} acl policy create -name=app -rules=@app.hcl
    $ {program} acl policy list
",
    ..Command::PARENT
};

pub const CREATE: Command = Command {
    name: "acl policy create",
    synopsis: "Creates a policy",
    help: "
Creates a policy, and prints it.

    $ {program} acl policy create -name=app -rules=@app.hcl
",
    flags: &[NAME, DESCRIPTION, RULES, DATACENTER, FORMAT_FLAG, META],
    run: Run::Flags(create),
    ..Command::FOR_SERVERS
};

pub const DELETE: Command = Command {
    name: "acl policy delete",
    synopsis: "Deletes a policy",
    help: "
Deletes a policy. Tokens and roles lose the permissions that it granted.

    $ {program} acl policy delete -name=app
",
    flags: &[ID, NAME],
    run: Run::Flags(|console, flags| Noun::Policy.delete(console, flags)),
    ..Command::FOR_SERVERS
};

pub const LIST: Command = Command {
    name: "acl policy list",
    synopsis: "Lists the policies",
    help: "
Lists the policies, without their rules.

    $ {program} acl policy list
",
    flags: &[FORMAT_FLAG, META],
    run: Run::Flags(|console, flags| Noun::Policy.list(console, flags)),
    ..Command::FOR_SERVERS
};

pub const READ: Command = Command {
    name: "acl policy read",
    synopsis: "Shows a policy",
    help: "
Shows a policy with its rules. Select the policy with -name or -id.

    $ {program} acl policy read -name=app
",
    flags: &[ID, NAME, FORMAT_FLAG, META],
    run: Run::Flags(|console, flags| Noun::Policy.read(console, flags)),
    ..Command::FOR_SERVERS
};

pub const UPDATE: Command = Command {
    name: "acl policy update",
    synopsis: "Changes a policy",
    help: "
Changes a policy. Fields that you omit are left unchanged.

    $ {program} acl policy update -name=app -rules=@app.hcl
",
    flags: &[
        ID,
        NAME,
        DESCRIPTION,
        RULES,
        DATACENTER,
        NO_MERGE,
        FORMAT_FLAG,
        META,
    ],
    run: Run::Flags(update),
    ..Command::FOR_SERVERS
};

fn create(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    required(flags, "name")?;
    let mut requests = Requests::new(console, flags)?;
    let policy = apply_flags(&mut requests, json!({}))?;
    requests.create(Noun::Policy, &policy)
}

fn update(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let mut requests = Requests::new(console, flags)?;
    let old = requests.read_selected(Noun::Policy)?;
    let policy = apply_flags(&mut requests, old)?;
    requests.update(Noun::Policy, &policy)
}

/// Sets the fields of `policy` for which a flag was given.
fn apply_flags(requests: &mut Requests<'_>, mut policy: Value) -> Result<Value, Failure> {
    requests.fill(
        &mut policy,
        &[("name", "Name"), ("description", "Description")],
    );
    if let Some(argument) = requests.flags.text("rules") {
        let rules = load_text(requests.console, argument, "rules")?;
        for warning in rule_warnings(requests.console, argument, &rules) {
            requests.console.error(&format!("Warning: {warning}"));
        }
        policy["Rules"] = rules.into();
    }
    let datacenters = requests.flags.list("valid-datacenter");
    if !datacenters.is_empty() {
        policy["Datacenters"] = datacenters.into();
    }
    Ok(policy)
}

/// Returns warnings about the ACL `rules` that were loaded from `argument`, the value of `-rules`.
/// Invalid rules do not cause an error here, because the servers will reject them. The warning for
/// them only suggests how to fix the mistake.
fn rule_warnings(console: &Console, argument: &str, rules: &str) -> Vec<String> {
    match tribune_config::acl_policy_parser::parse(rules) {
        Ok(_) if rules.trim().is_empty() && !argument.is_empty() => {
            vec!["the rules are empty, so the policy grants no permissions".to_owned()]
        }
        Ok(parsed) => parsed.warnings,
        Err(_) if Path::new(argument).is_file() => vec![format!("for a file, write @{argument}")],
        // When the program runs under the name `consul`, it prints no hint.
        Err(_) if console.is_consul() => Vec::new(),
        Err(error) => error.hint().into_iter().collect(),
    }
}
