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
    "The accessor of the token, a prefix of it, or \"anonymous\".",
);
const OLD_ID: Flag = Flag::text("id", "The old name of -accessor-id.");
const ROLE_ID: Flag = Flag::list("role-id", "A role, by its id.");
const ROLE_NAME: Flag = Flag::list("role-name", "A role, by its name.");

pub const COMMAND: Command = Command {
    name: "acl token",
    synopsis: "Manages tokens",
    help: "
A token has a secret, which requests carry, and an accessor, which names
it in public.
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
            "How long it lasts, such as 8h. Forever by default."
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
    flags: &[ACCESSOR, OLD_ID],
    run: Run::Flags(|console, flags| Noun::Token.delete(console, flags)),
    ..Command::FOR_SERVERS
};

pub const LIST: Command = Command {
    name: "acl token list",
    synopsis: "Lists the tokens",
    flags: &[FORMAT_FLAG, META],
    run: Run::Flags(|console, flags| Noun::Token.list(console, flags)),
    ..Command::FOR_SERVERS
};

pub const READ: Command = Command {
    name: "acl token read",
    synopsis: "Shows a token",
    flags: &[
        ACCESSOR,
        OLD_ID,
        Flag::bool("self", "Show the token of this request."),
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
Changes a token. Fields that you omit are left unchanged. -policy-name and
similar flags replace the whole list.
",
    flags: with_grants![
        ACCESSOR,
        OLD_ID,
        NAME,
        ROLE_ID,
        ROLE_NAME,
        Flag::list("append-policy-id", "Like -policy-id, but appends."),
        Flag::list("append-policy-name", "Like -policy-name, but appends."),
        Flag::list("append-role-id", "Like -role-id, but appends."),
        Flag::list("append-role-name", "Like -role-name, but appends."),
        Flag::list(
            "append-service-identity",
            "Like -service-identity, but appends."
        ),
        Flag::list("append-node-identity", "Like -node-identity, but appends."),
        Flag::bool("merge-policies", "Keep its existing policies."),
        Flag::bool("merge-roles", "Keep its existing roles."),
        Flag::bool(
            "merge-service-identities",
            "Keep its existing service identities."
        ),
        Flag::bool(
            "merge-node-identities",
            "Keep its existing node identities."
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
