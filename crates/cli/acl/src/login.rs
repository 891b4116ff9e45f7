//! `login` and `logout`: trade a credential for a token, and give the token back.
//!
//! Source: recordings cli/general, cli/acl.

use std::io;
use std::io::Write as _;
use std::path::Path;

use serde_json::{Value, json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::io_text;

use super::requests::{Requests, required, text};

pub const LOGIN: Command = Command {
    name: "login",
    synopsis: "Exchanges a credential for a token",
    help: "
Logs in with an auth method, and writes the new token to a file that only
you can read. A program presents a JWT; a person logs in with a browser.

    $ {program} login -method=ci -bearer-token-file=jwt -token-sink-file=token
    $ {program} login -method=sso -type=oidc -token-sink-file=token
",
    flags: &[
        Flag::text("method", "The name of the auth method."),
        Flag::text("type", "Its type: jwt, kubernetes or oidc."),
        Flag::text("bearer-token-file", "The file with the JWT."),
        Flag::text("token-sink-file", "The file for the new token."),
        Flag::map(
            "meta",
            "KEY=VALUE for the description of the token. May be repeated.",
        ),
        Flag::text(
            "oidc-callback-listen-addr",
            "Where the browser returns: localhost:8550.",
        ),
    ],
    run: Run::Flags(login),
    ..Command::FOR_SERVERS
};

pub const LOGOUT: Command = Command {
    name: "logout",
    synopsis: "Deletes a token created by a login",
    help: "
Deletes the token of this request, if it was created by a login.

    $ {program} logout -token-file=token
",
    run: Run::Flags(logout),
    ..Command::FOR_SERVERS
};

fn login(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let required = |name| {
        required(flags, name).map_err(|failure| Failure {
            shows_usage: false,
            ..failure
        })
    };
    let method = required("method")?;
    let sink = Path::new(required("token-sink-file")?);
    let unwritable = |why: io::Error| {
        Failure::text(format!(
            "Error writing {}: {}",
            sink.display(),
            io_text(&why)
        ))
    };
    if sink.is_dir() {
        return Err(unwritable(io::Error::other("is a directory")));
    }
    let mut file =
        tempfile::NamedTempFile::new_in(sink.parent().unwrap_or(sink)).map_err(unwritable)?;
    let mut login = json!({ "AuthMethod": method, "Meta": Value::from_iter(flags.map("meta")) });
    let mut requests = Requests::new(console, flags)?;
    let token = if flags.given("type") == Some("oidc") {
        super::browser::login(&mut requests, login)?
    } else {
        let bearer = tribune_client::token_file(required("bearer-token-file")?);
        let bearer = bearer.map_err(|why| {
            Failure::text(
                why.to_string()
                    .trim_start_matches("Error loading token file: "),
            )
        })?;
        login["BearerToken"] = bearer.secret().into();
        requests.send("POST", "login", &login, "Error logging in")?
    };
    file.write_all(text(&token, "SecretID").as_bytes())
        .map_err(unwritable)?;
    file.persist(sink)
        .map(drop)
        .map_err(|why| unwritable(why.error))
}

fn logout(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    Requests::new(console, flags)?
        .send("POST", "logout", &Value::Null, "Error destroying token")
        .map(drop)
}
