//! Reads the rules of an ACL policy, in HCL or JSON. As in Consul, an unknown block is no error, so
//! that a policy of a later version can be stored; it is reported.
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
    /// One text for each part that has no effect.
    pub warnings: Vec<String>,
}

/// The texts are Consul's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    #[error("Failed to parse ACL rules: At {0}: {1}")]
    Syntax(Position, String),
    #[error("Invalid {1}")]
    InvalidRule(Position, String),
}

impl PolicyError {
    /// Where the error is, if its text does not say so.
    pub fn hint(&self) -> Option<String> {
        let PolicyError::InvalidRule(at, _) = self else {
            return None;
        };
        Some(format!("the rule at {at} is invalid"))
    }
}

/// Parses the text of a row that is a policy.
///
/// # Errors
/// If [`parse`] rejects the text.
pub fn compile(row: &mut AclRow) -> Result<(), PolicyError> {
    if let Details::Policy(policy) = &mut row.details {
        policy.rules = parse(&policy.text)?.rules.into();
    }
    Ok(())
}

/// # Errors
/// With the text for the client.
pub fn parse(text: &str) -> Result<ParsedPolicy, PolicyError> {
    let text = text.trim_start_matches('\u{feff}');
    let root = hcl::parse(text).map_err(|error| unreadable(error.position, &error.message))?;
    let mut policy = ParsedPolicy::default();
    let mut named = HashSet::new();
    for Member { key, value, .. } in members(&root)? {
        let key = key.to_lowercase();
        let kind = key.strip_suffix("_prefix");
        let resource = Resource::parse(kind.unwrap_or(&key));
        match resource.filter(|resource| *resource != Resource::Intention) {
            Some(resource) if resource.has_names() => {
                for block in members(value)? {
                    for body in items(&block.value) {
                        let place = Rule {
                            is_prefix: kind.is_some(),
                            ..resource.read(&block.key).rule()
                        };
                        policy.rules.extend(rules_of(&key, &place, body)?);
                        if !named.insert((key.clone(), &block.key)) {
                            let at = body.position;
                            let name = &block.key;
                            policy
                                .warnings
                                .push(format!("at {at}: {key} {name:?} {MERGED}"));
                        }
                        policy
                            .warnings
                            .extend(ignored_fields(&place, &members(body)?));
                    }
                }
            }
            Some(resource) if kind.is_none() => {
                if policy
                    .rules
                    .extract_if(.., |it| it.resource == resource)
                    .count()
                    > 0
                {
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

fn rules_of(key: &str, place: &Rule, body: &Value) -> Result<Vec<Rule>, PolicyError> {
    let fields = members(body)?;
    let field = |name| {
        fields
            .iter()
            .rfind(|field| field.key.eq_ignore_ascii_case(name))
            .map_or(Ok(""), |field| word(&field.value))
    };
    let policy = field("policy")?;
    let intentions = field("intentions")?;
    let rule = |resource, word, what| match Access::parse(word, resource) {
        Some(access) => Ok(Rule {
            resource,
            access,
            ..place.clone()
        }),
        None => Err(PolicyError::InvalidRule(
            body.position,
            format!("{key} {what}: {}", go_value(place, policy, intentions)),
        )),
    };
    let mut rules = vec![rule(place.resource, policy, "policy")?];
    if place.resource == Resource::Service && !intentions.is_empty() {
        rules.push(rule(Resource::Intention, intentions, "intentions policy")?);
    }
    Ok(rules)
}

/// A misplaced brace makes a rule a field of the one before.
fn ignored_fields(place: &Rule, fields: &[&Member]) -> Vec<String> {
    let known: &[&str] = if place.resource == Resource::Service {
        &["policy", "intentions"]
    } else {
        &["policy"]
    };
    let mut seen = HashSet::new();
    let warning = |field: &&Member| {
        let key = field.key.to_lowercase();
        let rule = &place.name;
        let why = match known.contains(&key.as_str()) {
            true if seen.insert(key.clone()) => return None,
            true => TWICE,
            false => "is not a field of a rule, and has no effect",
        };
        Some(format!(
            "at {}: {key:?} in the rule for {rule:?} {why}",
            field.value.position
        ))
    };
    fields.iter().filter_map(warning).collect()
}

/// A rule as Consul's errors print it. Those for keys, nodes and sessions are recorded.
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

fn unreadable(at: Position, why: &str) -> PolicyError {
    PolicyError::Syntax(at, why.to_owned())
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
