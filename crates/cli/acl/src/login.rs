//! `login` exchanges a credential for a token, and `logout` deletes that token.
//!
//! Source: recordings cli/general, cli/acl.

use std::io;
use std::io::Write as _;
use std::path::Path;

use serde_json::{Value, json};
use tribune_api::messages::TOKEN_FILE_FAILED;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::io_text;

use super::requests::{Requests, required, text};

pub const LOGIN: Command = Command {
    name: "login",
    synopsis: "Exchanges a credential for a token",
    help: "
Logs in with an auth method, and writes the new token to a file that only you
can read. An application logs in with a JWT, and a person with a browser.

    $ {program} login -method=ci -bearer-token-file=jwt -token-sink-file=token
    $ {program} login -method=sso -type=oidc -token-sink-file=token
",
    flags: &[
        Flag::text("method", "The name of the auth method."),
        Flag::text(
            "type",
            "The type of the auth method: jwt, kubernetes or oidc.",
        ),
        Flag::text(
            "bearer-token-file",
            "The file that contains the JWT to log in with.",
        ),
        Flag::text("token-sink-file", "The file to write the new token to."),
        Flag::map(
            "meta",
            "Metadata to add to the description of the new token; may be repeated.",
        ),
        Flag::text(
            "oidc-callback-listen-addr",
            "The address that the browser is redirected to; localhost:8550 by default.",
        ),
    ],
    run: Run::Flags(login),
    ..Command::FOR_SERVERS
};

pub const LOGOUT: Command = Command {
    name: "logout",
    synopsis: "Deletes a token created by a login",
    help: "
Deletes the token that you pass to the command. This works only for a token
that was created by `{program} login`.

    $ {program} logout -token-file=token
",
    run: Run::Flags(logout),
    ..Command::FOR_SERVERS
};

fn login(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let method = required_without_usage(flags, "method")?;
    let token_path = Path::new(required_without_usage(flags, "token-sink-file")?);
    let write_failure = |why: io::Error| {
        Failure::text(format!(
            "Error writing {}: {}",
            token_path.display(),
            io_text(&why)
        ))
    };
    if token_path.is_dir() {
        return Err(write_failure(io::Error::other("is a directory")));
    }
    // Create the file before logging in, so that no token is created that cannot be saved.
    let mut temporary_file =
        tempfile::NamedTempFile::new_in(token_path.parent().unwrap_or(token_path))
            .map_err(write_failure)?;
    let meta: Value = flags.map("meta").collect();
    let mut body = json!({ "AuthMethod": method, "Meta": meta });
    let mut requests = Requests::new(console, flags)?;
    let token = if flags.given("type") == Some("oidc") {
        super::browser::login(&mut requests, body)?
    } else {
        let path = required_without_usage(flags, "bearer-token-file")?;
        let bearer = tribune_client::token_file(path).map_err(bearer_file_failure)?;
        body["BearerToken"] = bearer.secret().into();
        requests.send("POST", "login", &body, "Error logging in")?
    };
    let secret = text(&token, "SecretID");
    if secret.is_empty() {
        return Err(Failure::text(
            "Error logging in: the agent's response contains no token",
        ));
    }
    temporary_file
        .write_all(secret.as_bytes())
        .map_err(write_failure)?;
    temporary_file
        .persist(token_path)
        .map(drop)
        .map_err(|why| write_failure(why.error))
}

/// Returns the value of a required flag. Like Consul, `login` reports a missing flag without its
/// usage text.
fn required_without_usage<'a>(flags: &'a Parsed, name: &str) -> Result<&'a str, Failure> {
    required(flags, name).map_err(|failure| Failure {
        shows_usage: false,
        ..failure
    })
}

/// Converts an error from reading the bearer token file. The client's message starts with "Error
/// loading token file: ", which is removed because it suggests an ACL token, whereas this file
/// holds a JWT.
fn bearer_file_failure(error: tribune_client::Error) -> Failure {
    let message = error.to_string();
    Failure::text(message.trim_start_matches(TOKEN_FILE_FAILED))
}

fn logout(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    Requests::new(console, flags)?
        .send("POST", "logout", &Value::Null, "Error destroying token")
        .map(drop)
}
