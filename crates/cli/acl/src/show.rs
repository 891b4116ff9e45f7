//! Prints tokens, policies, roles, auth methods and binding rules.
//!
//! A *row* is one such object as JSON, and its `Noun` says which kind it is. A *grant* is something
//! that gives a token or role its permissions: a policy, a role, an identity or a template.
//!
//! `one` and `list` print either the JSON, or the text that `describe` makes of a row. With
//! `-expanded`, a token's grants are shown with their ACL rules, which `grants_with_rules` looks
//! up.
//!
//! Source: recording cli/acl.

use serde_json::{Value, json};
use tribune_api::json::decode_base64;
use tribune_api::visible;
use tribune_cli_base::output::wants_json;
use tribune_cli_base::{Console, Failure, Flag, Parsed, output};

use super::requests::{Noun, items, text};

pub(super) const META: Flag = Flag::bool("meta", "Also show the hash and the Raft indexes.");

/// The heading and the JSON field of each list of grants that a token or role can have.
const GRANTS: [(&str, &str); 5] = [
    ("Policies", "Policies"),
    ("Roles", "Roles"),
    ("Service Identities", "ServiceIdentities"),
    ("Node Identities", "NodeIdentities"),
    ("Templated Policies", "TemplatedPolicies"),
];

/// Prints one object, as text or as JSON.
pub(super) fn one(
    console: &mut Console,
    flags: &Parsed,
    noun: Noun,
    row: &Value,
) -> Result<(), Failure> {
    let escaped = with_escaped_line_breaks(row);
    let description = if flags.bool("expanded") {
        simple_fields(flags, noun, &escaped) + &expanded(&escaped)
    } else {
        describe(flags, noun, &escaped)
    };
    print(console, flags, &in_go_order(noun, row), &description)
}

/// Prints a list of objects, as text or as JSON.
pub(super) fn list(
    console: &mut Console,
    flags: &Parsed,
    noun: Noun,
    rows: &Value,
) -> Result<(), Failure> {
    let escaped = with_escaped_line_breaks(rows);
    let entries: Vec<String> = items(&escaped)
        .iter()
        .map(|row| list_entry(flags, noun, row))
        .collect();
    let separator = if noun == Noun::Token { "\n" } else { "" };
    let json: Value = items(rows)
        .iter()
        .map(|row| in_go_order(noun, row))
        .collect();
    print(console, flags, &json, &entries.join(separator))
}

/// Formats one object of a list. Except for a token, its name or id is a heading, and its other
/// fields are indented below that.
fn list_entry(flags: &Parsed, noun: Noun, row: &Value) -> String {
    let description = describe(flags, noun, row);
    let heading_field = match noun {
        Noun::Token => return description,
        Noun::BindingRule => "ID",
        _ => "Name",
    };
    let heading_label = format!("{heading_field}:");
    let mut entry = format!("{}:\n", text(row, heading_field));
    for line in description.lines() {
        if !line.starts_with(&heading_label) {
            entry += &format!("   {line}\n");
        }
    }
    entry
}

/// Returns a copy of `value` with line breaks escaped, so that a name cannot fake a line of output.
/// `Rules` and `Config` are meant to span several lines, and stay as they are.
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

/// Prints `json` if `-format=json` is given, and `text` otherwise.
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

/// Returns an object with the fields, and the order of fields, that Consul's CLI prints as JSON.
fn in_go_order(noun: Noun, row: &Value) -> Value {
    // Fields keep the order in which they were first inserted, so these placeholders come first.
    let mut object = match noun {
        Noun::Token => json!({ "CreateIndex": 0, "ModifyIndex": 0 }),
        Noun::Policy if row.get("Rules").is_some() => {
            json!({ "ID": "", "Name": "", "Description": "", "Rules": "", "Datacenters": null })
        }
        _ => json!({}),
    };
    for (name, value) in row.as_object().into_iter().flatten() {
        // The response to a bootstrap repeats the token's secret in the extra field `ID`.
        if noun == Noun::Token && name == "ID" {
            continue;
        }
        object[name] = value.clone();
    }
    object
}

/// Formats an object as text: its simple fields, its grants, and its rules or configuration.
fn describe(flags: &Parsed, noun: Noun, row: &Value) -> String {
    let mut formatted = simple_fields(flags, noun, row);
    for (title, list_name) in GRANTS {
        let lines = items(&row[list_name])
            .iter()
            .map(|grant| indent(&grant_line(list_name, grant), "   "));
        formatted += &section(title, lines.collect());
    }
    if let Some(name) = row["BindVars"]["name"].as_str() {
        formatted += &format!("BindVars:\n   Name: {name}\n");
    }
    if let Some(rules) = row["Rules"].as_str() {
        formatted += &format!("Rules:\n{rules}\n");
    }
    if let Some(config) = row.get("Config") {
        formatted += &format!("Config:\n{config:#}\n");
    }
    formatted
}

/// Formats the simple fields of an object as `Label: value` lines.
fn simple_fields(flags: &Parsed, noun: Noun, row: &Value) -> String {
    let caption_width: usize = match noun {
        Noun::Policy | Noun::Role | Noun::BindingRule => 14,
        Noun::AuthMethod => 15,
        Noun::Token => 18,
    };
    let mut labels = labels_of(noun).to_vec();
    if flags.bool("meta") {
        labels.extend(["Hash?", "Create Index", "Modify Index"]);
    }
    let mut formatted = String::new();
    for label in labels {
        if let Some(value) = field_value(row, label) {
            let caption = label.replace('?', "") + ":";
            formatted += &format!("{caption:caption_width$}{value}\n");
        }
    }
    formatted
}

