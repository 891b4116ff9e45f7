//! What the commands for tokens, policies, roles, auth methods and binding rules share: each finds
//! its object by id, by the beginning of an id or by name, and then reads, writes or deletes it.
//!
//! Source: recording cli/acl.

use serde_json::Value;
use tribune_cli_base::output::wants_json;
use tribune_cli_base::{Console, Failure, Parsed};
use tribune_client::{Client, raw};

use super::show;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Noun {
    Policy,
    Role,
    Token,
    Method,
    BindingRule,
}

impl Noun {
    /// What people call it, the route of the list, and the field with the id.
    pub fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Noun::Policy => ("policy", "policies", "ID"),
            Noun::Role => ("role", "roles", "ID"),
            Noun::Token => ("token", "tokens", "AccessorID"),
            Noun::Method => ("auth method", "auth-methods", "Name"),
            Noun::BindingRule => ("binding rule", "binding-rules", "ID"),
        }
    }

    fn name(self) -> &'static str {
        self.words().0
    }

    fn title(self) -> String {
        let (first, rest) = self.name().split_at(1);
        first.to_uppercase() + rest
    }

    pub fn route(self) -> String {
        self.name().replace(' ', "-")
    }

    pub fn list(self, console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
        let method = flags.given("method").map(|name| ("authmethod", name));
        let failure = format!("Failed to retrieve the {} list", self.name());
        let all =
            Requests::new(console, flags)?.get(self.words().1, method.as_slice(), &failure)?;
        show::list(console, flags, self, &all)
    }

    pub fn read(self, console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
        let mut requests = Requests::new(console, flags)?;
        let found = match (flags.given("id"), flags.given("name")) {
            (None, Some(name)) => requests
                .named(self, name)?
                .ok_or(Failure::text(match self {
                    Noun::Policy => format!("Error policy not found: {name}"),
                    _ => format!("{} not found with name {name:?}", self.title()),
                }))?,
            _ => requests.chosen(self)?,
        };
        show::one(console, flags, self, &found)
    }

    pub fn delete(self, console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
        let mut requests = Requests::new(console, flags)?;
        let id = requests.chosen_id(self)?;
        let failure = format!("Error deleting {} {id:?}", self.name());
        requests.send(
            "DELETE",
            &format!("{}/{id}", self.route()),
            &Value::Null,
            &failure,
        )?;
        console.line(&format!("{} {id:?} deleted successfully", self.title()));
        Ok(())
    }
}

/// Requests to the routes below `/v1/acl/`. `failure` is what an error's text begins with.
pub(super) struct Requests<'a> {
    pub console: &'a mut Console,
    pub flags: &'a Parsed,
    client: Client,
}

const ROUTES: &str = "/v1/acl/";

impl<'a> Requests<'a> {
    pub fn new(console: &'a mut Console, flags: &'a Parsed) -> Result<Self, Failure> {
        // A new secret must not be lost to a mistake in the format.
        wants_json(flags)?;
        Ok(Requests {
            client: console.client(flags)?,
            console,
            flags,
        })
    }

