//! Reads the rules of an ACL policy, in HCL or JSON. As in Consul, an unknown block is not an
//! error, so that a policy written for a later version can be stored. Such a block causes a
//! warning.
//!
//! Source: Consul 2.1 documentation, "ACL rule configuration reference"; recordings random/acl*.

use std::collections::HashSet;

use tribune_state::acl::{Access, AclRow, Details, Resource, Rule};

use crate::hcl;
use crate::value::{Data, Member, Position, Value};

const TWICE: &str = "is set twice, and only the last one counts";
const MERGED: &str = "is set twice: deny overrides write, which overrides list and read";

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
    let root = hcl::parse(text).map_err(|error| unreadable(error.position, &error.message))?;
    let mut policy = ParsedPolicy::default();
    let mut seen_blocks = HashSet::new();
    for Member { key, value, .. } in members(&root)? {
        let key = key.to_lowercase();
        let prefix_kind = key.strip_suffix("_prefix");
        let resource = Resource::parse(prefix_kind.unwrap_or(&key));
        match resource.filter(|resource| *resource != Resource::Intention) {
            Some(resource) if resource.has_names() => {
                for block in members(value)? {
                    for body in items(&block.value) {
                        let base_rule = Rule {
                            is_prefix: prefix_kind.is_some(),
                            ..resource.read(&block.key).rule()
                        };
                        policy.rules.extend(rules_of(&key, &base_rule, body)?);
                        let is_first = seen_blocks.insert((key.clone(), &block.key));
                        if !is_first {
                            let at = body.position;
                            let name = &block.key;
                            policy
                                .warnings
                                .push(format!("at {at}: {key} {name:?} {MERGED}"));
                        }
                        policy
                            .warnings
                            .extend(ignored_fields(&base_rule, &members(body)?));
                    }
                }
            }
            Some(resource) if prefix_kind.is_none() => {
                let rules_before = policy.rules.len();
                policy.rules.retain(|rule| rule.resource != resource);
                if policy.rules.len() < rules_before {
                    policy
                        .warnings
                        .push(format!("at {}: {key:?} {TWICE}", value.position));
                }
                match (word(value)?, Access::parse(word(value)?, resource)) {
                    (_, Some(access)) => policy.rules.push(resource.need(access, "").rule()),
                    ("", None) => {}
                    (word, None) => {
                        return Err(PolicyError::InvalidRule(
                            value.position,
                            format!("{key} policy: {word:?}"),
                        ));
                    }
                }
            }
            _ => policy
                .warnings
                .push(format!("{key:?} is not a kind of rule, and has no effect")),
        }
    }
    Ok(policy)
}