/// Returns the labels of an ACL object's simple fields, in the order in which they are printed. A
/// label is the name of a JSON field, possibly with spaces. If it ends with `?`, its line is left
/// out when the object lacks the field.
fn labels_of(noun: Noun) -> &'static [&'static str] {
    match noun {
        Noun::Policy => &["ID", "Name", "Description", "Datacenters"],
        Noun::Role => &["ID", "Name", "Description"],
        Noun::Token => &[
            "AccessorID",
            "SecretID",
            "Name?",
            "Description",
            "Local",
            "Auth Method?",
            "Create Time",
            "Expiration Time?",
        ],
        Noun::AuthMethod => &[
            "Name",
            "Type",
            "DisplayName?",
            "Description",
            "MaxTokenTTL?",
            "TokenLocality?",
        ],
        Noun::BindingRule => &[
            "ID",
            "AuthMethod",
            "Description",
            "BindType",
            "BindName",
            "Selector",
        ],
    }
}

/// Formats the field of `row` that `label` names. Returns `None` if its line should be left out.
///
/// The field's name is the label without spaces. A final `?` marks a line that is left out if the
/// field is missing. Times are printed as in Go, and the hash in hexadecimal.
fn field_value(row: &Value, label: &str) -> Option<String> {
    let field = label.replace([' ', '?'], "");
    let is_optional = label.ends_with('?');
    let is_time = label.contains("Time");
    let value = match &row[field] {
        Value::Null if is_optional => return None,
        Value::String(time) if is_time => time.replace('T', " ").replace('Z', " +0000 UTC"),
        Value::String(hash) if label == "Hash?" => format!("{:x}", decode_base64(hash).ok()?),
        Value::String(text) => text.clone(),
        list @ (Value::Null | Value::Array(_)) => joined(list, ""),
        other => other.to_string(),
    };
    Some(value)
}

/// Formats the summary of one grant from the list `list_name`, such as `Policies`.
fn grant_line(list_name: &str, grant: &Value) -> String {
    let text_of = |name| text(grant, name);
    let datacenters = joined(&grant["Datacenters"], "all");
    match list_name {
        "ServiceIdentities" => format!("{} (Datacenters: {datacenters})", text_of("ServiceName")),
        "NodeIdentities" => format!(
            "{} (Datacenter: {})",
            text_of("NodeName"),
            text_of("Datacenter")
        ),
        "TemplatedPolicies" => {
            let name = grant["TemplateVariables"]["name"]
                .as_str()
                .map(|name| format!("\n   Name: {name}"));
            format!(
                "{}{}\n   Datacenters: {datacenters}",
                text_of("TemplateName"),
                name.unwrap_or_default()
            )
        }
        _ => format!("{} - {}", text_of("ID"), text_of("Name")),
    }
}

/// Formats what `-expanded` adds: the token's grants with their rules, and the agent's default
/// policies.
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
        grants_with_rules(token, token),
        token["ResolvedByAgent"],
        text(token, "AgentACLDefaultPolicy"),
        text(token, "AgentACLDownPolicy"),
    )
}

/// Formats the policies, roles and identities that are attached to `holder`, each with its ACL
/// rules. `holder` is either `token` or one of its roles. The rules come from `token`, which must
/// have been fetched with the parameter `expanded`.
fn grants_with_rules(token: &Value, holder: &Value) -> String {
    let mut formatted = String::new();
    for (title, list_name) in GRANTS {
        let blocks = items(&holder[list_name])
            .iter()
            .filter_map(|grant| grant_with_rules(token, list_name, grant));
        formatted += &section(title, blocks.collect());
    }
    formatted
}

/// Formats one grant from the list `list_name`, such as `Policies`, together with its ACL rules.
/// Returns `None` if the `ExpandedPolicies` and `ExpandedRoles` of `token` do not have it.
fn grant_with_rules(token: &Value, list_name: &str, grant: &Value) -> Option<String> {
    let policies = items(&token["ExpandedPolicies"]);
    let roles = items(&token["ExpandedRoles"]);
    let row = policies
        .iter()
        .chain(roles)
        .find(|row| is_expansion_of(list_name, grant, row))?;
    let heading = match list_name {
        "Policies" => format!("Policy Name: {}", text(row, "Name")),
        "Roles" => format!("Role Name: {}", text(row, "Name")),
        _ => format!("Name: {}", grant_line(list_name, grant)),
    };
    let mut body = String::new();
    if matches!(list_name, "Policies" | "Roles") {
        body += &format!("ID: {}\n", text(row, "ID"));
    }
    body += &format!("Description: {}\n", text(row, "Description"));
    if let Some(rules) = row["Rules"].as_str() {
        let rules = format!("{}\n\n", rules.trim_start());
        body += &section("Rules", indent(&rules, "\t"));
    } else {
        // A role has no ACL rules of its own. Show the rules of the policies, identities and
        // templates that are attached to the role instead.
        body += &grants_with_rules(token, row);
    }
    let body = indent(&body, "\t");
    Some(indent(&format!("{heading}\n{body}"), "\t"))
}

/// Returns true if `grant`, from the list `list_name`, refers to the policy or role in `row`.
///
/// Policies and roles are matched by id. An identity or a templated policy has no id, and stands
/// for a policy that the server generates from a template. That policy's description ends with the
/// template's name, and its rules mention the name of the service or node.
fn is_expansion_of(list_name: &str, grant: &Value, row: &Value) -> bool {
    let (template, name) = match list_name {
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

/// Puts a title above `body`, unless `body` is empty.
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

/// Joins the strings of a JSON list with commas. Returns `if_empty` if there are none.
fn joined(list: &Value, if_empty: &str) -> String {
    let texts: Vec<_> = items(list).iter().filter_map(Value::as_str).collect();
    if texts.is_empty() {
        if_empty.to_owned()
    } else {
        texts.join(", ")
    }
}
