//! The flags that give permissions to a token or role.
//!
//! A grant is one source of permissions: a policy, a role, a service or node identity, or a
//! templated policy. Its flag may have the prefix `append-` or `replace-`, which says what happens
//! to the grants of that kind that the token or role already has.

use serde_json::{Value, json};
use tribune_cli_base::input::load_text;
use tribune_cli_base::{Failure, Flag};
use tribune_config::value::Data;

use super::requests::{Noun, Requests, items};

/// Builds a list of flags from the given ones and the flags that tokens and roles share.
macro_rules! with_grants {
    ($($flag:expr),* $(,)?) => {
        &[
            $($flag,)*
            Flag::text("description", "A human-readable description."),
            Flag::list(
                "policy-id",
                "Grant the policy with this ID; may be repeated.",
            ),
            Flag::list(
                "policy-name",
                "Grant the policy with this name; may be repeated.",
            ),
            Flag::list(
                "service-identity",
                "Grant the permissions that a service needs, as NAME or NAME:DC1,DC2; may be \
                 repeated.",
            ),
            Flag::list(
                "node-identity",
                "Grant the permissions that a node's agent needs, as NAME:DATACENTER; may be \
                 repeated.",
            ),
            Flag::list(
                "var",
                "A variable for the templated policy, as name:VALUE.",
            ),
            FORMAT_FLAG,
            META,
        ]
    };
}
pub(super) use with_grants;

pub(super) const TEMPLATE: Flag = Flag::text(
    "templated-policy",
    "Grant the templated policy with this name, such as builtin/dns.",
);
pub(super) const TEMPLATE_FILE: Flag = Flag::text(
    "templated-policy-file",
    "Grant the templated policies in this HCL or JSON file.",
);
pub(super) const APPEND_TEMPLATE: Flag = Flag::text(
    "append-templated-policy",
    "Add the templated policy with this name.",
);
pub(super) const APPEND_TEMPLATE_FILE: Flag = Flag::text(
    "append-templated-policy-file",
    "Add the templated policies in this file.",
);
pub(super) const REPLACE_TEMPLATE: Flag = Flag::text(
    "replace-templated-policy",
    "Replace all templated policies with this one.",
);
pub(super) const REPLACE_TEMPLATE_FILE: Flag = Flag::text(
    "replace-templated-policy-file",
    "Replace all templated policies with those in this file.",
);

// The prefixes that the name of a grant's flag may have.
const NO_PREFIX: &str = "";
const REPLACE_PREFIX: &str = "replace-";
const APPEND_PREFIX: &str = "append-";

/// What a flag such as `-policy-name` does with the grants of its kind that are already there.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExistingGrants {
    Keep,
    /// The existing grants are replaced, unless a flag such as `-merge-policies` is given too.
    Replace,
}

/// The grants of one kind, such as policies, that the command line gives to a token or role.
struct GrantList {
    /// The JSON field that holds the list.
    field: &'static str,
    /// The flag, such as `-merge-policies`, that keeps the existing grants of this kind.
    merge_flag: Option<&'static str>,
    /// The new grants as JSON, or an error if one of their flags is invalid.
    grants: Result<Vec<Value>, Failure>,
}

/// Adds the policies, roles and identities that the flags specify to a token or role. Returns
/// false if the flags specify none.
pub(super) fn fill(
    requests: &mut Requests<'_>,
    object: &mut Value,
    existing: ExistingGrants,
) -> Result<bool, Failure> {
    let flags = requests.flags;
    let mut has_any = false;
    for flag_prefix in [NO_PREFIX, REPLACE_PREFIX, APPEND_PREFIX] {
        for list in grant_lists(requests, flag_prefix) {
            let new_grants = list.grants?;
            if new_grants.is_empty() {
                continue;
            }
            let is_merged = || list.merge_flag.is_some_and(|flag| flags.bool(flag));
            let keeps_existing = match flag_prefix {
                APPEND_PREFIX => true,
                REPLACE_PREFIX => false,
                // For a flag without `append-` or `replace-`, such as `-policy-name`, the command
                // decides whether the existing entries stay. The user can also keep them with a
                // flag such as `-merge-policies`.
                _ => existing == ExistingGrants::Keep || is_merged(),
            };
            let kept = if keeps_existing {
                items(&object[list.field])
            } else {
                &[]
            };
            object[list.field] = kept.iter().cloned().chain(new_grants).collect();
            has_any = true;
        }
    }
    Ok(has_any)
}