    pub fn get(
        &self,
        path: &str,
        params: &[(&'static str, &str)],
        failure: &str,
    ) -> Result<Value, Failure> {
        self.console
            .wait(raw::get(&self.client, ROUTES, path, params), failure)
    }

    pub fn send(
        &self,
        method: &'static str,
        path: &str,
        body: &Value,
        failure: &str,
    ) -> Result<Value, Failure> {
        self.console
            .wait(raw::send(&self.client, method, ROUTES, path, body), failure)
    }

    pub fn create(self, noun: Noun, new: &Value) -> Result<(), Failure> {
        let made = self.send(
            "PUT",
            &noun.route(),
            new,
            &format!("Failed to create new {}", noun.name()),
        )?;
        show::one(self.console, self.flags, noun, &made)
    }

    pub fn update(self, noun: Noun, new: &Value) -> Result<(), Failure> {
        let id = text(new, noun.words().2);
        let failure = format!("Error updating {} {id:?}", noun.name());
        let made = self.send("PUT", &format!("{}/{id}", noun.route()), new, &failure)?;
        show::one(self.console, self.flags, noun, &made)
    }

    /// Sets the field of each flag that is given.
    pub fn fill(&self, object: &mut Value, fields: &[(&str, &str)]) {
        for (flag, field) in fields {
            if let Some(text) = self.flags.text(flag) {
                object[*field] = text.into();
            }
        }
    }

    /// The object that the flags name. With `-no-merge`, only the fields that identify it.
    pub fn chosen(&mut self, noun: Noun) -> Result<Value, Failure> {
        let id = self.chosen_id(noun)?;
        let expanded = self.flags.bool("expanded").then_some(("expanded", "true"));
        let failure = format!("Error reading {} {id:?}", noun.name());
        let mut found = self.get(
            &format!("{}/{id}", noun.route()),
            expanded.as_slice(),
            &failure,
        )?;
        if let (Value::Object(fields), true) = (&mut found, self.flags.bool("no-merge")) {
            fields.retain(|name, _| ["ID", "Name", "Type", "AuthMethod"].contains(&name.as_str()));
        }
        Ok(found)
    }

    pub fn chosen_id(&mut self, noun: Noun) -> Result<String, Failure> {
        let flags = self.flags;
        if noun == Noun::Token && flags.given("id").is_some() {
            self.console
                .error("Use the -accessor-id parameter to specify token by Accessor ID");
        }
        match (
            noun,
            flags.given("accessor-id").or(flags.given("id")),
            flags.given("name"),
        ) {
            (_, Some(id), _) => self.whole_id(noun, id),
            (Noun::Token, ..) => Err(Failure::text("Must specify the -accessor-id parameter")),
            (Noun::BindingRule, ..) => Err(Failure::text("Must specify the -id parameter")),
            (Noun::Method, _, name) => name
                .map(str::to_owned)
                .ok_or(Failure::text("Must specify the -name parameter")),
            (.., None) => Err(Failure::text(
                "Must specify either the -id or -name parameters",
            )),
            (.., Some(name)) => {
                let what = noun.name();
                let colon = if noun == Noun::Policy { ":" } else { "" };
                let missing =
                    format!("Error determining {what} ID: No such {what} with name{colon} {name}");
                Ok(text(
                    &self.named(noun, name)?.ok_or(Failure::text(missing))?,
                    "ID",
                )
                .to_owned())
            }
        }
    }

    /// The one id that begins like this.
    pub fn whole_id(&self, noun: Noun, start: &str) -> Result<String, Failure> {
        match (noun, start) {
            (Noun::Policy, "global-management") => return Ok(uuid::Uuid::from_u128(1).to_string()),
            (Noun::Token, "anonymous") | (Noun::Policy, "builtin/global-read-only") => {
                return Ok(uuid::Uuid::from_u128(2).to_string());
            }
            _ if start.len() == uuid::fmt::Hyphenated::LENGTH => return Ok(start.to_owned()),
            _ => {}
        }
        let (what, list, field) = noun.words();
        let failure = format!("Error determining {what} ID");
        let all = self.get(list, &[], &failure)?;
        let mut ids = items(&all)
            .iter()
            .map(|row| text(row, field))
            .filter(|id| id.starts_with(start));
        let why = match (ids.next(), ids.next()) {
            (Some(id), None) => return Ok(id.to_owned()),
            (Some(_), _) => format!("Partial {what} ID is not unique"),
            _ if noun == Noun::BindingRule => {
                format!("no such rule ID with prefix: {start}: ACL not found")
            }
            _ => format!("No such {what} ID with prefix: {start}"),
        };
        Err(Failure::text(format!("{failure}: {why}")))
    }

    fn named(&self, noun: Noun, name: &str) -> Result<Option<Value>, Failure> {
        let path = format!(
            "{}/{}{name}",
            noun.route(),
            if noun == Noun::Method { "" } else { "name/" }
        );
        let read = async {
            match raw::get(&self.client, ROUTES, &path, &[]).await {
                Err(error) if error.status() == Some(404) => Ok(None),
                found => found.map(Some),
            }
        };
        self.console
            .wait(read, &format!("Error reading {} {name:?}", noun.name()))
    }
}

pub(super) fn required<'a>(flags: &'a Parsed, name: &str) -> Result<&'a str, Failure> {
    flags
        .given(name)
        .ok_or_else(|| Failure::with_usage(format!("Missing required '-{name}' flag")))
}

pub(super) fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
