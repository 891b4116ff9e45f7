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
Applies a JSON object with the lists Policies, Roles, Tokens and AuthMethods,
whose entries have the form of the HTTP API. Tokens are matched by AccessorID,
and the others by Name. Entries that you leave out are not deleted.

    $ {program} acl apply -config=@acl.json

An auth method may have a list BindingRules, which replaces all its rules.
SecretID, Config.CACert and Config.ServiceAccountJWT may be @FILE.
",
    flags: &[
        Flag::text("config", "The JSON: a string, @FILE, or - for stdin."),
        Flag::text(
            "wait",
            "How long to wait for a leader with access control, such as 5m.",
        ),
    ],
    run: Run::Flags(run),
    ..Command::FOR_SERVERS
};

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
    let file: AclFile = serde_json::from_slice(json.as_bytes()).map_err(unreadable)?;
    let lists = [
        (Noun::Policy, file.policies),
        (Noun::Role, file.roles),
        (Noun::Token, file.tokens),
        (Noun::Method, file.auth_methods),
    ];
    lists
        .iter()
        .try_for_each(|(noun, entries)| check_names(*noun, entries))?;
    let mut requests = Requests::new(console, flags)?;
    let mut wait = Wait::new(flags.duration("wait")?.unwrap_or_default());
    loop {
        wait_for_cluster(&mut requests, &mut wait);
        let Err(failure) = apply(&mut requests, &lists) else {
            return Ok(());
        };
        // While the servers restart to turn access control on, the leader may still have it off.
        let is_disabled = failure
            .text
            .as_ref()
            .is_some_and(|text| text.contains(ACL_DISABLED));
        if !is_disabled || wait.is_over() {
            return Err(failure);
        }
        wait.pause(requests.console, failure);
    }
}

fn apply(requests: &mut Requests<'_>, lists: &[(Noun, Entries)]) -> Result<(), Failure> {
    for &(noun, ref entries) in lists {
        for mut entry in entries.iter().cloned() {
            let rules = if noun == Noun::Method {
                entry.remove("BindingRules")
            } else {
                None
            };
            let rules = rules
                .map(Entries::deserialize)
                .transpose()
                .map_err(unreadable)?;
            let name = store(requests, noun, entry.into())?;
            if let Some(rules) = rules {
                replace_rules(requests, &name, rules)?;
            }
            requests
                .console
                .line(&format!("Applied {} {name:?}", noun.words().0));
        }
    }
    Ok(())
}

fn name_field(noun: Noun) -> &'static str {
    if noun == Noun::Token {
        "AccessorID"
    } else {
        "Name"
    }
}

fn check_names(noun: Noun, entries: &Entries) -> Result<(), Failure> {
    let what = noun.words().0;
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

/// Returns the name or accessor that identifies the entry.
fn store(requests: &mut Requests<'_>, noun: Noun, mut entry: Value) -> Result<String, Failure> {
    let (what, list, id) = noun.words();
    let key = name_field(noun);
    let name = text(&entry, key).to_owned();
    let failure = format!("Error applying {what} {name:?}");
    for field in ["/SecretID", "/Config/CACert", "/Config/ServiceAccountJWT"] {
        if let Some(Value::String(word)) = entry.pointer_mut(field) {
            let field = field.trim_start_matches('/');
            load_text(requests.console, word, field)?
                .trim()
                .clone_into(word);
            if word.is_empty() {
                return Err(Failure::text(format!("{failure}: {field} is empty")));
            }
        }
    }
    let stored = requests.get(list, &[], &failure)?;
    let mut path = noun.route();
    if let Some(old) = items(&stored).iter().find(|it| text(it, key) == name) {
        path = format!("{path}/{}", text(old, id));
        // A token's lifetime counts from its creation.
        if let (Some(fields), Some(expiry)) = (entry.as_object_mut(), old.get("ExpirationTime")) {
            fields.remove("ExpirationTTL");
            fields.entry("ExpirationTime").or_insert(expiry.clone());
        }
    }
    requests.send("PUT", &path, &entry, &failure).map(|_| name)
}

/// Adds the new rules first, so that no login fails in between. If one is refused, only the old
/// rules remain.
fn replace_rules(requests: &Requests<'_>, method: &str, rules: Entries) -> Result<(), Failure> {
    let failure = format!("Error applying the binding rules of {method:?}");
    let old = requests.get("binding-rules", &[("authmethod", method)], &failure)?;
    let mut added = Vec::new();
    let result = rules.into_iter().try_for_each(|mut rule| {
        rule.insert("AuthMethod".to_owned(), method.into());
        requests
            .send("PUT", "binding-rule", &rule.into(), &failure)
            .map(|it| added.push(it))
    });
    for rule in if result.is_ok() { items(&old) } else { &added } {
        let path = format!("binding-rule/{}", text(rule, "ID"));
        requests.send("DELETE", &path, &Value::Null, &failure)?;
    }
    result
}

/// Leaves out the string that the parser quotes, which may be a secret.
fn unreadable(why: impl std::fmt::Display) -> Failure {
    let mut message = format!("Error parsing -config: {why}");
    if let (Some(start), Some(end)) = (message.find(" \""), message.rfind('"')) {
        message.replace_range(start..=end, "");
    }
    Failure::text(message)
}

const RETRY_DELAY: Duration = Duration::from_millis(500);
