//! `acl role`: manages roles, which are named sets of policies and identities.

use serde_json::json;
use tribune_cli_base::output::FORMAT_FLAG;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::grants::{ExistingGrants, with_grants};
use super::requests::{Noun, Requests, required};
use super::show::META;
use super::{ID, NAME, NO_MERGE, grants};

pub const COMMAND: Command = Command {
    name: "acl role",
    synopsis: "Manages roles",
    help: "
Manages roles. A role is a named set of policies and identities. When you
change a role, the change applies to every token that has the role.

    $ {program} acl role create -name=ops -policy-name=app
    $ {program} acl token create -role-name=ops
",
    ..Command::PARENT
};

pub const CREATE: Command = Command {
    name: "acl role create",
    synopsis: "Creates a role",
    help: "
Creates a role, and prints it.

    $ {program} acl role create -name=ops -policy-name=app
",
    flags: with_grants![NAME, grants::TEMPLATE, grants::TEMPLATE_FILE],
    run: Run::Flags(create),
    ..Command::FOR_SERVERS
};

pub const DELETE: Command = Command {
    name: "acl role delete",
    synopsis: "Deletes a role",
    help: "
Deletes a role. Tokens lose the permissions that it granted.

    $ {program} acl role delete -name=ops
",
    flags: &[ID, NAME],
    run: Run::Flags(|console, flags| Noun::Role.delete(console, flags)),
    ..Command::FOR_SERVERS
};

pub const LIST: Command = Command {
    name: "acl role list",
    synopsis: "Lists the roles",
    help: "
Lists the roles with their policies and identities.

    $ {program} acl role list
",
    flags: &[FORMAT_FLAG, META],
    run: Run::Flags(|console, flags| Noun::Role.list(console, flags)),
    ..Command::FOR_SERVERS
};

pub const READ: Command = Command {
    name: "acl role read",
    synopsis: "Shows a role",
    help: "
Shows a role with its policies and identities. Select the role with -name or
-id.

    $ {program} acl role read -name=ops
",
    flags: &[ID, NAME, FORMAT_FLAG, META],
    run: Run::Flags(|console, flags| Noun::Role.read(console, flags)),
    ..Command::FOR_SERVERS
};

pub const UPDATE: Command = Command {
    name: "acl role update",
    synopsis: "Changes a role",
    help: "
Changes a role. Fields that you omit are left unchanged. The policies and
identities that you name are added to those that the role already has.

    $ {program} acl role update -id=\"$ROLE_ID\" -service-identity=web
",
    flags: with_grants![
        ID,
        NAME,
        NO_MERGE,
        grants::APPEND_TEMPLATE,
        grants::APPEND_TEMPLATE_FILE,
        grants::REPLACE_TEMPLATE,
        grants::REPLACE_TEMPLATE_FILE
    ],
    run: Run::Flags(update),
    ..Command::FOR_SERVERS
};

/// Each flag with the JSON field of a role that it sets.
const FIELDS: &[(&str, &str)] = &[("name", "Name"), ("description", "Description")];

fn create(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    required(flags, "name")?;
    let mut requests = Requests::new(console, flags)?;
    let mut role = json!({});
    let has_grants = grants::fill(&mut requests, &mut role, ExistingGrants::Keep)?;
    if !has_grants {
        return Err(Failure::text(
            "Cannot create a role without specifying -policy-name, -policy-id, -service-identity, \
             -node-identity, -templated-policy-file or -templated-policy at least once",
        ));
    }
    requests.fill(&mut role, FIELDS);
    requests.create(Noun::Role, &role)
}

fn update(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    if flags.given("id").is_none() {
        return Err(Failure::text(
            "Cannot update a role without specifying the -id parameter",
        ));
    }
    let mut requests = Requests::new(console, flags)?;
    let mut role = requests.read_selected(Noun::Role)?;
    // Add the policies and identities that the flags name, and then set the role's plain fields.
    grants::fill(&mut requests, &mut role, ExistingGrants::Keep)?;
    requests.fill(&mut role, FIELDS);
    requests.update(Noun::Role, &role)
}
