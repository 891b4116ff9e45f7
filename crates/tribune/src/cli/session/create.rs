//! `session create`: prints the id alone, so that scripts can take it.

use tribune_client::api::duration::GoDuration;
use tribune_client::api::session::{LockDelay, ServiceCheck, SessionCreate, SessionCreated};

use crate::cli::base::output::{FORMAT_FLAG, show, wants_json};
use crate::cli::base::{Command, Console, Failure, Flag, Parsed, Run};

pub(crate) const COMMAND: Command = Command {
    name: "session create",
    synopsis: "Creates a session and prints its id",
    help: "
Creates a session on the agent's node and prints its id.

    $ {program} session create -name=deploy -ttl=30s -behavior=delete
",
    flags: &[
        Flag::text(
            "behavior",
            "What becomes of the keys it holds when it ends: release (the default) or delete.",
        ),
        FORMAT_FLAG,
        Flag::text(
            "lock-delay",
            "How long a key it lost stays unavailable, such as 15s (the default); at most 1m.",
        ),
        Flag::text("name", "A human-readable name."),
        Flag::text("node", "The node, if not the agent's own."),
        Flag::bool("no-checks", "Do not depend on the health of the node."),
        Flag::list("node-check", "Depend on this check of the node; may be repeated."),
        Flag::list("service-check", "Depend on this check of a service; may be repeated."),
        Flag::text("ttl", "Expire it unless it is renewed within this time, from 10s to 24h."),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let as_json = wants_json(flags)?;
    if let Some(word) = flags.words.first() {
        return Err(Failure::text(format!("Error! Unexpected argument: {word}")));
    }
    let request = request(flags)?;
    let client = console.client(flags)?;
    let id = console.wait(client.session().create(&request), "Error! Failed creating session")?;
    show(console, as_json, &SessionCreated { id }, |created| format!("{}\n", created.id));
    Ok(())
}

fn request(flags: &Parsed) -> Result<SessionCreate, Failure> {
    let option = |name: &str| flags.text_or(name, "").to_string();
    let lock_delay = flags.text("lock-delay").map(str::parse::<GoDuration>).transpose();
    let lock_delay =
        lock_delay.map_err(|error| Failure::text(format!("Error! Bad -lock-delay: {error}")))?;
    if lock_delay.is_some_and(|delay| delay.0 > LOCK_DELAY_MAX_NS) {
        return Err(Failure::text("Error! Bad -lock-delay: it must be at most one minute"));
    }
    let node_checks = flags.list("node-check");
    let service_checks = flags.list("service-check");
    if flags.bool("no-checks") && !(node_checks.is_empty() && service_checks.is_empty()) {
        let text = "Error! Only one of -no-checks and -node-check or -service-check may be given";
        return Err(Failure::text(text));
    }
    let names_none = node_checks.is_empty() && !flags.bool("no-checks");
    let check = |id: &String| ServiceCheck { id: id.clone(), ..ServiceCheck::default() };
    Ok(SessionCreate {
        node: option("node"),
        name: option("name"),
        lock_delay: lock_delay.map(LockDelay),
        // Absent means the node's health, empty means nothing.
        node_checks: (!names_none).then(|| node_checks.to_vec()),
        service_checks: (!service_checks.is_empty())
            .then(|| service_checks.iter().map(check).collect()),
        behavior: option("behavior"),
        ttl: option("ttl"),
        ..SessionCreate::default()
    })
}

/// Source: Consul 2.1 documentation, "Create session".
const LOCK_DELAY_MAX_NS: i64 = 60_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::base::flags::parse;

    fn created(words: &[&str]) -> Result<SessionCreate, Failure> {
        let words: Vec<String> = words.iter().map(ToString::to_string).collect();
        request(&parse(&COMMAND.all_flags(), &words).unwrap())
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
        assert_eq!(created(&["-lock-delay=0s"]).unwrap().lock_delay, Some(LockDelay::default()));
    }
}
