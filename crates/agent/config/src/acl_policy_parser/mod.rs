//! Reads the rules of an ACL policy, in HCL or JSON. As in Consul, an unknown block only causes a
//! warning, so that a policy written for a later version can be stored.
//!
//! A *named* rule is a block, such as `key "a" { policy = "read" }`, and an *unnamed* rule is an
//! attribute, such as `operator = "read"`. The first word of either is its *keyword*.
//!
//! Source: Consul 2.1 documentation, "ACL rule configuration reference"; recordings random/acl*.

use std::collections::HashSet;

use tribune_state::acl::{Access, AclRow, Details, Resource, Rule};

use crate::hcl;
use crate::value::{Data, Member, Position, Value};

/// The end of the warning about a repeated field, or a repeated rule such as `acl = "read"`.
const TWICE: &str = "is set twice, and only the last one counts";
/// The end of the warning about a repeated block, such as two `key "a" { .. }` blocks.
const MERGED: &str = "is set twice: deny overrides write, which overrides list and read";
/// Marks a rule for all names with a given prefix, as in `key_prefix`.
const PREFIX_SUFFIX: &str = "_prefix";

#[derive(Debug, Default, PartialEq, Eq)]
pub struct ParsedPolicy {
    pub rules: Vec<Rule>,
    /// One warning for each part of the policy that has no effect.
    pub warnings: Vec<String>,
}

/// Why a policy is rejected. The messages match Consul's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    #[error("Failed to parse ACL rules: At {0}: {1}")]
    Syntax(Position, String),
    #[error("Invalid {1}")]
    InvalidRule(Position, String),
}

impl PolicyError {
    /// Describes the position of the error, if the error's own message does not include it.
    pub fn hint(&self) -> Option<String> {
        let PolicyError::InvalidRule(at, _) = self else {
            return None;
        };
        Some(format!("the rule at {at} is invalid"))
    }
}

/// Parses the text of a policy row and stores the rules in the row. Other ACL rows are left
/// unchanged.
///
/// # Errors
/// If [`parse`] rejects the text.
pub fn compile(row: &mut AclRow) -> Result<(), PolicyError> {
    if let Details::Policy(policy) = &mut row.details {
        policy.rules = parse(&policy.text)?.rules.into();
    }
    Ok(())
}

/// Parses the text of a policy into rules and warnings.
///
/// # Errors
/// If the syntax or a rule is invalid. The error's message is meant for the API client.
pub fn parse(text: &str) -> Result<ParsedPolicy, PolicyError> {
    let text = text.trim_start_matches('\u{feff}');
    let root = hcl::parse(text).map_err(|error| syntax_error(error.position, &error.message))?;
    let mut policy = ParsedPolicy::default();
    let mut seen_blocks = HashSet::new();
    for Member { key, value, .. } in members(&root)? {
        let keyword = key.to_lowercase();
        let is_prefix = keyword.ends_with(PREFIX_SUFFIX);
        let resource = Resource::parse(keyword.strip_suffix(PREFIX_SUFFIX).unwrap_or(&keyword));
        // Rules for intentions are written inside `service` blocks, never at the top level.
        match resource.filter(|resource| *resource != Resource::Intention) {
            Some(resource) if resource.has_names() => {
                add_named_rules(&mut policy, &mut seen_blocks, &keyword, resource, value)?;
            }
            Some(resource) if !is_prefix => {
                set_unnamed_rule(&mut policy, &keyword, resource, value)?
            }
            _ => policy.warnings.push(format!(
                "{keyword:?} is not a kind of rule, and has no effect"
            )),
        }
    }
    Ok(policy)
}

/// Adds the rules of blocks such as `key_prefix "a/" { .. }`. `seen_blocks` holds the keyword and
/// the name of each earlier block, to detect repetitions.
fn add_named_rules<'a>(
    policy: &mut ParsedPolicy,
    seen_blocks: &mut HashSet<(String, &'a str)>,
    keyword: &str,
    resource: Resource,
    blocks: &'a Value,
) -> Result<(), PolicyError> {
    for block in members(blocks)? {
        let name = block.key.as_str();
        for body in items(&block.value) {
            // The access level `read` is a placeholder, which `rules_of` replaces with the one in
            // `body`.
            let base_rule = Rule {
                is_prefix: keyword.ends_with(PREFIX_SUFFIX),
                ..resource.read(name).rule()
            };
            policy.rules.extend(rules_of(keyword, &base_rule, body)?);
            let is_first = seen_blocks.insert((keyword.to_owned(), name));
            if !is_first {
                let warning = format!("at {}: {keyword} {name:?} {MERGED}", body.position);
                policy.warnings.push(warning);
            }
            let field_warnings = warnings_about_fields(&base_rule, &members(body)?);
            policy.warnings.extend(field_warnings);
        }
    }
    Ok(())
}

