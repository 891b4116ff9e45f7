//! The flags that give permissions to a token or role.

use serde_json::{Value, json};
use tribune_cli_base::input::load_text;
use tribune_cli_base::{Failure, Flag};

use super::requests::{Noun, Requests, items};

/// These flags, and those that tokens and roles share.
macro_rules! with_grants {
    ($($flag:expr),* $(,)?) => {
        &[
            $($flag,)*
            Flag::text("description", "A human-readable description."),
            Flag::list("policy-id", "A policy, by its id. May be repeated."),
            Flag::list("policy-name", "A policy, by its name."),
            Flag::list("service-identity", "The permissions of a service: NAME or NAME:DC1,DC2."),
            Flag::list("node-identity", "The permissions of a node's agent: NAME:DATACENTER."),
            Flag::list("var", "The variable of the templated policy: name:VALUE."),
            FORMAT_FLAG,
            META,
        ]
    };
}
pub(super) use with_grants;

pub(super) const TEMPLATE: Flag =
    Flag::text("templated-policy", "A templated policy, by its name.");
pub(super) const TEMPLATE_FILE: Flag = Flag::text(
    "templated-policy-file",
    "A file with templated policies, in HCL or JSON.",
);
pub(super) const APPEND_TEMPLATE: Flag =
    Flag::text("append-templated-policy", "Adds a templated policy.");
pub(super) const APPEND_TEMPLATE_FILE: Flag = Flag::text(
    "append-templated-policy-file",
    "Adds the templated policies in a file.",
);
pub(super) const REPLACE_TEMPLATE: Flag = Flag::text(
    "replace-templated-policy",
    "Replaces all templated policies with this one.",
);
pub(super) const REPLACE_TEMPLATE_FILE: Flag = Flag::text(
    "replace-templated-policy-file",
    "Replaces all templated policies with the ones in a file.",
);

/// Puts the grants of the flags into a token or role. False if there are none. A plain flag
/// replaces the grants of its kind, unless `adds` says otherwise.
pub(super) fn fill(
    requests: &mut Requests<'_>,
    object: &mut Value,
    adds: bool,
) -> Result<bool, Failure> {
    let flags = requests.flags;
    let mut has_any = false;
    for prefix in ["", "replace-", "append-"] {
        let list = |name: &str| flags.list(&format!("{prefix}{name}")).iter();
        let links = |noun, word: &str| {
            let by_id = list(&format!("{word}-id"))
                .map(|id| Ok(json!({ "ID": requests.whole_id(noun, id)? })));
            list(&format!("{word}-name"))
                .map(|name| Ok(json!({ "Name": name })))
                .chain(by_id)
                .collect()
        };
        let all: [(_, _, Result<Vec<Value>, Failure>); 5] = [
            ("Policies", "merge-policies", links(Noun::Policy, "policy")),
            ("Roles", "merge-roles", links(Noun::Role, "role")),
            (
                "ServiceIdentities",
                "merge-service-identities",
                list("service-identity").map(|text| service(text)).collect(),
            ),
            (
                "NodeIdentities",
                "merge-node-identities",
                list("node-identity").map(|text| node(text)).collect(),
            ),
            (
                "TemplatedPolicies",
                "",
                templates(
                    requests,
                    &format!("{prefix}templated-policy"),
                    &format!("{prefix}templated-policy-file"),
                ),
            ),
        ];
        for (field, merge_flag, new) in all {
            let new = new?;
            let adds = prefix == "append-" || prefix.is_empty() && (adds || flags.bool(merge_flag));
            if !new.is_empty() {
                has_any = true;
                object[field] = items(&object[field])
                    .iter()
                    .filter(|_| adds)
                    .cloned()
                    .chain(new)
                    .collect();
            }
        }
    }
    Ok(has_any)
}

fn service(text: &str) -> Result<Value, Failure> {
    match *text.split(':').collect::<Vec<_>>() {
        [name] => Ok(json!({ "ServiceName": name })),
        [name, all] => {
            Ok(json!({ "ServiceName": name, "Datacenters": Value::from_iter(all.split(',')) }))
        }
        _ => Err(Failure::text(format!(
            "Malformed -service-identity argument: {text:?}"
        ))),
    }
}

fn node(text: &str) -> Result<Value, Failure> {
    match *text.split(':').collect::<Vec<_>>() {
        [name, datacenter] => Ok(json!({ "NodeName": name, "Datacenter": datacenter })),
        _ => Err(Failure::text(format!(
            "Malformed -node-identity argument: {text:?}"
        ))),
    }
}

/// The templated policies of a flag with a name, and of one with a file.
pub(super) fn templates(
    requests: &mut Requests<'_>,
    name_flag: &str,
    file_flag: &str,
) -> Result<Vec<Value>, Failure> {
    let flags = requests.flags;
    let mut all = Vec::new();
    let template =
        |name: &str, vars: Value| json!({ "TemplateName": name, "TemplateVariables": vars });
    if let Some(name) = flags.given(name_flag) {
        all.push(template(name, variables(flags.list("var"), ':')?));
    }
    let Some(file) = flags.given(file_flag) else {
        return Ok(all);
    };
    let content = load_text(requests.console, &format!("@{file}"), "templated policies")?;
    let root = if content.trim_start().starts_with('{') {
        tribune_config::json::parse(&content)
    } else {
        tribune_config::hcl::parse(&content)
    };
    let root =
        root.map_err(|why| Failure::text(format!("{file}:{}: {}", why.position, why.message)))?;
    let tribune_config::value::Data::Object(blocks) = root.data else {
        return Ok(all);
    };
    for block in blocks {
        let (true, Value::Object(named)) = (
            block.key.eq_ignore_ascii_case("TemplatedPolicy"),
            block.value.to_json(),
        ) else {
            return Err(Failure::text(format!(
                "{file}:{}: expected a block TemplatedPolicy",
                block.position
            )));
        };
        for (name, value) in named {
            let each = if let Value::Array(each) = value {
                each
            } else {
                vec![value]
            };
            all.extend(each.into_iter().map(|variables| template(&name, variables)));
        }
    }
    Ok(all)
}

/// Null without any.
pub(super) fn variables(pairs: &[String], separator: char) -> Result<Value, Failure> {
    let mut all = Value::Null;
    for pair in pairs {
        let malformed = || {
            Failure::text(format!(
                "Malformed variable {pair:?}: write name{separator}VALUE"
            ))
        };
        let (name, value) = pair.split_once(separator).ok_or_else(malformed)?;
        all[name] = value.into();
    }
    Ok(all)
}
