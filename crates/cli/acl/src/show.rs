//! Prints tokens, policies, roles, auth methods and binding rules.
//!
//! Source: recording cli/acl.

use serde_json::{Value, json};
use tribune_api::json::decode_base64;
use tribune_api::visible;
use tribune_cli_base::output::wants_json;
use tribune_cli_base::{Console, Failure, Flag, Parsed, output};

use super::requests::{Noun, items, text};

pub(super) const META: Flag = Flag::bool("meta", "Also show the hash and the indexes.");

pub(super) fn one(
    console: &mut Console,
    flags: &Parsed,
    noun: Noun,
    row: &Value,
) -> Result<(), Failure> {
    let escaped = with_escaped_line_breaks(row);
    let shown = if flags.bool("expanded") {
        fields(flags, noun, &escaped) + &expanded(&escaped)
    } else {
        whole(flags, noun, &escaped)
    };
    print(console, flags, &in_go_order(noun, row), &shown)
}

pub(super) fn list(
    console: &mut Console,
    flags: &Parsed,
    noun: Noun,
    rows: &Value,
) -> Result<(), Failure> {
    let entry = |row: &Value| {
        let title = if noun == Noun::BindingRule {
            "ID"
        } else {
            "Name"
        };
        let all = whole(flags, noun, row);
        let lines = all
            .lines()
            .filter(|line| !line.starts_with(&format!("{title}:")));
        let lines: String = lines.map(|line| format!("   {line}\n")).collect();
        if noun == Noun::Token {
            all
        } else {
            format!("{}:\n{lines}", text(row, title))
        }
    };
    let entries: Vec<String> = items(&with_escaped_line_breaks(rows))
        .iter()
        .map(entry)
        .collect();
    let separator = if noun == Noun::Token { "\n" } else { "" };
    let shown = entries.join(separator);
    print(
        console,
        flags,
        &items(rows)
            .iter()
            .map(|row| in_go_order(noun, row))
            .collect(),
        &shown,
    )
}

/// A copy with line breaks escaped, except in `Rules` and `Config`.
fn with_escaped_line_breaks(value: &Value) -> Value {
    match value {
        Value::String(text) => visible::line(text).into_owned().into(),
        Value::Array(items) => items.iter().map(with_escaped_line_breaks).collect(),
        Value::Object(fields) => {
            let escaped = fields.iter().map(|(name, field)| match name.as_str() {
                "Rules" | "Config" => (name.clone(), field.clone()),
                _ => (name.clone(), with_escaped_line_breaks(field)),
            });
            Value::Object(escaped.collect())
        }
        other => other.clone(),
    }
}

/// Prints one of two forms, by the flag `-format`.
pub(super) fn print(
    console: &mut Console,
    flags: &Parsed,
    json: &Value,
    text: &str,
) -> Result<(), Failure> {
    if wants_json(flags)? {
        output::json(console, json);
    } else {
        console.print(text);
    }
    Ok(())
}

fn in_go_order(noun: Noun, row: &Value) -> Value {
    let mut shown = match noun {
        Noun::Token => json!({ "CreateIndex": 0, "ModifyIndex": 0 }),
        Noun::Policy if row.get("Rules").is_some() => {
            json!({ "ID": "", "Name": "", "Description": "", "Rules": "", "Datacenters": null })
        }
        _ => json!({}),
    };
    for (name, value) in row
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, _)| noun != Noun::Token || *name != "ID")
    {
        shown[name] = value.clone();
    }
    shown
}

fn whole(flags: &Parsed, noun: Noun, row: &Value) -> String {
    let mut shown = fields(flags, noun, row);
    for (title, field) in GRANTS {
        let lines = items(&row[field])
            .iter()
            .map(|grant| indent(&grant_line(field, grant), "   "));
        shown += &section(title, lines.collect());
    }
    if let Some(name) = row["BindVars"]["name"].as_str() {
        shown += &format!("BindVars:\n   Name: {name}\n");
    }
    if let Some(rules) = row["Rules"].as_str() {
        shown += &format!("Rules:\n{rules}\n");
    }
    if let Some(config) = row.get("Config") {
        shown += &format!("Config:\n{config:#}\n");
    }
    shown
}

/// A label that ends with `?` is left out if its field is absent.
fn fields(flags: &Parsed, noun: Noun, row: &Value) -> String {
    let (width, labels): (_, &[&str]) = match noun {
        Noun::Policy => (14, &["ID", "Name", "Description", "Datacenters"]),
        Noun::Role => (14, &["ID", "Name", "Description"]),
        Noun::Token => (
            18,
            &[
                "AccessorID",
                "SecretID",
                "Name?",
                "Description",
                "Local",
                "Auth Method?",
                "Create Time",
                "Expiration Time?",
            ],
        ),
        Noun::Method => (
            15,
            &[
                "Name",
                "Type",
                "DisplayName?",
                "Description",
                "MaxTokenTTL?",
                "TokenLocality?",
            ],
        ),
        Noun::BindingRule => (
            14,
            &[
                "ID",
                "AuthMethod",
                "Description",
                "BindType",
                "BindName",
                "Selector",
            ],
        ),
    };
    let meta = ["Hash?", "Create Index", "Modify Index"]
        .iter()
        .filter(|_| flags.bool("meta"));
    let line = |label: &&str| {
        let value = match &row[label.replace([' ', '?'], "")] {
            Value::Null if label.ends_with('?') => return None,
            Value::String(time) if label.contains("Time") => {
                time.replace('T', " ").replace('Z', " +0000 UTC")
            }
            Value::String(hash) if *label == "Hash?" => format!("{:x}", decode_base64(hash).ok()?),
            Value::String(text) => text.clone(),
            list @ (Value::Null | Value::Array(_)) => joined(list, ""),
            other => other.to_string(),
        };
        Some(format!("{:width$}{value}\n", label.replace('?', "") + ":"))
    };
    labels.iter().chain(meta).filter_map(line).collect()
}

