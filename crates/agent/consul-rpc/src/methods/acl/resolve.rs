//! Resolves a token, its roles and its policies for a Consul agent, which uses them to authorise
//! access to its local data. The agent calls `token`, and then fetches what the token links to.
//!
//! Whatever its version, the agent must reach the same verdict as the servers. So its token links
//! to one generated *merged policy*, with all rules that apply in this datacenter. Old agents do
//! not know templated policies, and when 1.8.7 merges two policies for one token, it changes what
//! the first allows for other tokens. An agent may still hold tokens from Consul's servers, so the
//! stored roles and policies are served too.
//!
//! Invariant: without `acl:read`, a token can see only its own roles and policies.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tribune_api::acl::{Credential, Link, Policy, Role, Token};
use tribune_api::decode::{Unknown, from_value};
use tribune_cluster::{Consistency, Read};
use tribune_consul_wire::{QueryMeta, Reply, RpcError};
use tribune_http_api::{Api, HttpError};
use tribune_http_server::reply::ErrorCause;
use tribune_ordering::CollectOrdered as _;
use tribune_sorted::SortedMap;
use tribune_state::acl::{
    AclKind, AclQuery, AclRow, Denial, Details, Grant, PolicyDetails, Resource, to_hcl,
};
use tribune_state::secret::HIDDEN;
use tribune_state::{Caller, Permissions, Source, query};

use crate::Context;
use crate::route::RouteRequest;

/// The maximum number of roles or policies that one call may request. Each of them costs a read.
const IDS_MAX: usize = 10_000;
/// The id of a merged policy, which combines all rules of a token, is this prefix followed by a
/// hash of the rules.
const MERGED_ID_PREFIX: &str = "merged-rules-";

/// Identifies the requested token, by its secret or by its accessor id.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct TokenName {
    #[serde(rename = "TokenID")]
    id: Credential,
    #[serde(rename = "TokenIDType")]
    kind: IdKind,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum IdKind {
    #[default]
    Secret,
    Accessor,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TokenReply<'a> {
    token: Option<Token>,
    /// True if the token's secret is hidden from the caller.
    redacted: bool,
    /// The datacenter that resolved the token. A Consul agent accepts a local token only if this is
    /// the datacenter in which the agent runs.
    source_datacenter: &'a str,
}

/// Replies with the requested token, or without one if it does not exist.
pub(super) async fn token(context: Context, name: TokenName) -> Result<Reply, RpcError> {
    let datacenter = &context.api.config.node.datacenter;
    // A Consul agent sets `allow_stale` when it fetches a token to enforce ACLs itself. A call
    // without that option is taken to come from a user of `/v1/acl/token/self`, who must see the
    // token as it is stored.
    let is_for_agent = context.options.allow_stale;
    let (token, meta) = match name.kind {
        IdKind::Accessor => by_accessor(&context, name.id.expose()).await?,
        IdKind::Secret => match by_secret(&context, &context.api, name.id.expose().into()).await? {
            Some((row, meta)) if is_for_agent => {
                (Some(token_for_agent(&context, &row, name.id).await?), meta)
            }
            Some((row, meta)) => (Some(in_api_form(&row)?), meta),
            None => (None, tribune_http_api::meta::Meta::unread().into()),
        },
    };
    let redacted = token
        .as_ref()
        .is_some_and(|token| token.secret_id.expose() == HIDDEN);
    Reply::with_meta(
        meta,
        &TokenReply {
            token,
            redacted,
            source_datacenter: datacenter,
        },
    )
}

/// Reads the token that has the accessor id `id`.
async fn by_accessor(context: &Context, id: &str) -> Result<(Option<Token>, QueryMeta), RpcError> {
    let response = RouteRequest::get(context, "/v1/acl/token")
        .name(id)
        .send()
        .await;
    let is_missing = response.reply.cause == Some(ErrorCause::MissingToken);
    let token = if is_missing {
        None
    } else {
        Some(response.json()?)
    };
    Ok((token, response.meta()))
}

