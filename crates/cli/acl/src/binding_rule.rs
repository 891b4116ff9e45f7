//! `acl binding-rule`: manages the rules that decide which permissions a login gets.

use serde_json::{Value, json};
use tribune_cli_base::output::FORMAT_FLAG;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::requests::{Noun, Requests, required};
use super::show::META;
use super::{DESCRIPTION, ID, NO_MERGE};

const METHOD: Flag = Flag::text("method", "The name of the auth method.");
const SELECTOR: Flag = Flag::text(
    "selector",
    "A filter expression on the claims of a login. By default, the rule applies to every login.",
);
const TYPE: Flag = Flag::text(
    "bind-type",
    "What the rule grants: service (the default) or node for an identity, or role, policy or \
     templated-policy.",
);
const BIND_NAME: Flag = Flag::text(
    "bind-name",
    "The name of the service, node, role or policy to grant. It may contain a claim, such as \
     ${value.name}.",
);
const VARIABLES: Flag = Flag::list(
    "bind-vars",
    "A variable for -bind-type=templated-policy, as name=VALUE.",
);

pub const COMMAND: Command = Command {
    name: "acl binding-rule",
    synopsis: "Manages binding rules",
    help: "
Manages binding rules. A binding rule grants permissions to clients that log
in with an auth method and match the rule's selector.

    $ {program} acl binding-rule create -method=ci -bind-name=web
    $ {program} acl binding-rule list -method=ci
",
    ..Command::PARENT
};

pub const CREATE: Command = Command {
    name: "acl binding-rule create",
    synopsis: "Creates a binding rule",
    help: "
Creates a binding rule, and prints it.

    $ {program} acl binding-rule create -method=ci -bind-name=web
",
    flags: &[
        METHOD,
        DESCRIPTION,
        SELECTOR,
        TYPE,
        BIND_NAME,
        VARIABLES,
        FORMAT_FLAG,
        META,
    ],
    run: Run::Flags(create),
    ..Command::FOR_SERVERS
};

pub const DELETE: Command = Command {
    name: "acl binding-rule delete",
    synopsis: "Deletes a binding rule",
    help: "
Deletes a binding rule. To find its ID, run `{program} acl binding-rule list`.

    $ {program} acl binding-rule delete -id=\"$RULE_ID\"
",
    flags: &[ID],
    run: Run::Flags(|console, flags| Noun::BindingRule.delete(console, flags)),
    ..Command::FOR_SERVERS
};

pub const LIST: Command = Command {
    name: "acl binding-rule list",
    synopsis: "Lists the binding rules",
    help: "
Lists all binding rules, or those of one auth method.

    $ {program} acl binding-rule list -method=ci
",
    flags: &[METHOD, FORMAT_FLAG, META],
    run: Run::Flags(|console, flags| Noun::BindingRule.list(console, flags)),
    ..Command::FOR_SERVERS
};

pub const READ: Command = Command {
    name: "acl binding-rule read",
    synopsis: "Shows a binding rule",
    help: "
Shows a binding rule with its selector and what it grants.

    $ {program} acl binding-rule read -id=\"$RULE_ID\"
",
    flags: &[ID, FORMAT_FLAG, META],
    run: Run::Flags(|console, flags| Noun::BindingRule.read(console, flags)),
    ..Command::FOR_SERVERS
};

pub const UPDATE: Command = Command {
    name: "acl binding-rule update",
    synopsis: "Changes a binding rule",
    help: "
Changes a binding rule. Fields that you omit are left unchanged.

    $ {program} acl binding-rule update -id=\"$RULE_ID\" -bind-name=api
",
    flags: &[
        ID,
        NO_MERGE,
        DESCRIPTION,
        SELECTOR,
        TYPE,
        BIND_NAME,
        VARIABLES,
        FORMAT_FLAG,
        META,
    ],
    run: Run::Flags(update),
    ..Command::FOR_SERVERS
};

/// Pairs each flag with the JSON field that it sets.
const FIELDS: &[(&str, &str)] = &[
    ("method", "AuthMethod"),
    ("description", "Description"),
    ("selector", "Selector"),
    ("bind-type", "BindType"),
    ("bind-name", "BindName"),
];

fn create(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    required(flags, "method")?;
    required(flags, "bind-name")?;
    let requests = Requests::new(console, flags)?;
    let rule = apply_flags(&requests, json!({}))?;
    requests.create(Noun::BindingRule, &rule)
}

fn update(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let mut requests = Requests::new(console, flags)?;
    let old = requests.read_selected(Noun::BindingRule)?;
    let rule = apply_flags(&requests, old)?;
    requests.update(Noun::BindingRule, &rule)
}

/// Sets the fields of `rule` from the command's flags, and returns the rule.
fn apply_flags(requests: &Requests<'_>, mut rule: Value) -> Result<Value, Failure> {
    requests.fill(&mut rule, FIELDS);
    if rule["BindType"].is_null() {
        rule["BindType"] = "service".into();
    }
    let variables = super::grants::variables(requests.flags.list("bind-vars"), '=')?;
    // When a rule is updated without `-bind-vars`, it keeps its existing `BindVars` if its type is
    // `templated-policy`. For any other type, they are cleared.
    let keeps_variables = variables.is_null() && rule["BindType"] == "templated-policy";
    if !keeps_variables {
        rule["BindVars"] = variables;
    }
    Ok(rule)
}