const GRANTS: [(&str, &str); 5] = [
    ("Policies", "Policies"),
    ("Roles", "Roles"),
    ("Service Identities", "ServiceIdentities"),
    ("Node Identities", "NodeIdentities"),
    ("Templated Policies", "TemplatedPolicies"),
];

fn grant_line(field: &str, grant: &Value) -> String {
    let of = |name| text(grant, name);
    let datacenters = joined(&grant["Datacenters"], "all");
    match field {
        "ServiceIdentities" => format!("{} (Datacenters: {datacenters})", of("ServiceName")),
        "NodeIdentities" => format!("{} (Datacenter: {})", of("NodeName"), of("Datacenter")),
        "TemplatedPolicies" => {
            let name = grant["TemplateVariables"]["name"]
                .as_str()
                .map(|name| format!("\n   Name: {name}"));
            format!(
                "{}{}\n   Datacenters: {datacenters}",
                of("TemplateName"),
                name.unwrap_or_default()
            )
        }
        _ => format!("{} - {}", of("ID"), of("Name")),
    }
}

/// A token's grants with their rules, and the defaults of the agent.
fn expanded(token: &Value) -> String {
    format!(
        "{}=== End of Authorizer Layer 0: Token ===\n\
         === Start of Authorizer Layer 2: Agent Configuration Defaults (Inherited) ===\n\
         Description: Defined at request-time by the agent that resolves the ACL token; other \
         agents may have different configuration defaults\nResolved By Agent: {}\n\n\
         Default Policy: {}\n\tDescription: Backstop rule used if no preceding layer has a \
         matching rule (refer to default_policy option in agent configuration)\n\n\
         Down Policy: {}\n\tDescription: Defines what to do if this Token's information cannot be \
         read from the primary_datacenter (refer to down_policy option in agent configuration)\n",
        with_rules(token, token),
        token["ResolvedByAgent"],
        text(token, "AgentACLDefaultPolicy"),
        text(token, "AgentACLDownPolicy"),
    )
}

/// The grants of the token, or of one of its roles.
fn with_rules(token: &Value, holder: &Value) -> String {
    let block = |field: &str, grant: &Value| {
        let all = items(&token["ExpandedPolicies"])
            .iter()
            .chain(items(&token["ExpandedRoles"]));
        let row = all.into_iter().find(|row| is_source(field, grant, row))?;
        let (head, id) = match field {
            "Policies" => (format!("Policy Name: {}", text(row, "Name")), true),
            "Roles" => (format!("Role Name: {}", text(row, "Name")), true),
            _ => (format!("Name: {}", grant_line(field, grant)), false),
        };
        let id = if id {
            format!("ID: {}\n", text(row, "ID"))
        } else {
            String::new()
        };
        let rest = match row["Rules"].as_str() {
            Some(rules) => section(
                "Rules",
                indent(&format!("{}\n\n", rules.trim_start()), "\t"),
            ),
            None => with_rules(token, row),
        };
        let body = indent(
            &format!("{id}Description: {}\n{rest}", text(row, "Description")),
            "\t",
        );
        Some(indent(&format!("{head}\n{body}"), "\t"))
    };
    GRANTS
        .map(|(title, field)| {
            section(
                title,
                items(&holder[field])
                    .iter()
                    .filter_map(|grant| block(field, grant))
                    .collect(),
            )
        })
        .concat()
}

/// The answer does not say which policy an identity has, but that policy names both.
fn is_source(field: &str, grant: &Value, row: &Value) -> bool {
    let (template, name) = match field {
        "ServiceIdentities" => ("builtin/service", &grant["ServiceName"]),
        "NodeIdentities" => ("builtin/node", &grant["NodeName"]),
        "TemplatedPolicies" => (
            text(grant, "TemplateName"),
            &grant["TemplateVariables"]["name"],
        ),
        _ => return row["ID"] == grant["ID"],
    };
    text(row, "Description").ends_with(template)
        && (name.is_null() || text(row, "Rules").contains(&name.to_string()))
}

fn section(title: &str, body: String) -> String {
    if body.is_empty() {
        body
    } else {
        format!("{title}:\n{body}")
    }
}

fn indent(text: &str, by: &str) -> String {
    text.lines()
        .map(|line| format!("{}{line}\n", if line.is_empty() { "" } else { by }))
        .collect()
}

fn joined(list: &Value, if_empty: &str) -> String {
    let texts: Vec<_> = items(list).iter().filter_map(Value::as_str).collect();
    if texts.is_empty() {
        if_empty.to_owned()
    } else {
        texts.join(", ")
    }
}