/// Looks up a token by its secret, which is in `holder`.
///
/// Returns `None` for an empty secret. A Consul agent that wants the anonymous token asks for it
/// with the secret `anonymous`.
async fn by_secret(
    context: &Context,
    api: &Api,
    holder: Caller,
) -> Result<Option<(AclRow, QueryMeta)>, RpcError> {
    if holder.is_anonymous() {
        return Ok(None);
    }
    let is_unknown =
        |error: &HttpError| error.denial.as_ref().is_some_and(Denial::is_unknown_token);
    let mut options = context.read_options();
    options.read.caller = holder;
    let mut found = api.read(query::acl(AclQuery::OwnToken), &options).await;

    // A stale read can miss a token that has just been created. The calling Consul agent would then
    // cache "token not found", so repeat the read through the leader.
    if found.as_ref().is_err_and(is_unknown)
        && options.read.consistency == Consistency::Stale
        && api.cluster.contact().known_leader
    {
        options.read.consistency = Consistency::Default;
        found = api.read(query::acl(AclQuery::OwnToken), &options).await;
    }

    match found {
        Ok(rows) => Ok(rows
            .first()
            .map(|row| (row.clone(), api.meta(rows.shared(), &options).into()))),
        Err(error) if is_unknown(&error) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns a token in the form in which a Consul agent gets it to enforce ACLs: its policies, roles
/// and identities are replaced by one merged policy with all their rules.
async fn token_for_agent(
    context: &Context,
    row: &AclRow,
    secret: Credential,
) -> Result<Token, RpcError> {
    let permissions = context
        .api
        .cluster
        .permissions(Caller::Token(secret), Consistency::Stale)
        .await?;
    let id = merged_id(&permissions);
    Ok(Token {
        policies: vec![Link {
            name: id.clone(),
            id,
        }],
        roles: Vec::new(),
        service_identities: Vec::new(),
        node_identities: Vec::new(),
        templated_policies: Vec::new(),
        ..in_api_form(row)?
    })
}

/// The ids of the requested roles or policies.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Ids {
    #[serde(rename = "RoleIDs", alias = "PolicyIDs")]
    ids: BTreeSet<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RolesReply {
    roles: Vec<Role>,
}

/// Replies with the requested roles, which must belong to the caller's token.
pub(super) async fn roles(context: Context, Ids { ids }: Ids) -> Result<Reply, RpcError> {
    let (token, meta) = caller_token(&context, &ids).await?;
    let linked_roles = linked_ids(&token, AclKind::Role).collect_set();
    let rows = read_linked_rows(&context, AclKind::Role, ids, linked_roles).await?;
    let roles = rows.iter().map(in_api_form).collect::<Result<_, _>>()?;
    Reply::with_meta(meta, &RolesReply { roles })
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct PoliciesReply {
    policies: Vec<Policy>,
}

/// Replies with the requested ACL policies. A caller may ask for the stored policies that are
/// linked to its token or to one of the token's roles. It may also ask for the token's *merged
/// policy*, which Tribune generates by combining all rules of the token.
pub(super) async fn policies(context: Context, Ids { mut ids }: Ids) -> Result<Reply, RpcError> {
    let (token, meta) = caller_token(&context, &ids).await?;
    // Merged policies are generated rather than stored, so take their ids out of `ids`.
    let merged_ids: Vec<_> = ids
        .extract_if(.., |id| id.starts_with(MERGED_ID_PREFIX))
        .collect();
    let permissions = context
        .home
        .cluster
        .permissions(context.caller.clone(), Consistency::Stale)
        .await?;
    // A merged policy's id is a hash of the token's rules, so a different id means that the Consul
    // agent has cached an outdated token. A denial makes the agent fetch the token again.
    if merged_ids.iter().any(|id| *id != merged_id(&permissions)) {
        return Err(RpcError::Denied);
    }

    let stored_ids = ids;
    let mut linked_policies = linked_ids(&token, AclKind::Policy).collect_set();
    if !stored_ids.is_empty() {
        let role_ids: Vec<_> = linked_ids(&token, AclKind::Role).collect();
        for id in role_ids {
            if let Some(role) = stored_row(&context, AclKind::Role, id).await? {
                linked_policies.extend(linked_ids(&role, AclKind::Policy));
            }
        }
    }
    let mut rows = read_linked_rows(&context, AclKind::Policy, stored_ids, linked_policies).await?;

    let encode = async move {
        rows.extend(
            merged_ids
                .into_iter()
                .map(|id| merged_policy(id, &permissions)),
        );
        let policies = rows
            .into_iter()
            .map(policy_for_agent)
            .collect::<Result<_, _>>()?;
        Reply::with_meta(meta, &PoliciesReply { policies })
    };
    // A policy may have thousands of rules, so encoding it can take a long time.
    context.home.long_work.run(encode).await?
}

/// Converts an ACL policy for a Consul agent. The policy's text is regenerated from the rules that
/// this server has parsed, so that the agent cannot interpret the original text differently.
fn policy_for_agent(mut row: AclRow) -> Result<Policy, RpcError> {
    if let Details::Policy(policy) = &mut row.details {
        policy.text = to_hcl(&policy.rules);
        for datacenter in &mut policy.datacenters {
            datacenter.make_ascii_lowercase();
        }
    }
    in_api_form(&row)
}

/// Looks up the caller's ACL token, for a call that asks for roles or policies. `ids` are the
/// requested ids, and are only checked against `IDS_MAX`.
///
/// The token is looked up in this server's own datacenter (`context.home`), even if the call is
/// addressed to another one (`context.api`), because a local token exists only here.
async fn caller_token(
    context: &Context,
    ids: &BTreeSet<String>,
) -> Result<(AclRow, QueryMeta), RpcError> {
    if ids.len() > IDS_MAX {
        return Err(RpcError::failed(format!(
            "a token has more than {IDS_MAX} roles or policies"
        )));
    }
    // A call without a token uses the stored anonymous token, whose secret is `anonymous`.
    let holder = context.caller.or(&"anonymous".into());
    Ok(by_secret(context, &context.home, holder)
        .await?
        .ok_or(Denial::UnknownToken)?)
}

/// Returns the ids of the roles or policies (`wanted` says which) that a token or role refers to.
fn linked_ids(row: &AclRow, wanted: AclKind) -> impl Iterator<Item = String> {
    row.grants().iter().filter_map(move |grant| match grant {
        Grant::Link { kind, id, .. } if *kind == wanted => Some(id.clone()),
        _ => None,
    })
}

/// Reads the roles or policies whose ids are in `wanted`, and skips those that have been deleted.
///
/// `linked` holds the ids that the caller's token refers to, and the caller may read only those. If
/// it asks for any other role or policy that exists, the whole call is denied, which makes the
/// Consul agent fetch the token again. Leaving that role or policy out of the reply would be
/// harmful. The agent would conclude that it has been deleted, and would cache that conclusion for
/// every token that uses it.
async fn read_linked_rows(
    context: &Context,
    kind: AclKind,
    wanted: BTreeSet<String>,
    linked: BTreeSet<String>,
) -> Result<Vec<AclRow>, RpcError> {
    let mut rows = Vec::new();
    for id in wanted {
        match stored_row(context, kind, id).await? {
            Some(row) if linked.contains(&row.id) => rows.push(row),
            Some(_) => return Err(RpcError::Denied),
            None => {}
        }
    }
    Ok(rows)
}

/// Reads a role or a policy with the server's permissions rather than the caller's.
async fn stored_row(
    context: &Context,
    kind: AclKind,
    id: String,
) -> Result<Option<AclRow>, RpcError> {
    let consistency = context.options.consistency();
    let read = Read {
        consistency,
        // This marks the read as an agent's own work, which an overloaded server serves first.
        source: Source::Agent,
        ..Read::of(&Caller::Server)
    };
    let rows = context
        .home
        .cluster
        .read(query::acl(AclQuery::Get(kind, id)), read)
        .await?;
    Ok(rows.first().cloned())
}

/// Returns the id of a token's merged policy. Tokens with the same rules get the same id, so they
/// share one entry in the agent's cache.
fn merged_id(permissions: &Permissions) -> String {
    format!("{MERGED_ID_PREFIX}{:016x}", permissions.fingerprint())
}

/// Merges all rules of a token into one policy. Where two rules have the same target, the one whose
/// access level takes precedence is kept.
fn merged_policy(id: String, permissions: &Permissions) -> AclRow {
    let policies = permissions
        .rules()
        .map(|token| token.policies.as_slice())
        .unwrap_or_default();
    let mut merged = SortedMap::new();
    for rule in policies.iter().flat_map(|policy| policy.rules.iter()) {
        // `to_hcl` writes an intention rule into the block of the preceding rule. So it must sort
        // directly after the `service` rule with the same name.
        let is_intention = rule.resource == Resource::Intention;
        let sort_resource = if is_intention {
            Resource::Service
        } else {
            rule.resource
        };
        let strongest = merged
            .entry((sort_resource, &rule.name, rule.is_prefix, is_intention))
            .or_insert(rule);
        if rule.access > strongest.access {
            *strongest = rule;
        }
    }
    let rules = merged.into_values().cloned().collect();
    let policy = PolicyDetails {
        text: String::new(),
        rules,
        datacenters: Vec::new(),
    };
    AclRow {
        name: id.clone(),
        ..AclRow::new(&id, Details::Policy(policy))
    }
}

/// Converts a stored token, role or policy to the type that the API uses for it.
fn in_api_form<T: Default + DeserializeOwned>(row: &AclRow) -> Result<T, RpcError> {
    from_value(row.into(), Unknown::Ignore).map_err(|error| {
        RpcError::failed(format!(
            "cannot convert the {} {}: {error}",
            row.kind().noun(),
            row.id
        ))
    })
}