/// Returns the rules of one block, such as `service "web" { .. }`. `base_rule` supplies the
/// resource, the name and the prefix flag.
fn rules_of(key: &str, base_rule: &Rule, body: &Value) -> Result<Vec<Rule>, PolicyError> {
    let fields = members(body)?;
    let policy = last_field_value(&fields, "policy")?;
    let intentions = last_field_value(&fields, "intentions")?;

    let mut requested = vec![(base_rule.resource, policy, "policy")];
    if base_rule.resource == Resource::Service && !intentions.is_empty() {
        requested.push((Resource::Intention, intentions, "intentions policy"));
    }

    let mut rules = Vec::new();
    for (resource, word, label) in requested {
        let Some(access) = Access::parse(word, resource) else {
            let message = format!("{key} {label}: {}", go_value(base_rule, policy, intentions));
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
        Some(field) => word(&field.value),
        None => Ok(""),
    }
}

/// Returns a warning for each unknown or repeated field of a rule. A misplaced brace can turn a
/// whole rule into a field of the previous rule, which would otherwise go unnoticed.
fn ignored_fields(rule: &Rule, fields: &[&Member]) -> Vec<String> {
    let known: &[&str] = if rule.resource == Resource::Service {
        &["policy", "intentions"]
    } else {
        &["policy"]
    };
    let mut seen = HashSet::new();
    let mut warnings = Vec::new();
    for field in fields {
        let key = field.key.to_lowercase();
        let problem = if !known.contains(&key.as_str()) {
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

/// Formats a rule as Consul prints it in errors. Only the forms for keys, nodes and sessions are
/// confirmed by recordings.
fn go_value(Rule { resource, name, .. }: &Rule, policy: &str, intentions: &str) -> String {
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

/// JSON may have a list of objects wherever HCL repeats a block.
fn items(value: &Value) -> &[Value] {
    if let Data::List(items) = &value.data {
        items
    } else {
        std::slice::from_ref(value)
    }
}

fn members(value: &Value) -> Result<Vec<&Member>, PolicyError> {
    let mut all = Vec::new();
    for item in items(value) {
        match &item.data {
            Data::Object(members) => all.extend(members),
            Data::Null => {}
            _ => {
                return Err(unreadable(
                    item.position,
                    "expected a name and a block, as in key \"a\" { policy = \"read\" }",
                ));
            }
        }
    }
    Ok(all)
}

fn word(value: &Value) -> Result<&str, PolicyError> {
    match &value.data {
        Data::Text(text) => Ok(text),
        Data::Null => Ok(""),
        _ => Err(unreadable(
            value.position,
            "expected a string, such as \"read\"",
        )),
    }
}

fn unreadable(at: Position, reason: &str) -> PolicyError {
    PolicyError::Syntax(at, reason.to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_form_of_a_policy_gives_the_same_rules() {
        let rules = [
            Resource::Key.write("a/").and_below().rule(),
            Resource::Operator.read("").rule(),
        ];
        for text in [
            "key_prefix \"a/\" { policy = \"write\" } operator = \"read\"",
            "\u{feff}key_prefix \"a/\" {\r\n policy = \"write\"\r\n}\r\noperator = \"read\"\r\n",
            r#"{"key_prefix": {"a/": {"policy": "write"}}, "operator": "read"}"#,
            r#"{"key_prefix": [{"a/": [{"Policy": "write"}]}], "operator": "read"}"#,
        ] {
            let expected = ParsedPolicy {
                rules: rules.to_vec(),
                warnings: Vec::new(),
            };
            assert_eq!(parse(text).unwrap(), expected, "{text}");
        }
        for (text, why) in [
            ("keys \"a\" {}", "\"keys\" is not a kind of rule"),
            (
                r#"key "" { policy = "write" key "a" { policy = "deny" } }"#,
                "is not a field",
            ),
            (
                r#"service "a" { policy = "write" intention = "deny" }"#,
                "is not a field",
            ),
            (
                r#"key "a" { policy = "deny" Policy = "write" }"#,
                "is set twice",
            ),
        ] {
            let warnings = parse(text).unwrap().warnings;
            assert!(
                matches!(&warnings[..], [one] if one.contains(why)),
                "{text}: {warnings:?}"
            );
        }
        for bad in [
            "node \"a\" { policy = \"list\" }",
            "key = \"read\"",
            "acl {}",
            "key \"a\" {}",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_rule_reads_back_whatever_its_name_is(name in "[a\"\\\\{}$#\n\u{1}é ]{0,12}") {
            let rule = Resource::Key.read(&name).rule();
            prop_assert_eq!(parse(&rule.to_string()).unwrap().rules, [rule]);
            let _ = parse(&name);
        }
    }

    #[test]
    fn the_last_of_two_rules_counts_and_an_invalid_one_is_located() {
        let policy = parse("acl = \"write\"\nacl = \"read\"").unwrap();
        assert_eq!(policy.rules, [Resource::Acl.read("").rule()]);
        assert!(policy.warnings[0].contains(TWICE));
        let policy = parse(r#"key "a" { policy = "write" } key "a" { policy = "read" }"#).unwrap();
        assert!(policy.rules.len() == 2 && policy.warnings[0].contains(MERGED));
        assert!(
            parse("\nacl = \"raed\"")
                .unwrap_err()
                .hint()
                .unwrap()
                .contains("2:7")
        );
    }
}
