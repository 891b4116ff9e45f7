//! The HTTP handlers that read ACL objects: tokens, policies, roles, auth methods and binding
//! rules. Each object is stored as an `AclRow`. A *grant* is something that gives a token or a role
//! its permissions: a link to a policy or a role, a service or node identity, or a policy template.

use std::collections::HashSet;
use std::sync::Arc;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use tribune_api::flags::parse_bool;
use tribune_base::clock::wall_ms;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError};
use tribune_http_server::Reply;
use tribune_state::acl::templates::{SERVICE, Template};
use tribune_state::acl::{AclKind, AclQuery, AclRow, AclTables, Denial, Grant, wire_token};
use tribune_state::query;

use super::{id_of, linked_rows, merged, not_found};

/// Reads the object whose id is in the path.
pub async fn one(api: Arc<Api>, call: Call, kind: AclKind) -> Result<Reply, HttpError> {
    read(&api, &call, kind, AclQuery::Get(kind, id_of(&call, kind)?)).await
}

/// Reads the object whose name is in the path.
pub async fn named(api: Arc<Api>, call: Call, kind: AclKind) -> Result<Reply, HttpError> {
    let name = call.rest_or(&format!("Missing {} Name", kind.noun()))?;
    // Consul's Go client percent-encodes the name twice, so decode it a second time.
    let name = percent_encoding::percent_decode_str(&name)
        .decode_utf8_lossy()
        .into_owned();
    read(&api, &call, kind, AclQuery::Named(kind, name)).await
}

/// Reads the token with which the request was made.
pub async fn own_token(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    if call.caller.is_anonymous() {
        return Err(not_found(AclKind::Token));
    }
    match read(&api, &call, AclKind::Token, AclQuery::OwnToken).await {
        Err(error) if error.denial.as_ref().is_some_and(Denial::is_unknown_token) => {
            Err(not_found(AclKind::Token))
        }
        answer => answer,
    }
}

async fn read(api: &Api, call: &Call, kind: AclKind, which: AclQuery) -> Result<Reply, HttpError> {
    let options = Options::parse(call, &api.config)?;
    let is_expanded = matches!(which, AclQuery::Get(AclKind::Token, _))
        && call
            .params
            .find("expanded")
            .is_some_and(|text| parse_bool(text) != Some(false));
    let rows = api.read(query::acl(which), &options).await?;
    let row = unexpired(&rows).next().ok_or_else(|| not_found(kind))?;
    let json = if is_expanded {
        expanded(api, &linked_rows(api, &call.caller).await?, row)
    } else {
        row.into()
    };
    Ok(api
        .meta(rows.shared(), &options)
        .put(Reply::json(&json, api.layout(&call.params))))
}

/// Builds the JSON of a token together with its policies, its roles and this agent's ACL defaults.
fn expanded(api: &Api, tables: &AclTables, token: &AclRow) -> Value {
    let mut policies = Vec::new();
    let mut roles = Vec::new();
    let mut seen = HashSet::new();
    for grant in tables.all_grants(token) {
        let is_new = seen.insert(grant);
        if !is_new {
            continue;
        }
        if let Some(row) = tables.linked(grant) {
            let same_kind = if row.kind() == AclKind::Role {
                &mut roles
            } else {
                &mut policies
            };
            same_kind.push(Value::from(&**row));
        }
        if let Some((template_name, variable, _datacenters)) = grant.template()
            && let Some(template) = Template::named(template_name)
        {
            policies.push(super::templates::policy(template, variable));
        }
    }
    let extra_fields = json!({
        "ExpandedPolicies": policies, "ExpandedRoles": roles,
        "NamespaceDefaultPolicyIDs": null, "NamespaceDefaultRoleIDs": null,
        "AgentACLDefaultPolicy": api.config.security.acl_default_policy,
        "AgentACLDownPolicy": api.config.security.acl_down_policy,
        "ResolvedByAgent": api.config.node.name,
    });
    merged(extra_fields, token.into())
}

pub async fn list(api: Arc<Api>, call: Call, kind: AclKind) -> Result<Reply, HttpError> {
    let options = Options::parse(&call, &api.config)?;
    let supported_filters: &[&str] = match kind {
        AclKind::Token => &["policy", "role", "authmethod", "servicename"],
        AclKind::Role => &["policy"],
        AclKind::BindingRule => &["authmethod"],
        AclKind::Policy | AclKind::Method => &[],
    };
    let given_filters: Vec<_> = supported_filters
        .iter()
        .filter(|name| !call.params.get(name).is_empty())
        .collect();
    if given_filters.len() > 1 {
        return Err(HttpError::rejected(
            "can only filter by one of policy, role, serviceName, or methodName at a time",
        ));
    }
    let rows = api.read(query::acl(AclQuery::List(kind)), &options).await?;
    let wanted = unexpired(&rows).filter(|row| {
        given_filters
            .iter()
            .all(|name| matches_parameter(row, name, call.params.get(name)))
    });
    let layout = api.layout(&call.params);
    let reply = match kind {
        AclKind::Token => Reply::json(&TokenList(wanted.collect()), layout),
        _ => Reply::json(&wanted.map(summary).collect::<Vec<_>>(), layout),
    };
    Ok(api.meta(rows.shared(), &options).put(reply))
}

/// Serializes tokens by converting one at a time, so that only the JSON output takes memory.
struct TokenList<'a>(Vec<&'a AclRow>);

impl Serialize for TokenList<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().copied().filter_map(wire_token))
    }
}

/// Returns whether a row passes the list filter `parameter=wanted`.
fn matches_parameter(row: &AclRow, parameter: &str, wanted: &str) -> bool {
    if parameter == "authmethod" && row.method().eq_ignore_ascii_case(wanted) {
        return true;
    }
    row.grants()
        .iter()
        .any(|grant| grant_matches(grant, parameter, wanted))
}

fn grant_matches(grant: &Grant, parameter: &str, wanted: &str) -> bool {
    if let Grant::Link { kind, id, .. } = grant {
        // This grant refers to a policy or a role. It matches the filter `?policy=<id>` or
        // `?role=<id>` respectively. `kind.noun()` is the name of that query parameter.
        return parameter == kind.noun() && id.eq_ignore_ascii_case(wanted);
    }
    let Some((SERVICE, service_name, _datacenters)) = grant.template() else {
        return false;
    };
    parameter == "servicename" && service_name.eq_ignore_ascii_case(wanted)
}

/// The position at which the field `Datacenters` is inserted into a policy's JSON object, so that a
/// list of policies has its fields in the same order as in Consul's response.
const DATACENTERS_POSITION: usize = 3;

/// Builds the JSON of a row for a list, which leaves out the long fields `Config` and `Rules`.
fn summary(row: &AclRow) -> Value {
    let mut json = Value::from(row);
    if let Value::Object(fields) = &mut json {
        fields.shift_remove("Config");
        let is_policy = fields.shift_remove("Rules").is_some();
        if is_policy && !fields.contains_key("Datacenters") {
            fields.shift_insert(DATACENTERS_POSITION, "Datacenters".to_owned(), Value::Null);
        }
    }
    json
}

pub(super) fn unexpired(rows: &[AclRow]) -> impl Iterator<Item = &AclRow> {
    let now_ms = wall_ms();
    rows.iter().filter(move |row| !row.has_expired(now_ms))
}
