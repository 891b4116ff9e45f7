//! `acl token`: manages tokens, the credentials that requests carry.
//!
//! A token's *grants* are its policies, roles and identities. `with_grants!` adds the flags that
//! tokens and roles share to a command's own.

use serde_json::json;
use tribune_cli_base::output::FORMAT_FLAG;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::grants::{self, ExistingGrants, with_grants};
use super::requests::{Noun, Requests};
use super::show::{self, META};
use super::{DESCRIPTION, NAME};

const ACCESSOR: Flag = Flag::text(
    "accessor-id",
    "The accessor ID of the token, a unique prefix of that ID, or \"anonymous\".",
);
const OLD_ID: Flag = Flag::text("id", "The old name of -accessor-id.");
const ROLE_ID: Flag = Flag::list("role-id", "Grant the role with this ID; may be repeated.");
const ROLE_NAME: Flag = Flag::list(
    "role-name",
    "Grant the role with this name; may be repeated.",
);

pub const COMMAND: Command = Command {
    name: "acl token",
    synopsis: "Manages tokens",
    help: "
Manages tokens. A token has a secret ID, which you send with requests, and an
accessor ID, which identifies the token and is safe to share.

    $ {program} acl token create -description=web -service-identity=web
    $ {program} acl token read -self
",
    ..Command::PARENT
};

pub const CREATE: Command = Command {
    name: "acl token create",
    synopsis: "Creates a token",
    help: "
Creates a token, and prints it.

    $ {program} acl token create -description=web -service-identity=web
",
    flags: with_grants![
        Flag::text("accessor", "The accessor ID, a UUID. Random by default."),
        Flag::text("secret", "The secret ID, a UUID. Random by default."),
        Flag::text(
            "expires-ttl",
            "How long the token lasts, such as 8h. By default, it never expires.",
        ),
        Flag::bool("local", "Make the token valid only in this datacenter."),
        NAME,
        ROLE_ID,
        ROLE_NAME,
        grants::TEMPLATE,
        grants::TEMPLATE_FILE
    ],
    run: Run::Flags(create),
    ..Command::FOR_SERVERS
};

pub const DELETE: Command = Command {
    name: "acl token delete",
    synopsis: "Deletes a token",
    help: "
Deletes a token. Requests that carry it are refused from then on.

    $ {program} acl token delete -accessor-id=\"$ACCESSOR_ID\"
",
    flags: &[ACCESSOR, OLD_ID],
    run: Run::Flags(|console, flags| Noun::Token.delete(console, flags)),
    ..Command::FOR_SERVERS
};

pub const LIST: Command = Command {
    name: "acl token list",
    synopsis: "Lists the tokens",
    help: "
Lists the tokens with their accessor IDs, policies and roles.

    $ {program} acl token list
",
    flags: &[FORMAT_FLAG, META],
    run: Run::Flags(|console, flags| Noun::Token.list(console, flags)),
    ..Command::FOR_SERVERS
};

pub const READ: Command = Command {
    name: "acl token read",
    synopsis: "Shows a token",
    help: "
Shows a token with its policies, roles and identities.

    $ {program} acl token read -self
    $ {program} acl token read -accessor-id=\"$ACCESSOR_ID\" -expanded
",
    flags: &[
        ACCESSOR,
        OLD_ID,
        Flag::bool("self", "Show the token that you pass to this command."),
        Flag::bool(
            "expanded",
            "Also show the rules of its policies, roles and identities.",
        ),
        FORMAT_FLAG,
        META,
    ],
    run: Run::Flags(read),
    ..Command::FOR_SERVERS
};

