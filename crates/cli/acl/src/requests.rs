//! The requests that the commands for tokens, policies, roles, auth methods and binding rules
//! share. Each command finds its object by id, id prefix or name, and then reads, writes or deletes
//! it.
//!
//! Source: recording cli/acl.

use serde_json::Value;
use tribune_cli_base::output::wants_json;
use tribune_cli_base::{Console, Failure, Parsed};
use tribune_client::{Client, raw};

use super::show;

/// A kind of ACL object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Noun {
    Policy,
    Role,
    Token,
    AuthMethod,
    BindingRule,
}

impl Noun {
    /// Returns the name of this kind of object, as messages use it.
    pub fn name(self) -> &'static str {
        match self {
            Noun::Policy => "policy",
            Noun::Role => "role",
            Noun::Token => "token",
            Noun::AuthMethod => "auth method",
            Noun::BindingRule => "binding rule",
        }
    }

    /// Returns the route that lists all objects of this kind.
    pub fn list_route(self) -> &'static str {
        match self {
            Noun::Policy => "policies",
            Noun::Role => "roles",
            Noun::Token => "tokens",
            Noun::AuthMethod => "auth-methods",
            Noun::BindingRule => "binding-rules",
        }
    }

    /// Returns the JSON field whose value identifies an object in a URL.
    pub fn id_field(self) -> &'static str {
        match self {
            Noun::Policy | Noun::Role | Noun::BindingRule => "ID",
            Noun::Token => "AccessorID",
            Noun::AuthMethod => "Name",
        }
    }

    /// Returns the name of this kind of object with a capital first letter.
    fn title(self) -> String {
        let (first, rest) = self.name().split_at(1);
        first.to_uppercase() + rest
    }

    /// Returns the route for single objects of this kind, such as `auth-method`.
    pub fn route(self) -> String {
        self.name().replace(' ', "-")
    }

    /// Runs the `list` command for this kind of object.
    pub fn list(self, console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
        let method_filter = flags.given("method").map(|name| ("authmethod", name));
        let failure = format!("Failed to retrieve the {} list", self.name());
        let objects = Requests::new(console, flags)?.get(
            self.list_route(),
            method_filter.as_slice(),
            &failure,
        )?;
        show::list(console, flags, self, &objects)
    }

    /// Runs the `read` command for this kind of object.
    pub fn read(self, console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
        let mut requests = Requests::new(console, flags)?;
        let found = match (flags.given("id"), flags.given("name")) {
            (None, Some(name)) => requests
                .find_by_name(self, name)?
                .ok_or_else(|| self.not_found(name))?,
            _ => requests.read_selected(self)?,
        };
        show::one(console, flags, self, &found)
    }

    fn not_found(self, name: &str) -> Failure {
        match self {
            Noun::Policy => Failure::text(format!("Error policy not found: {name}")),
            _ => Failure::text(format!("{} not found with name {name:?}", self.title())),
        }
    }

    /// Runs the `delete` command for this kind of object.
    pub fn delete(self, console: &mut Console, flags: &Parsed) -> Result<(), Failure> {
        let mut requests = Requests::new(console, flags)?;
        let id = requests.selected_id(self)?;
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

/// Sends requests to the routes below `/v1/acl/`. The `failure` argument of a method is the prefix
/// of its error message.
pub(super) struct Requests<'a> {
    pub console: &'a mut Console,
    pub flags: &'a Parsed,
    client: Client,
}

const ROUTES: &str = "/v1/acl/";

/// The fields of an object that an update with `-no-merge` keeps.
const IDENTIFYING_FIELDS: [&str; 4] = ["ID", "Name", "Type", "AuthMethod"];

impl<'a> Requests<'a> {
    pub fn new(console: &'a mut Console, flags: &'a Parsed) -> Result<Self, Failure> {
        // Check `-format` before any request is sent. Otherwise a command could create a token, and
        // then fail to print its secret.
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
        let stored = self.send(
            "PUT",
            &noun.route(),
            new,
            &format!("Failed to create new {}", noun.name()),
        )?;
        show::one(self.console, self.flags, noun, &stored)
    }

    pub fn update(self, noun: Noun, new: &Value) -> Result<(), Failure> {
        let id = text(new, noun.id_field());
        let failure = format!("Error updating {} {id:?}", noun.name());
        let stored = self.send("PUT", &format!("{}/{id}", noun.route()), new, &failure)?;
        show::one(self.console, self.flags, noun, &stored)
    }

    /// Copies the values of flags into `object`. Each item of `fields` is the name of a flag and
    /// the JSON field that the flag sets.
    pub fn fill(&self, object: &mut Value, fields: &[(&str, &str)]) {
        for (flag, field) in fields {
            if let Some(text) = self.flags.text(flag) {
                object[*field] = text.into();
            }
        }
    }

