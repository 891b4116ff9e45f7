//! `acl auth-method`: manages auth methods, which exchange a credential from another system for a
//! token.

use serde_json::{Value, json};
use tribune_cli_base::input::load_text;
use tribune_cli_base::output::FORMAT_FLAG;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::requests::{Noun, Requests, required};
use super::show::META;
use super::{DESCRIPTION, NAME, NO_MERGE};

/// Builds a list of flags from `$flag` and the flags that `create` and `update` share.
macro_rules! with_settings {
    ($flag:expr) => {
        &[
            $flag,
            NAME,
            DESCRIPTION,
            Flag::text("display-name", "The name to show in the UI."),
            Flag::text(
                "max-token-ttl",
                "How long the tokens from this auth method last, such as 8h.",
            ),
            Flag::text(
                "token-locality",
                "Where the tokens from this auth method are valid: local (the default) for this \
                 datacenter, or global for all.",
            ),
            Flag::text(
                "token-name-format",
                "A pattern for the names of the tokens from this auth method.",
            ),
            Flag::text(
                "config",
                "The settings as JSON: a string, @FILE, or - for stdin.",
            ),
            Flag::text("kubernetes-host", "The URL of the Kubernetes API."),
            Flag::text(
                "kubernetes-ca-cert",
                "The CA certificate of the Kubernetes API: a string, or @FILE.",
            ),
            Flag::text(
                "kubernetes-service-account-jwt",
                "A service account's JWT with access to the TokenReview API.",
            ),
            FORMAT_FLAG,
            META,
        ]
    };
}

pub const COMMAND: Command = Command {
    name: "acl auth-method",
    synopsis: "Manages auth methods",
    help: "
Manages auth methods. An auth method lets applications and people exchange a
credential from another system, such as a JWT, for a token.

    $ {program} acl auth-method create -name=ci -type=jwt -config=@ci.json
    $ {program} acl auth-method list
",
    ..Command::PARENT
};

pub const CREATE: Command = Command {
    name: "acl auth-method create",
    synopsis: "Creates an auth method",
    help: "
Creates an auth method, and prints it.

    $ {program} acl auth-method create -name=ci -type=jwt -config=@ci.json
",
    flags: with_settings![Flag::text(
        "type",
        "The type of the auth method: jwt, kubernetes or oidc.",
    )],
    run: Run::Flags(create),
    ..Command::FOR_SERVERS
};

pub const DELETE: Command = Command {
    name: "acl auth-method delete",
    synopsis: "Deletes an auth method",
    help: "
Deletes an auth method, together with its binding rules and the tokens that it
has issued.

    $ {program} acl auth-method delete -name=ci
",
    flags: &[NAME],
    run: Run::Flags(|console, flags| Noun::AuthMethod.delete(console, flags)),
    ..Command::FOR_SERVERS
};

pub const LIST: Command = Command {
    name: "acl auth-method list",
    synopsis: "Lists the auth methods",
    help: "
Lists the auth methods with their names and types.

    $ {program} acl auth-method list
",
    flags: &[FORMAT_FLAG, META],
    run: Run::Flags(|console, flags| Noun::AuthMethod.list(console, flags)),
    ..Command::FOR_SERVERS
};

pub const READ: Command = Command {
    name: "acl auth-method read",
    synopsis: "Shows an auth method",
    help: "
Shows an auth method with its configuration.

    $ {program} acl auth-method read -name=ci
",
    flags: &[NAME, FORMAT_FLAG, META],
    run: Run::Flags(|console, flags| Noun::AuthMethod.read(console, flags)),
    ..Command::FOR_SERVERS
};

pub const UPDATE: Command = Command {
    name: "acl auth-method update",
    synopsis: "Changes an auth method",
    help: "
Changes an auth method. Fields that you omit are left unchanged.

    $ {program} acl auth-method update -name=ci -max-token-ttl=1h
",
    flags: with_settings![NO_MERGE],
    run: Run::Flags(update),
    ..Command::FOR_SERVERS
};

/// Pairs each flag with the JSON field that it sets.
const FIELDS: &[(&str, &str)] = &[
    ("name", "Name"),
    ("type", "Type"),
    ("description", "Description"),
    ("display-name", "DisplayName"),
    ("max-token-ttl", "MaxTokenTTL"),
    ("token-locality", "TokenLocality"),
    ("token-name-format", "TokenNameFormat"),
];

fn create(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    required(flags, "type")?;
    required(flags, "name")?;
    let mut requests = Requests::new(console, flags)?;
    let method = apply_flags(&mut requests, json!({}))?;
    requests.create(Noun::AuthMethod, &method)
}

fn update(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let mut requests = Requests::new(console, flags)?;
    let old = requests.read_selected(Noun::AuthMethod)?;
    let method = apply_flags(&mut requests, old)?;
    requests.update(Noun::AuthMethod, &method)
}

/// Returns `method`, an auth method as JSON, with the fields that the flags set.
fn apply_flags(requests: &mut Requests<'_>, mut method: Value) -> Result<Value, Failure> {
    requests.fill(&mut method, FIELDS);
    if let Some(argument) = requests.flags.given("config") {
        let json = load_text(requests.console, argument, "-config")?;
        let config: Value = serde_json::from_slice(json.as_bytes())
            .map_err(|why| Failure::text(format!("Error parsing -config: {why}")))?;
        if !config.is_object() {
            return Err(Failure::text("-config must be a JSON object"));
        }
        method["Config"] = config;
    }
    for (flag, field) in [
        ("host", "Host"),
        ("ca-cert", "CACert"),
        ("service-account-jwt", "ServiceAccountJWT"),
    ] {
        if let Some(argument) = requests.flags.given(&format!("kubernetes-{flag}")) {
            method["Config"][field] = load_text(requests.console, argument, field)?.into();
        }
    }
    Ok(method)
}