pub const UPDATE: Command = Command {
    name: "acl token update",
    synopsis: "Changes a token",
    help: "
Changes a token. Fields that you omit are left unchanged. Flags such as
-policy-name replace the token's whole list. To add to a list, use a flag such
as -append-policy-name.

    $ {program} acl token update -accessor-id=\"$ACCESSOR_ID\" \\
        -append-policy-name=app
",
    flags: with_grants![
        ACCESSOR,
        OLD_ID,
        NAME,
        ROLE_ID,
        ROLE_NAME,
        Flag::list(
            "append-policy-id",
            "Add the policy with this ID; may be repeated.",
        ),
        Flag::list(
            "append-policy-name",
            "Add the policy with this name; may be repeated.",
        ),
        Flag::list(
            "append-role-id",
            "Add the role with this ID; may be repeated.",
        ),
        Flag::list(
            "append-role-name",
            "Add the role with this name; may be repeated.",
        ),
        Flag::list(
            "append-service-identity",
            "Add a service identity, as NAME or NAME:DC1,DC2; may be repeated.",
        ),
        Flag::list(
            "append-node-identity",
            "Add a node identity, as NAME:DATACENTER; may be repeated.",
        ),
        Flag::bool("merge-policies", "Keep the token's existing policies.",),
        Flag::bool("merge-roles", "Keep the token's existing roles.",),
        Flag::bool(
            "merge-service-identities",
            "Keep the token's existing service identities.",
        ),
        Flag::bool(
            "merge-node-identities",
            "Keep the token's existing node identities.",
        ),
        grants::APPEND_TEMPLATE,
        grants::APPEND_TEMPLATE_FILE,
        grants::REPLACE_TEMPLATE,
        grants::REPLACE_TEMPLATE_FILE
    ],
    run: Run::Flags(update),
    ..Command::FOR_SERVERS
};

pub const CLONE: Command = Command {
    name: "acl token clone",
    synopsis: "Copies a token",
    help: "
Creates a token with the permissions of another one, and a new secret.

    $ {program} acl token clone -accessor-id=\"$ACCESSOR_ID\"
",
    flags: &[ACCESSOR, OLD_ID, DESCRIPTION, FORMAT_FLAG],
    run: Run::Flags(clone),
    ..Command::FOR_SERVERS
};

/// Pairs each flag with the JSON field that it sets.
const FIELDS: &[(&str, &str)] = &[
    ("accessor", "AccessorID"),
    ("secret", "SecretID"),
    ("name", "Name"),
    ("description", "Description"),
    ("expires-ttl", "ExpirationTTL"),
];

fn create(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let mut requests = Requests::new(console, flags)?;
    let mut token = json!({ "Local": flags.bool("local") });
    let has_grants = grants::fill(&mut requests, &mut token, ExistingGrants::Replace)?;
    if !has_grants {
        return Err(Failure::text(
            "Cannot create a token without specifying -policy-name, -policy-id, -role-name, \
             -role-id, -service-identity, -node-identity, -templated-policy, or \
             -templated-policy-file at least once",
        ));
    }
    requests.fill(&mut token, FIELDS);
    requests.create(Noun::Token, &token)
}

fn read(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if !flags.bool("self") {
        return Noun::Token.read(console, flags);
    }
    if flags.bool("expanded") {
        return Err(Failure::text(
            "Cannot use both -expanded and -self: use -accessor-id",
        ));
    }
    let token = Requests::new(console, flags)?.get("token/self", &[], "Error reading token")?;
    show::one(console, flags, Noun::Token, &token)
}

fn update(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    require_accessor(flags)?;
    let mut requests = Requests::new(console, flags)?;
    let mut token = requests.read_selected(Noun::Token)?;
    grants::fill(&mut requests, &mut token, ExistingGrants::Replace)?;
    requests.fill(&mut token, FIELDS);
    requests.update(Noun::Token, &token)
}

fn clone(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    require_accessor(flags)?;
    let mut requests = Requests::new(console, flags)?;
    let path = format!("token/{}/clone", requests.selected_id(Noun::Token)?);
    let token = requests.send(
        "PUT",
        &path,
        &json!({ "Description": flags.text("description") }),
        "Error cloning token",
    )?;
    show::one(console, flags, Noun::Token, &token)
}

fn require_accessor(flags: &Parsed) -> Result<(), Failure> {
    if flags.given("accessor-id").is_none() && flags.given("id").is_none() {
        return Err(Failure::text(
            "Cannot update a token without specifying the -accessor-id parameter",
        ));
    }
    Ok(())
}