    /// Reads the object that `-id`, `-accessor-id` or `-name` selects. With `-no-merge`, the result
    /// has only the fields that identify the object.
    pub fn read_selected(&mut self, noun: Noun) -> Result<Value, Failure> {
        let id = self.selected_id(noun)?;
        let expanded = self.flags.bool("expanded").then_some(("expanded", "true"));
        let failure = format!("Error reading {} {id:?}", noun.name());
        let mut found = self.get(
            &format!("{}/{id}", noun.route()),
            expanded.as_slice(),
            &failure,
        )?;
        if self.flags.bool("no-merge")
            && let Value::Object(fields) = &mut found
        {
            fields.retain(|name, _| IDENTIFYING_FIELDS.contains(&name.as_str()));
        }
        Ok(found)
    }

    /// Returns the full id of the object that `-id`, `-accessor-id` or `-name` selects.
    pub fn selected_id(&mut self, noun: Noun) -> Result<String, Failure> {
        let flags = self.flags;
        if noun == Noun::Token && flags.given("id").is_some() {
            self.console
                .error("Use the -accessor-id parameter to specify token by Accessor ID");
        }
        if let Some(id) = flags.given("accessor-id").or(flags.given("id")) {
            return self.full_id(noun, id);
        }
        match (noun, flags.given("name")) {
            (Noun::Token, _) => Err(Failure::text("Must specify the -accessor-id parameter")),
            (Noun::BindingRule, _) => Err(Failure::text("Must specify the -id parameter")),
            (Noun::AuthMethod, Some(name)) => Ok(name.to_owned()),
            (Noun::AuthMethod, None) => Err(Failure::text("Must specify the -name parameter")),
            (Noun::Policy | Noun::Role, Some(name)) => self.id_of_name(noun, name),
            (Noun::Policy | Noun::Role, None) => Err(Failure::text(
                "Must specify either the -id or -name parameters",
            )),
        }
    }

    fn id_of_name(&self, noun: Noun, name: &str) -> Result<String, Failure> {
        if let Some(found) = self.find_by_name(noun, name)? {
            return Ok(text(&found, "ID").to_owned());
        }
        let what = noun.name();
        // Consul's message has this colon for a policy, but not for a role.
        let colon = if noun == Noun::Policy { ":" } else { "" };
        Err(Failure::text(format!(
            "Error determining {what} ID: No such {what} with name{colon} {name}"
        )))
    }

    /// Expands a unique prefix of an id to the full id. The name of a built-in policy or token is
    /// accepted too, because their ids are fixed.
    pub fn full_id(&self, noun: Noun, prefix: &str) -> Result<String, Failure> {
        if let Some(id) = built_in_id(noun, prefix) {
            return Ok(id.to_owned());
        }
        let is_full_id = prefix.len() == uuid::fmt::Hyphenated::LENGTH;
        if is_full_id {
            return Ok(prefix.to_owned());
        }

        let what = noun.name();
        let failure = format!("Error determining {what} ID");
        let objects = self.get(noun.list_route(), &[], &failure)?;
        let mut matching_ids = items(&objects)
            .iter()
            .map(|object| text(object, noun.id_field()))
            .filter(|id| id.starts_with(prefix));
        let why = match (matching_ids.next(), matching_ids.next()) {
            (Some(id), None) => return Ok(id.to_owned()),
            (Some(_), Some(_)) => format!("Partial {what} ID is not unique"),
            (None, _) if noun == Noun::BindingRule => {
                format!("no such rule ID with prefix: {prefix}: ACL not found")
            }
            (None, _) => format!("No such {what} ID with prefix: {prefix}"),
        };
        Err(Failure::text(format!("{failure}: {why}")))
    }

    fn find_by_name(&self, noun: Noun, name: &str) -> Result<Option<Value>, Failure> {
        let route = noun.route();
        let path = match noun {
            Noun::AuthMethod => format!("{route}/{name}"),
            _ => format!("{route}/name/{name}"),
        };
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

/// Returns the fixed id of the built-in policy or token that is called `name`.
fn built_in_id(noun: Noun, name: &str) -> Option<&'static str> {
    match (noun, name) {
        (Noun::Policy, "global-management") => Some("00000000-0000-0000-0000-000000000001"),
        (Noun::Policy, "builtin/global-read-only") | (Noun::Token, "anonymous") => {
            Some("00000000-0000-0000-0000-000000000002")
        }
        _ => None,
    }
}

/// Returns the value of the flag `name`, and fails if it is missing or empty.
pub(super) fn required<'a>(flags: &'a Parsed, name: &str) -> Result<&'a str, Failure> {
    flags
        .given(name)
        .ok_or_else(|| Failure::with_usage(format!("Missing required '-{name}' flag")))
}

/// Returns a string field of a JSON object. The API omits empty strings, so a missing field is
/// empty.
pub(super) fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

/// Returns the items of a JSON array. The API sends an empty list as `null`, or omits it.
pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}
