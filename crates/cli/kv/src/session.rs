//! `session`: manages sessions, which hold locks. Consul's CLI has no such command.

use tribune_cli_base::output::{FORMAT_FLAG, block, show, table, wants_json};
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};
use tribune_client::api::duration::GoDuration;
use tribune_client::api::session::{
    LockDelay, ServiceCheck, Session, SessionCreate, SessionCreated,
};

pub const COMMAND: Command = Command {
    name: "session",
    synopsis: "Creates, lists, renews and destroys sessions",
    help: "
Creates, lists, renews and destroys sessions. A session holds locks on keys.
When the session ends, those keys are released or deleted.

    $ {program} session create -name=deploy -ttl=30s
    $ {program} kv put -acquire -session=\"$SESSION_ID\" deploy/lock me
    $ {program} session destroy \"$SESSION_ID\"
",
    ..Command::PARENT
};

/// Returns the command's only argument, which is the id of a session.
fn only_id(flags: &Parsed) -> Result<&str, Failure> {
    match flags.words.as_slice() {
        [id] if !id.is_empty() => Ok(id),
        [] | [_] => Err(Failure::text("Error! Missing ID argument")),
        more => {
            let count = more.len();
            Err(Failure::text(format!(
                "Error! Too many arguments (expected 1, got {count})"
            )))
        }
    }
}

/// Returns the session, or an error if no session with this id was found.
fn existing(session: Option<Session>, id: &str) -> Result<Session, Failure> {
    session.ok_or_else(|| Failure::text(format!("Error! No session exists with ID: {id}")))
}

/// Formats one session, with a line for each field.
fn details(session: &Session) -> String {
    let service_checks = session
        .service_checks
        .iter()
        .flatten()
        .map(|check| check.id.as_str());
    block(&[
        ("ID", session.id.clone()),
        ("Name", session.name.clone()),
        ("Node", session.node.clone()),
        ("TTL", session.ttl.clone()),
        ("Behavior", session.behavior.clone()),
        ("Lock Delay", session.lock_delay.to_string()),
        (
            "Node Checks",
            session.node_checks.clone().unwrap_or_default().join(", "),
        ),
        (
            "Service Checks",
            service_checks.collect::<Vec<_>>().join(", "),
        ),
        ("Create Index", session.create_index.to_string()),
        ("Modify Index", session.modify_index.to_string()),
    ])
}

/// `session create`: prints the id alone, so that scripts can take it.
pub const CREATE: Command = Command {
    name: "session create",
    synopsis: "Creates a session and prints its id",
    help: "
Creates a session on the agent's node and prints its id.

    $ {program} session create -name=deploy -ttl=30s -behavior=delete
",
    flags: &[
        Flag::text(
            "behavior",
            "What happens to the session's locked keys when it ends: release (the default) or \
             delete.",
        ),
        FORMAT_FLAG,
        Flag::text(
            "lock-delay",
            "How long after the session ends its keys cannot be locked again; 15s by default, at \
             most 1m.",
        ),
        Flag::text("name", "A human-readable name."),
        Flag::text(
            "node",
            "The node that the session belongs to; the agent's node by default.",
        ),
        Flag::bool(
            "no-checks",
            "Keep the session alive even if its node fails.",
        ),
        Flag::list(
            "node-check",
            "End the session if this check of the node becomes critical; may be repeated.",
        ),
        Flag::list(
            "service-check",
            "End the session if this check of a service becomes critical; may be repeated.",
        ),
        Flag::text(
            "ttl",
            "End the session unless it is renewed within this time, from 10s to 24h. By default, \
             the session has no TTL.",
        ),
    ],
    run: Run::Flags(create),
    ..Command::FOR_SERVERS
};

/// The longest lock-delay that a session may have, in nanoseconds.
///
/// Source: Consul 2.1 documentation, "Create session".
const LOCK_DELAY_MAX_NS: i64 = 60_000_000_000;

fn create(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let request = request(flags)?;
    let client = console.client(flags)?;
    let id = console.wait(
        client.session().create(&request),
        "Error! Failed creating session",
    )?;
    show(console, as_json, &SessionCreated { id }, |created| {
        format!("{}\n", created.id)
    });
    Ok(())
}

/// Builds the request of `session create` from its flags.
fn request(flags: &Parsed) -> Result<SessionCreate, Failure> {
    let text_flag = |name: &str| flags.text_or(name, "").to_string();
    let lock_delay = parse_lock_delay(flags)?;
    let node_checks = flags.list("node-check");
    let service_checks = flags.list("service-check");
    let names_checks = !node_checks.is_empty() || !service_checks.is_empty();
    if flags.bool("no-checks") && names_checks {
        let text = "Error! Only one of -no-checks and -node-check or -service-check may be given";
        return Err(Failure::text(text));
    }
    let overrides_node_checks = !node_checks.is_empty() || flags.bool("no-checks");
    let to_service_check = |id: &String| ServiceCheck {
        id: id.clone(),
        ..ServiceCheck::default()
    };
    Ok(SessionCreate {
        node: text_flag("node"),
        name: text_flag("name"),
        lock_delay,
        // Without this field, the session depends on the node's health. With an empty list, it
        // depends on no check.
        node_checks: overrides_node_checks.then(|| node_checks.to_vec()),
        service_checks: (!service_checks.is_empty())
            .then(|| service_checks.iter().map(to_service_check).collect()),
        behavior: text_flag("behavior"),
        ttl: text_flag("ttl"),
        ..SessionCreate::default()
    })
}