/// Sets a rule such as `operator = "read"`, which replaces any earlier rule for that resource.
fn set_unnamed_rule(
    policy: &mut ParsedPolicy,
    keyword: &str,
    resource: Resource,
    value: &Value,
) -> Result<(), PolicyError> {
    let rules_before = policy.rules.len();
    policy.rules.retain(|rule| rule.resource != resource);
    if policy.rules.len() < rules_before {
        let warning = format!("at {}: {keyword:?} {TWICE}", value.position);
        policy.warnings.push(warning);
    }

    let access_text = text_of(value)?;
    if let Some(access) = Access::parse(access_text, resource) {
        policy.rules.push(resource.need(access, "").rule());
    } else if !access_text.is_empty() {
        let message = format!("{keyword} policy: {access_text:?}");
        return Err(PolicyError::InvalidRule(value.position, message));
    }
    Ok(())
}

/// Returns the rules of one block, such as `service "web" { .. }`. `base_rule` supplies the
/// resource, the name and the prefix flag.
fn rules_of(keyword: &str, base_rule: &Rule, body: &Value) -> Result<Vec<Rule>, PolicyError> {
    let fields = members(body)?;
    let access_text = last_field_value(&fields, "policy")?;
    let intentions = last_field_value(&fields, "intentions")?;

    let mut requested = vec![(base_rule.resource, access_text, "policy")];
    if base_rule.resource == Resource::Service && !intentions.is_empty() {
        requested.push((Resource::Intention, intentions, "intentions policy"));
    }

    let mut rules = Vec::new();
    for (resource, text, label) in requested {
        let Some(access) = Access::parse(text, resource) else {
            let message = format!(
                "{keyword} {label}: {}",
                in_go_syntax(base_rule, access_text, intentions)
            );
            return Err(PolicyError::InvalidRule(body.position, message));
        };
        rules.push(Rule {
            resource,
            access,
            ..base_rule.clone()
        });
    }
    Ok(rules)
}

/// Returns the value of the last field with this name, or an empty string if there is no such
/// field.
fn last_field_value<'a>(fields: &[&'a Member], name: &str) -> Result<&'a str, PolicyError> {
    match fields
        .iter()
        .rfind(|field| field.key.eq_ignore_ascii_case(name))
    {
        Some(field) => text_of(&field.value),
        None => Ok(""),
    }
}

/// Returns a warning for each unknown or repeated field of a rule. A misplaced brace can turn a
/// whole rule into a field of the previous rule, which would otherwise go unnoticed.
fn warnings_about_fields(rule: &Rule, fields: &[&Member]) -> Vec<String> {
    let valid_keys: &[&str] = if rule.resource == Resource::Service {
        &["policy", "intentions"]
    } else {
        &["policy"]
    };
    let mut seen = HashSet::new();
    let mut warnings = Vec::new();
    for field in fields {
        let key = field.key.to_lowercase();
        let problem = if !valid_keys.contains(&key.as_str()) {
            "is not a field of a rule, and has no effect"
        } else if seen.contains(&key) {
            TWICE
        } else {
            seen.insert(key);
            continue;
        };
        warnings.push(format!(
            "at {}: {key:?} in the rule for {:?} {problem}",
            field.value.position, rule.name
        ));
    }
    warnings
}

/// Formats a rule as Consul prints it in errors. Only the formats of key, node and session rules
/// have been checked against the output of a real Consul.
fn in_go_syntax(Rule { resource, name, .. }: &Rule, policy: &str, intentions: &str) -> String {
    let enterprise = ", EnterpriseRule:acl.EnterpriseRule{}";
    let of_service = format!(", Intentions:{intentions:?}{enterprise}");
    let (kind, field, rest) = match resource {
        Resource::Key => ("Key", "Prefix", enterprise),
        Resource::Node => ("Node", "Name", enterprise),
        Resource::Service => ("Service", "Name", of_service.as_str()),
        Resource::Session => ("Session", "Node", ""),
        Resource::Agent => ("Agent", "Node", ""),
        Resource::Event => ("Event", "Event", ""),
        _ => ("PreparedQuery", "Prefix", ""),
    };
    format!("&acl.{kind}Rule{{{field}:{name:?}, Policy:{policy:?}{rest}}}")
}

/// Returns the items of a list, or else the value itself. JSON may have a list of objects wherever
/// HCL repeats a block.
fn items(value: &Value) -> &[Value] {
    if let Data::List(items) = &value.data {
        items
    } else {
        std::slice::from_ref(value)
    }
}

/// Returns the members of an object, or of all objects in a list.
fn members(value: &Value) -> Result<Vec<&Member>, PolicyError> {
    let mut collected = Vec::new();
    for item in items(value) {
        match &item.data {
            Data::Object(members) => collected.extend(members),
            Data::Null => {}
            _ => {
                return Err(syntax_error(
                    item.position,
                    "expected a name and a block, as in key \"a\" { policy = \"read\" }",
                ));
            }
        }
    }
    Ok(collected)
}

/// Returns the string in `value`. Null counts as an empty string.
fn text_of(value: &Value) -> Result<&str, PolicyError> {
    match &value.data {
        Data::Text(text) => Ok(text),
        Data::Null => Ok(""),
        _ => Err(syntax_error(
            value.position,
            "expected a string, such as \"read\"",
        )),
    }
}

fn syntax_error(at: Position, reason: &str) -> PolicyError {
    PolicyError::Syntax(at, reason.to_owned())
}

#[cfg(test)]
mod tests;