/// Reads the grants from the flags whose names start with `flag_prefix`. A flag that the command
/// does not declare reads as an empty list.
fn grant_lists(requests: &mut Requests<'_>, flag_prefix: &str) -> [GrantList; 5] {
    let services = requests
        .flags
        .list(&format!("{flag_prefix}service-identity"));
    let nodes = requests.flags.list(&format!("{flag_prefix}node-identity"));
    let template_flag = format!("{flag_prefix}templated-policy");
    let template_file_flag = format!("{template_flag}-file");
    [
        GrantList {
            field: "Policies",
            merge_flag: Some("merge-policies"),
            grants: links(requests, Noun::Policy, flag_prefix),
        },
        GrantList {
            field: "Roles",
            merge_flag: Some("merge-roles"),
            grants: links(requests, Noun::Role, flag_prefix),
        },
        GrantList {
            field: "ServiceIdentities",
            merge_flag: Some("merge-service-identities"),
            grants: services.iter().map(|text| service_identity(text)).collect(),
        },
        GrantList {
            field: "NodeIdentities",
            merge_flag: Some("merge-node-identities"),
            grants: nodes.iter().map(|text| node_identity(text)).collect(),
        },
        GrantList {
            field: "TemplatedPolicies",
            merge_flag: None,
            grants: templates(requests, &template_flag, &template_file_flag),
        },
    ]
}

/// Returns the links to policies or roles from a pair of flags such as `-role-name` and `-role-id`.
fn links(requests: &Requests<'_>, noun: Noun, flag_prefix: &str) -> Result<Vec<Value>, Failure> {
    let stem = format!("{flag_prefix}{}", noun.name());
    let mut links = Vec::new();
    for name in requests.flags.list(&format!("{stem}-name")) {
        links.push(json!({ "Name": name }));
    }
    for id in requests.flags.list(&format!("{stem}-id")) {
        links.push(json!({ "ID": requests.full_id(noun, id)? }));
    }
    Ok(links)
}

fn service_identity(text: &str) -> Result<Value, Failure> {
    match *text.split(':').collect::<Vec<_>>() {
        [name] => Ok(json!({ "ServiceName": name })),
        [name, datacenters] => {
            let datacenters: Value = datacenters.split(',').collect();
            Ok(json!({ "ServiceName": name, "Datacenters": datacenters }))
        }
        _ => Err(Failure::text(format!(
            "Malformed -service-identity argument: {text:?}"
        ))),
    }
}

fn node_identity(text: &str) -> Result<Value, Failure> {
    match *text.split(':').collect::<Vec<_>>() {
        [name, datacenter] => Ok(json!({ "NodeName": name, "Datacenter": datacenter })),
        _ => Err(Failure::text(format!(
            "Malformed -node-identity argument: {text:?}"
        ))),
    }
}

/// Returns the templated policy that the flag `name_flag` names, followed by those in the file that
/// the flag `file_flag` names.
pub(super) fn templates(
    requests: &mut Requests<'_>,
    name_flag: &str,
    file_flag: &str,
) -> Result<Vec<Value>, Failure> {
    let flags = requests.flags;
    let mut policies = Vec::new();
    if let Some(name) = flags.given(name_flag) {
        policies.push(templated_policy(name, &variables(flags.list("var"), ':')?));
    }
    if let Some(file) = flags.given(file_flag) {
        add_templates_from_file(requests, file, &mut policies)?;
    }
    Ok(policies)
}

fn templated_policy(name: &str, variables: &Value) -> Value {
    json!({ "TemplateName": name, "TemplateVariables": variables })
}

/// Reads the `TemplatedPolicy` blocks of an HCL or JSON file, and appends them to `policies`.
fn add_templates_from_file(
    requests: &mut Requests<'_>,
    file: &str,
    policies: &mut Vec<Value>,
) -> Result<(), Failure> {
    let content = load_text(requests.console, &format!("@{file}"), "templated policies")?;
    let parsed = if content.trim_start().starts_with('{') {
        tribune_config::json::parse(&content)
    } else {
        tribune_config::hcl::parse(&content)
    };
    let root =
        parsed.map_err(|why| Failure::text(format!("{file}:{}: {}", why.position, why.message)))?;
    let Data::Object(blocks) = root.data else {
        return Ok(());
    };
    for block in blocks {
        let is_template = block.key.eq_ignore_ascii_case("TemplatedPolicy");
        let variables_by_name = match block.value.to_json() {
            Value::Object(fields) if is_template => fields,
            _ => {
                return Err(Failure::text(format!(
                    "{file}:{}: expected a block TemplatedPolicy",
                    block.position
                )));
            }
        };
        for (name, value) in variables_by_name {
            // If the file uses a templated policy several times, `value` is an array with one set
            // of variables for each use.
            let uses = match value {
                Value::Array(uses) => uses,
                single => vec![single],
            };
            for variables in uses {
                policies.push(templated_policy(&name, &variables));
            }
        }
    }
    Ok(())
}

/// Parses pairs such as `name:web` into a JSON object. Returns `null` if there are no pairs.
pub(super) fn variables(pairs: &[String], separator: char) -> Result<Value, Failure> {
    let mut object = Value::Null;
    for pair in pairs {
        let malformed = || {
            Failure::text(format!(
                "Malformed variable {pair:?}: write name{separator}VALUE"
            ))
        };
        let (name, value) = pair.split_once(separator).ok_or_else(malformed)?;
        // `object` starts as `Value::Null`. `serde_json` turns it into an empty object when a field
        // is first assigned.
        object[name] = value.into();
    }
    Ok(object)
}