fn parse_lock_delay(flags: &Parsed) -> Result<Option<LockDelay>, Failure> {
    let Some(text) = flags.text("lock-delay") else {
        return Ok(None);
    };
    let delay = text
        .parse::<GoDuration>()
        .map_err(|error| Failure::text(format!("Error! Bad -lock-delay: {error}")))?;
    if delay.0 > LOCK_DELAY_MAX_NS {
        return Err(Failure::text(
            "Error! Bad -lock-delay: it must be at most one minute",
        ));
    }
    Ok(Some(LockDelay(delay)))
}

/// `session destroy`: ends a session, and with it its locks.
pub const DESTROY: Command = Command {
    name: "session destroy",
    synopsis: "Destroys a session",
    arguments: "[options] ID",
    help: "
Destroys a session. Its locked keys are released or deleted, depending on the
session's behavior. The command exits with 1 if the session does not exist.

    $ {program} session destroy \"$SESSION_ID\"
",
    run: Run::Flags(destroy),
    ..Command::FOR_SERVERS
};

fn destroy(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let id = only_id(flags)?;
    let client = console.client(flags)?;
    // The servers report success for any id, so check first that the id is not a typo.
    let found = console.wait(client.session().info(id), "Error! Failed reading session")?;
    existing(found, id)?;
    console.wait(
        client.session().destroy(id),
        "Error! Failed destroying session",
    )?;
    console.line(&format!("Success! Destroyed session: {id}"));
    Ok(())
}

/// `session info`: one session in detail.
pub const INFO: Command = Command {
    name: "session info",
    synopsis: "Shows a session",
    arguments: "[options] ID",
    help: "
Shows a session. The command exits with 1 if the session does not exist.

    $ {program} session info \"$SESSION_ID\"
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(info),
    ..Command::FOR_SERVERS
};

fn info(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let id = only_id(flags)?;
    let client = console.client(flags)?;
    let found = console.wait(client.session().info(id), "Error! Failed reading session")?;
    show(console, as_json, &existing(found, id)?, details);
    Ok(())
}

/// `session list`: all sessions, or one node's sessions.
pub const LIST: Command = Command {
    name: "session list",
    synopsis: "Lists the sessions",
    help: "
Lists the sessions of the datacenter, or of one node.

    $ {program} session list
",
    flags: &[
        FORMAT_FLAG,
        Flag::text("node", "List only the sessions of this node."),
    ],
    run: Run::Flags(list),
    ..Command::FOR_SERVERS
};

fn list(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let client = console.client(flags)?;
    let read = match flags.text_or("node", "") {
        "" => client.session().list(),
        node => client.session().node(node),
    };
    let sessions = console.wait(read, "Error! Failed listing sessions")?;
    show(console, as_json, sessions.as_slice(), listing);
    Ok(())
}

/// Formats sessions as a table, or as nothing if there are none.
fn listing(sessions: &[Session]) -> String {
    if sessions.is_empty() {
        return String::new();
    }
    let or_dash = |text: &str| {
        if text.is_empty() {
            "-".to_string()
        } else {
            text.to_string()
        }
    };
    let head = ["ID", "Name", "Node", "TTL", "Behavior", "Lock Delay"];
    let mut rows = vec![head.map(str::to_string).to_vec()];
    rows.extend(sessions.iter().map(|session| {
        vec![
            session.id.clone(),
            or_dash(&session.name),
            session.node.clone(),
            or_dash(&session.ttl),
            session.behavior.clone(),
            session.lock_delay.to_string(),
        ]
    }));
    table(&rows)
}

/// `session renew`: starts a session's TTL again.
pub const RENEW: Command = Command {
    name: "session renew",
    synopsis: "Renews a session's TTL",
    arguments: "[options] ID",
    help: "
Renews a session, which restarts its TTL. The command exits with 1 if the
session does not exist.

    $ {program} session renew \"$SESSION_ID\"
",
    flags: &[FORMAT_FLAG],
    run: Run::Flags(renew),
    ..Command::FOR_SERVERS
};

fn renew(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    let id = only_id(flags)?;
    let client = console.client(flags)?;
    let found = console.wait(client.session().renew(id), "Error! Failed renewing session")?;
    let text = |_: &_| format!("Success! Renewed session: {id}\n");
    show(console, as_json, &existing(found, id)?, text);
    Ok(())
}

#[cfg(test)]
mod tests {
    use tribune_cli_base::flags::parse;

    use super::*;

    fn created(words: &[&str]) -> Result<SessionCreate, Failure> {
        let words: Vec<String> = words.iter().map(ToString::to_string).collect();
        request(&parse(&CREATE.all_flags(), &words).unwrap())
    }

    #[test]
    fn no_checks_differs_from_absent_checks() {
        assert_eq!(created(&[]).unwrap().node_checks, None);
        assert_eq!(created(&["-no-checks"]).unwrap().node_checks, Some(vec![]));
        let named = created(&["-node-check=a", "-node-check=b"]).unwrap();
        assert_eq!(named.node_checks, Some(vec!["a".into(), "b".into()]));
        assert!(created(&["-no-checks", "-node-check=a"]).is_err());
    }

    #[test]
    fn a_bad_lock_delay_is_refused_here() {
        let refused = created(&["-lock-delay=abc"]).unwrap_err();
        let text = "Error! Bad -lock-delay: time: invalid duration \"abc\"";
        assert_eq!(refused.text.as_deref(), Some(text));
        assert!(created(&["-lock-delay=61s"]).is_err());
        assert_eq!(
            created(&["-lock-delay=0s"]).unwrap().lock_delay,
            Some(LockDelay::default())
        );
    }
}
