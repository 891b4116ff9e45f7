//! `acl apply`: creates or updates what a file describes. It can run any number of times, so an
//! installer needs no script to find out what already exists.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Map, Value};
use tribune_api::messages::ACL_DISABLED;
use tribune_cli_base::input::load_text;
use tribune_cli_base::{Command, Console, Failure, Flag, Parsed, Run};

use super::requests::{Noun, Requests, items, required, text};

pub const COMMAND: Command = Command {
    name: "acl apply",
    synopsis: "Creates or updates access control from a file",
    help: "
Creates or updates policies, roles, tokens and auth methods from one JSON
object. The object has the lists Policies, Roles, Tokens and AuthMethods,
whose entries look like those of the HTTP API. Tokens are matched by
AccessorID, and everything else by Name. Entries that you leave out are not
deleted.

    $ {program} acl apply -config=@acl.json

An auth method may have a list named BindingRules, which replaces all its
rules. To read SecretID, Config.CACert or Config.ServiceAccountJWT from a
file, give @FILE as the value.
",
    flags: &[
        Flag::text(
            "config",
            "The JSON object to apply: a string, @FILE, or - for standard input.",
        ),
        Flag::text(
            "wait",
            "How long to wait for the cluster to have a leader and access control, such as 5m. By \
             default, the command does not wait.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// One section of the file that `acl apply` reads, such as its policies or its tokens, as a list of
/// JSON objects.
type Entries = Vec<Map<String, Value>>;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
struct AclFile {
    policies: Entries,
    roles: Entries,
    tokens: Entries,
    auth_methods: Entries,
}

fn run(console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
    let json = load_text(console, required(flags, "config")?, "-config")?;
    if !json.trim_start().starts_with('{') {
        return Err(Failure::text(
            "-config is not a JSON object. For a file, use -config=@FILE",
        ));
    }
    let file: AclFile = serde_json::from_slice(json.as_bytes()).map_err(parse_failure)?;
    let lists = [
        (Noun::Policy, file.policies),
        (Noun::Role, file.roles),
        (Noun::Token, file.tokens),
        (Noun::AuthMethod, file.auth_methods),
    ];
    for (noun, entries) in &lists {
        check_names(*noun, entries)?;
    }
    let mut requests = Requests::new(console, flags)?;
    let mut wait = Wait::new(flags.duration("wait")?.unwrap_or_default());
    loop {
        wait_for_cluster(&mut requests, &mut wait);
        let Err(failure) = apply(&mut requests, &lists) else {
            return Ok(());
        };
        // During the rolling restart that enables ACLs, the leader may still answer that they are
        // disabled. Retry after that error until the time given by `-wait` is over.
        if !is_acl_disabled(&failure) || wait.is_over() {
            return Err(failure);
        }
        wait.pause(requests.console, failure);
    }
}

/// Returns true if the agent has refused a request because ACLs are disabled. The response says so
/// only in its text.
fn is_acl_disabled(failure: &Failure) -> bool {
    failure
        .text
        .as_ref()
        .is_some_and(|text| text.contains(ACL_DISABLED))
}

fn apply(requests: &mut Requests<'_>, lists: &[(Noun, Entries)]) -> Result<(), Failure> {
    for (noun, entries) in lists {
        for entry in entries {
            apply_entry(requests, *noun, entry.clone())?;
        }
    }
    Ok(())
}

/// Stores one policy, role, token or auth method, and then the binding rules of an auth method.
fn apply_entry(
    requests: &mut Requests<'_>,
    noun: Noun,
    mut entry: Map<String, Value>,
) -> Result<(), Failure> {
    let mut binding_rules = None;
    if noun == Noun::AuthMethod
        && let Some(json) = entry.remove("BindingRules")
    {
        binding_rules = Some(Entries::deserialize(json).map_err(parse_failure)?);
    }
    let name = store(requests, noun, entry.into())?;
    if let Some(rules) = binding_rules {
        replace_rules(requests, &name, rules)?;
    }
    requests
        .console
        .line(&format!("Applied {} {name:?}", noun.name()));
    Ok(())
}

/// Returns the field by which an entry of the file is matched with a stored object.
fn name_field(noun: Noun) -> &'static str {
    if noun == Noun::Token {
        "AccessorID"
    } else {
        "Name"
    }
}

/// Fails if an entry has no name, or if two names differ at most in case.
fn check_names(noun: Noun, entries: &Entries) -> Result<(), Failure> {
    let what = noun.name();
    let key = name_field(noun);
    let mut seen = BTreeSet::new();
    for entry in entries {
        let name = entry.get(key).and_then(Value::as_str).unwrap_or_default();
        if name.is_empty() {
            return Err(Failure::text(format!("Each {what} needs the field {key}")));
        }
        if !seen.insert(name.to_lowercase()) {
            return Err(Failure::text(format!(
                "The {what} {name:?} is listed twice"
            )));
        }
    }
    Ok(())
}

/// Waits until the cluster answers ACL requests, which it tests by listing the policies. Gives up
/// when the time allowed by `-wait` is over.
fn wait_for_cluster(requests: &mut Requests<'_>, wait: &mut Wait) {
    while !wait.is_over() {
        let Err(failure) = requests.get("policies", &[], "Waiting for the cluster") else {
            return;
        };
        wait.pause(requests.console, failure);
    }
}

/// The time that `-wait` allows for all attempts together.
struct Wait {
    start: Instant,
    limit: Duration,
    last_reason: Option<String>,
}

impl Wait {
    fn new(limit: Duration) -> Self {
        Wait {
            start: Instant::now(),
            limit,
            last_reason: None,
        }
    }

    fn is_over(&self) -> bool {
        self.start.elapsed() >= self.limit
    }

    /// Sleeps until the next attempt, and prints the reason if it has changed.
    fn pause(&mut self, console: &mut Console, failure: Failure) {
        if failure.text != self.last_reason {
            console.error(failure.text.as_deref().unwrap_or_default());
            self.last_reason = failure.text;
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

/// Creates or updates the object that `entry` describes. Returns its name, or its accessor if it is
/// a token.
fn store(requests: &mut Requests<'_>, noun: Noun, mut entry: Value) -> Result<String, Failure> {
    let what = noun.name();
    let key = name_field(noun);
    let name = text(&entry, key).to_owned();
    let error_prefix = format!("Error applying {what} {name:?}");
    load_file_fields(requests.console, &mut entry, &error_prefix)?;
    let stored = requests.get(noun.list_route(), &[], &error_prefix)?;
    let existing = items(&stored)
        .iter()
        .find(|object| text(object, key) == name);
    let mut path = noun.route();
    if let Some(old) = existing {
        path = format!("{path}/{}", text(old, noun.id_field()));
        // A token's TTL counts from its creation, so an existing token keeps its expiration time.
        if let (Some(fields), Some(expiry)) = (entry.as_object_mut(), old.get("ExpirationTime")) {
            fields.remove("ExpirationTTL");
            fields.entry("ExpirationTime").or_insert(expiry.clone());
        }
    }
    requests.send("PUT", &path, &entry, &error_prefix)?;
    Ok(name)
}

/// Replaces `@FILE` with the content of that file, in the fields of `entry` that allow it.
fn load_file_fields(
    console: &mut Console,
    entry: &mut Value,
    error_prefix: &str,
) -> Result<(), Failure> {
    for pointer in ["/SecretID", "/Config/CACert", "/Config/ServiceAccountJWT"] {
        let Some(Value::String(value)) = entry.pointer_mut(pointer) else {
            continue;
        };
        let field = pointer.trim_start_matches('/');
        let loaded = load_text(console, value, field)?;
        loaded.trim().clone_into(value);
        if value.is_empty() {
            return Err(Failure::text(format!("{error_prefix}: {field} is empty")));
        }
    }
    Ok(())
}

/// Replaces the binding rules of an auth method. The new rules are added before the old ones are
/// deleted, so that no login fails in between. If a new rule is refused, only the old rules remain.
fn replace_rules(requests: &Requests<'_>, method: &str, rules: Entries) -> Result<(), Failure> {
    let error_prefix = format!("Error applying the binding rules of {method:?}");
    let old = requests.get("binding-rules", &[("authmethod", method)], &error_prefix)?;
    let mut added = Vec::new();
    for mut rule in rules {
        rule.insert("AuthMethod".to_owned(), method.into());
        match requests.send("PUT", "binding-rule", &rule.into(), &error_prefix) {
            Ok(stored) => added.push(stored),
            Err(refusal) => {
                delete_rules(requests, &added, &error_prefix)?;
                return Err(refusal);
            }
        }
    }
    delete_rules(requests, items(&old), &error_prefix)
}

fn delete_rules(
    requests: &Requests<'_>,
    rules: &[Value],
    error_prefix: &str,
) -> Result<(), Failure> {
    for rule in rules {
        let path = format!("binding-rule/{}", text(rule, "ID"));
        requests.send("DELETE", &path, &Value::Null, error_prefix)?;
    }
    Ok(())
}

/// Reports a parse error without the string that the parser quotes, because that string may be a
/// secret.
fn parse_failure(why: impl std::fmt::Display) -> Failure {
    let mut message = format!("Error parsing -config: {why}");
    if let (Some(start), Some(end)) = (message.find(" \""), message.rfind('"')) {
        message.replace_range(start..=end, "");
    }
    Failure::text(message)
}
