//! Checks a row against the others before it is stored, and fills in what an update leaves out.
//!
//! Source: recordings acl/basic, acl/login; Consul 2.1 documentation, "ACL HTTP API".

use tribune_api::duration::GoDuration;
use tribune_sorted::SortedSet;

use super::error::{AclWriteError, IdError};
use super::templates::{MANAGEMENT_ID, READ_ONLY_ID, Template};
use super::{AclKind, AclRow, AclTables, Details, Grant, TokenDetails};
use crate::level::{LEVEL_EXPIRY, Level};

/// Ids that begin with this are for built-in rows.
pub(super) const RESERVED: &str = "00000000-0000-0000-0000-0000000000";
pub(super) const TOKEN_TTL_MIN: GoDuration = GoDuration::from_secs(60);
const NS_PER_MS: i64 = 1_000_000;

/// A UUID with hyphens.
pub fn is_uuid(text: &str) -> bool {
    text.len() == uuid::fmt::Hyphenated::LENGTH && text.parse::<uuid::Uuid>().is_ok()
}

/// True for a valid name of a policy, role or auth method.
pub fn is_name(kind: AclKind, name: &str) -> bool {
    let is_part = |part: &str| {
        part.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let (first, second) = name
        .split_once('/')
        .filter(|_| kind == AclKind::Policy)
        .unwrap_or((name, ""));
    let bytes_max = if kind == AclKind::Role { 256 } else { 128 };
    !first.is_empty() && name.len() <= bytes_max && is_part(first) && is_part(second)
}

/// True for a valid name in a service identity, a node identity or a templated policy.
pub fn is_identity_name(name: &str) -> bool {
    is_name(AclKind::Role, name) && name == name.trim_matches(['-', '_']).to_lowercase()
}

fn check<E>(holds: bool, otherwise: E) -> Result<(), E> {
    if holds { Ok(()) } else { Err(otherwise) }
}

/// The row to store.
pub(super) fn completed(
    tables: &AclTables,
    mut row: AclRow,
    is_new: bool,
    now_ms: u64,
    level: Level,
) -> Result<AclRow, AclWriteError> {
    let kind = row.kind();
    let old = tables.get(kind, &row.id);
    if kind != AclKind::Method {
        let field = if kind == AclKind::Token {
            "AccessorID"
        } else {
            "ID"
        };
        check_id(&row.id, field, is_new)?;
        let is_secret = tables.token(&row.id.as_str().into()).is_some();
        let is_taken = old.is_some() || is_secret;
        check(!is_new || !is_taken, AclWriteError::IdInUse { field })?;
        check(!is_secret, AclWriteError::SecretAsId { kind, field })?;
        let exists = old.is_some_and(|old| !old.has_expired(now_ms));
        check(
            is_new || exists,
            AclWriteError::NotFound {
                kind,
                id: row.id.clone(),
            },
        )?;
    }
    check_name(tables, &row)?;
    if let Some(old) = old {
        row.id.clone_from(&old.id);
    }
    match (&mut row.details, old.map(|old| &old.details)) {
        (Details::Token(token), Some(Details::Token(old))) => keep_token(token, old)?,
        (Details::Token(token), _) => new_token(tables, &row.id, token, now_ms)?,
        (Details::Policy(policy), Some(Details::Policy(old)))
            if [MANAGEMENT_ID, READ_ONLY_ID].contains(&row.id.as_str()) =>
        {
            let is_same = policy.text == old.text && policy.datacenters.is_empty();
            check(is_same, AclWriteError::BuiltInPolicyChanged)?;
            *policy = old.clone();
        }
        (Details::Method(method), _) => {
            let is_known = ["", "local", "global"].contains(&method.token_locality.as_str());
            check(is_known, AclWriteError::UnknownLocality)?;
            let ttl = GoDuration(method.token_ttl_ns);
            check(
                ttl.0 == 0 || ttl >= TOKEN_TTL_MIN,
                AclWriteError::MethodTtlTooShort(ttl),
            )?;
        }
        _ => {}
    }
    let method = row.method();
    let has_method = method.is_empty() || tables.get(AclKind::Method, method).is_some();
    // After a promotion, the auth method of a global token is in the former primary.
    let may_be_elsewhere = level >= LEVEL_EXPIRY && !is_new && row.is_global();
    check(
        has_method || may_be_elsewhere,
        AclWriteError::UnknownMethod(method.to_owned()),
    )?;
    if let Some(grants) = row.grants_mut() {
        grants
            .iter_mut()
            .try_for_each(|grant| complete_grant(tables, grant))?;
        let mut seen = SortedSet::new();
        grants.retain(|grant| seen.insert(grant.clone()));
    }
    Ok(row)
}

fn check_id(id: &str, field: &'static str, is_new: bool) -> Result<(), IdError> {
    check(is_uuid(id), IdError::NotUuid { field })?;
    check(!is_new || !id.starts_with(RESERVED), IdError::Reserved)
}

fn check_name(tables: &AclTables, row: &AclRow) -> Result<(), AclWriteError> {
    let noun = match row.kind() {
        AclKind::Policy => "Policy",
        AclKind::Role => "Role",
        AclKind::Method => "Auth Method",
        AclKind::BindingRule | AclKind::Token => return Ok(()),
    };
    let name = &row.name;
    if name.is_empty() {
        Err(AclWriteError::NameMissing { noun })
    } else if !is_name(row.kind(), name) {
        Err(AclWriteError::NameInvalid {
            noun,
            allows_slash: row.kind() == AclKind::Policy,
        })
    } else if name.to_lowercase().starts_with("builtin/") && !row.id.starts_with(RESERVED) {
        Err(AclWriteError::NameReserved { noun })
    } else if tables.rival(row).is_some() {
        Err(AclWriteError::NameInUse {
            noun,
            name: name.clone(),
        })
    } else {
        Ok(())
    }
}

fn new_token(
    tables: &AclTables,
    accessor: &str,
    token: &mut TokenDetails,
    now_ms: u64,
) -> Result<(), AclWriteError> {
    let secret = token.secret.expose();
    check_id(secret, "SecretID", true).map_err(AclWriteError::Secret)?;
    // Accessors are public.
    let holder = tables
        .token(&token.secret)
        .or(tables.get(AclKind::Token, secret));
    let is_free = holder.is_none() && !secret.eq_ignore_ascii_case(accessor);
    check(is_free, AclWriteError::IdInUse { field: "SecretID" })?;
    let ttl = GoDuration(
        match (std::mem::take(&mut token.ttl_ns), token.expires_ms) {
            (0, None) => return Ok(()),
            (0, Some(at_ms)) => at_ms
                .wrapping_sub(now_ms)
                .cast_signed()
                .saturating_mul(NS_PER_MS),
            (ttl_ns, None) => ttl_ns,
            _ => return Err(AclWriteError::TwoExpirations),
        },
    );
    check(ttl >= TOKEN_TTL_MIN, AclWriteError::TokenTtlTooShort(ttl))?;
    token
        .expires_ms
        .get_or_insert(now_ms.saturating_add((ttl.0 / NS_PER_MS).cast_unsigned()));
    Ok(())
}

/// An update changes only what a token may do.
fn keep_token(token: &mut TokenDetails, old: &TokenDetails) -> Result<(), AclWriteError> {
    let fields = [
        (
            "SecretID",
            token.secret.is_empty() || token.secret == old.secret,
        ),
        ("Local field", token.is_local == old.is_local),
        (
            "AuthMethod",
            token.method.is_empty() || token.method == old.method,
        ),
        (
            "expiration time",
            token.ttl_ns == 0 && token.expires_ms.or(old.expires_ms) == old.expires_ms,
        ),
    ];
    for (field, is_same) in fields {
        check(is_same, AclWriteError::TokenFieldChanged { field })?;
    }
    *token = TokenDetails {
        grants: std::mem::take(&mut token.grants),
        ..old.clone()
    };
    Ok(())
}

fn complete_grant(tables: &AclTables, grant: &mut Grant) -> Result<(), AclWriteError> {
    if let Grant::Link { kind, id, name } = grant {
        let kind = *kind;
        let name = std::mem::take(name);
        let row = if id.is_empty() {
            tables
                .named(kind, &name)
                .ok_or(AclWriteError::UnknownLinkName { kind, name })
        } else {
            tables.get(kind, id).ok_or(AclWriteError::UnknownLinkId {
                kind,
                id: id.clone(),
            })
        };
        id.clone_from(&row?.id);
    }
    let Some((template, name, datacenters)) = grant.template() else {
        return Ok(());
    };
    let found = Template::named(template)
        .ok_or_else(|| AclWriteError::UnknownTemplate(template.to_owned()))?;
    check(
        !found.needs_name || is_identity_name(name),
        AclWriteError::IdentityNameInvalid(name.to_owned()),
    )?;
    check(
        !datacenters.contains(&String::new()),
        AclWriteError::IdentityWithoutDatacenter(name.to_owned()),
    )
}
