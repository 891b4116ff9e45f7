//! Validates an ACL row (a token, policy, role, auth method or binding rule) against the tables
//! before it is stored, and fills in omitted fields.
//!
//! `completed` is the entry point. It goes through the row's id, name, details, auth method and
//! grants, in that order. A `check_*` function only validates, and a `complete_*` function also
//! changes the row.
//!
//! Source: recordings acl/basic, acl/login; Consul 2.1 documentation, "ACL HTTP API".

use tribune_api::duration::GoDuration;
use tribune_sorted::SortedSet;

use super::error::{AclWriteError, IdError};
use super::templates::{MANAGEMENT_ID, READ_ONLY_ID, Template};
use super::{AclKind, AclRow, AclTables, Details, Grant, MethodDetails, TokenDetails};
use crate::level::{LEVEL_EXPIRY, LEVEL_MAX, Level};

/// Ids that start with this prefix are reserved for built-in rows.
pub(super) const RESERVED: &str = "00000000-0000-0000-0000-0000000000";
pub(super) const TOKEN_TTL_MIN: GoDuration = GoDuration::from_secs(60);
const NS_PER_MS: i64 = 1_000_000;
/// The value of a TTL field that the client has not set.
const NO_TTL: i64 = 0;

/// True if the string is a UUID in its hyphenated form.
pub fn is_uuid(text: &str) -> bool {
    text.len() == uuid::fmt::Hyphenated::LENGTH && text.parse::<uuid::Uuid>().is_ok()
}

/// True for a valid name of a policy, role or auth method.
pub fn is_name(kind: AclKind, name: &str) -> bool {
    // A policy's name may contain one slash. The names of roles and auth methods may contain none.
    let (first, second) = match name.split_once('/') {
        Some(parts) if kind == AclKind::Policy => parts,
        _ => (name, ""),
    };
    let bytes_max = if kind == AclKind::Role { 256 } else { 128 };
    !first.is_empty() && name.len() <= bytes_max && is_name_part(first) && is_name_part(second)
}

fn is_name_part(part: &str) -> bool {
    part.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// True for a valid name in a service identity, a node identity or a templated policy.
pub fn is_identity_name(name: &str) -> bool {
    // The rules are those for a role, plus: lower case only, and no `-` or `_` at either end.
    is_name(AclKind::Role, name) && name == name.trim_matches(['-', '_']).to_lowercase()
}

/// Returns the error that a client would get if it read `row` from `tables` and wrote it back. A
/// restore does not validate rows, so this finds the imported rows that can no longer be updated.
pub fn complaint(tables: &AclTables, row: &AclRow) -> Option<String> {
    let mut row = row.clone();
    if let Some(grants) = row.grants_mut() {
        // A read leaves out the links to deleted policies and roles.
        grants.retain(|grant| grant.template().is_some() || tables.linked(grant).is_some());
    }
    let is_new = false;
    let before_any_expiry_ms = 0;
    let error = completed(tables, row, is_new, before_any_expiry_ms, LEVEL_MAX).err()?;
    Some(error.to_string())
}

/// Validates a new or updated row, and returns it in the form in which it is stored.
pub(super) fn completed(
    tables: &AclTables,
    mut row: AclRow,
    is_new: bool,
    now_ms: u64,
    level: Level,
) -> Result<AclRow, AclWriteError> {
    let kind = row.kind();
    let old = tables.get(kind, &row.id);
    // The id of an auth method is its name, not a UUID.
    if kind != AclKind::Method {
        check_row_id(tables, &row, old.map(|old| &**old), is_new, now_ms)?;
    }
    check_name(tables, &row)?;
    if let Some(old) = old {
        // The client may have written the row's id in a different case, since ids are
        // case-insensitive. Keep the id as it is stored, so that an update does not change it.
        row.id.clone_from(&old.id);
    }

    match (&mut row.details, old.map(|old| &old.details)) {
        (Details::Token(token), Some(Details::Token(old))) => complete_updated_token(token, old)?,
        (Details::Token(token), _) => complete_new_token(tables, &row.id, token, now_ms)?,
        (Details::Policy(policy), Some(Details::Policy(old)))
            if [MANAGEMENT_ID, READ_ONLY_ID].contains(&row.id.as_str()) =>
        {
            // The rules and datacenters of the two built-in policies cannot be changed.
            if policy.text != old.text || !policy.datacenters.is_empty() {
                return Err(AclWriteError::BuiltInPolicyChanged);
            }
            *policy = old.clone();
        }
        (Details::Method(method), _) => check_method(method)?,
        _ => {}
    }

    check_method_exists(tables, &row, is_new, level)?;

    if let Some(grants) = row.grants_mut() {
        for grant in grants.iter_mut() {
            complete_grant(tables, grant)?;
        }
        // Remove duplicate grants, and keep the order of the others.
        let mut seen = SortedSet::new();
        grants.retain(|grant| seen.insert(grant.clone()));
    }
    Ok(row)
}

/// Checks that the auth method that `row` refers to, if any, exists. An update of a global token is
/// exempt, because its auth method may exist only in another datacenter.
fn check_method_exists(
    tables: &AclTables,
    row: &AclRow,
    is_new: bool,
    level: Level,
) -> Result<(), AclWriteError> {
    let method = row.method();
    let is_method_valid = method.is_empty() || tables.get(AclKind::Method, method).is_some();
    // Auth methods are not replicated, so after this datacenter is promoted to primary, a global
    // token's method may exist only in the former primary. Log formats older than `LEVEL_EXPIRY`
    // still refuse an update of such a token, so that replaying an old log entry gives its original
    // result.
    let may_be_elsewhere = level >= LEVEL_EXPIRY && !is_new && row.is_global();
    if !is_method_valid && !may_be_elsewhere {
        return Err(AclWriteError::UnknownMethod(method.to_owned()));
    }
    Ok(())
}

/// Checks that a new row has an unused id, and that an update refers to a row that exists. `old`
/// is the stored row with that id.
fn check_row_id(
    tables: &AclTables,
    row: &AclRow,
    old: Option<&AclRow>,
    is_new: bool,
    now_ms: u64,
) -> Result<(), AclWriteError> {
    let kind = row.kind();
    let field = if kind == AclKind::Token {
        "AccessorID"
    } else {
        "ID"
    };
    check_id(&row.id, field, is_new)?;

    // Ids are public, so an id must not equal the secret of any token.
    let is_secret = tables.token(&row.id.as_str().into()).is_some();
    if is_new && (old.is_some() || is_secret) {
        return Err(AclWriteError::IdInUse { field });
    }
    if is_secret {
        return Err(AclWriteError::SecretAsId { kind, field });
    }

    let has_row_to_update = old.is_some_and(|old| !old.has_expired(now_ms));
    if !is_new && !has_row_to_update {
        let id = row.id.clone();
        return Err(AclWriteError::NotFound { kind, id });
    }
    Ok(())
}

fn check_id(id: &str, field: &'static str, is_new: bool) -> Result<(), IdError> {
    if !is_uuid(id) {
        return Err(IdError::NotUuid { field });
    }
    if is_new && id.starts_with(RESERVED) {
        return Err(IdError::Reserved);
    }
    Ok(())
}

fn check_method(method: &MethodDetails) -> Result<(), AclWriteError> {
    if !["", "local", "global"].contains(&method.token_locality.as_str()) {
        return Err(AclWriteError::UnknownLocality);
    }
    let ttl = GoDuration(method.token_ttl_ns);
    if ttl.0 != NO_TTL && ttl < TOKEN_TTL_MIN {
        return Err(AclWriteError::MethodTtlTooShort(ttl));
    }
    Ok(())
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
    } else if tables.conflicting_row(row).is_some() {
        Err(AclWriteError::NameInUse {
            noun,
            name: name.clone(),
        })
    } else {
        Ok(())
    }
}

/// Validates the secret and the lifetime of a new token, and turns its TTL into an expiration time.
fn complete_new_token(
    tables: &AclTables,
    accessor: &str,
    token: &mut TokenDetails,
    now_ms: u64,
) -> Result<(), AclWriteError> {
    let secret = token.secret.expose();
    let is_new = true;
    check_id(secret, "SecretID", is_new).map_err(AclWriteError::Secret)?;
    // Accessor ids are public, so a secret must differ from all of them, and from other secrets.
    let holder = tables
        .token(&token.secret)
        .or(tables.get(AclKind::Token, secret));
    let is_free = holder.is_none() && !secret.eq_ignore_ascii_case(accessor);
    if !is_free {
        return Err(AclWriteError::IdInUse { field: "SecretID" });
    }
    complete_expiration(token, now_ms)
}

/// Validates the lifetime of a new token, and stores it as an expiration time. A request may give a
/// TTL or an expiration time, but not both.
fn complete_expiration(token: &mut TokenDetails, now_ms: u64) -> Result<(), AclWriteError> {
    let requested_ttl_ns = std::mem::take(&mut token.ttl_ns);
    let ttl_ns = match (requested_ttl_ns, token.expires_ms) {
        (NO_TTL, None) => return Ok(()),
        // Subtract with wrapping and cast to a signed number, so that an expiration time in the
        // past gives a negative TTL.
        (NO_TTL, Some(expires_ms)) => expires_ms
            .wrapping_sub(now_ms)
            .cast_signed()
            .saturating_mul(NS_PER_MS),
        (ttl_ns, None) => ttl_ns,
        _ => return Err(AclWriteError::TwoExpirations),
    };
    let ttl = GoDuration(ttl_ns);
    if ttl < TOKEN_TTL_MIN {
        return Err(AclWriteError::TokenTtlTooShort(ttl));
    }
    if token.expires_ms.is_none() {
        let ttl_ms = (ttl_ns / NS_PER_MS).cast_unsigned();
        token.expires_ms = Some(now_ms.saturating_add(ttl_ms));
    }
    Ok(())
}

/// Validates an update of a token. Of the fields in `TokenDetails`, only `grants` (its policies,
/// roles and identities) may change. All others are copied from the stored token `old`.
fn complete_updated_token(
    token: &mut TokenDetails,
    old: &TokenDetails,
) -> Result<(), AclWriteError> {
    let refuse_change = |field| Err(AclWriteError::TokenFieldChanged { field });
    if !token.secret.is_empty() && token.secret != old.secret {
        return refuse_change("SecretID");
    }
    if token.is_local != old.is_local {
        return refuse_change("Local field");
    }
    if !token.method.is_empty() && token.method != old.method {
        return refuse_change("AuthMethod");
    }
    let has_other_expiration = token.expires_ms.is_some() && token.expires_ms != old.expires_ms;
    if token.ttl_ns != NO_TTL || has_other_expiration {
        return refuse_change("expiration time");
    }

    *token = TokenDetails {
        grants: std::mem::take(&mut token.grants),
        ..old.clone()
    };
    Ok(())
}

/// Validates one policy link, role link, identity or templated policy of a token or role. A link
/// may give its policy or role by id or by name. Only the id is stored, so this fills in the id and
/// clears the name.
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
    let definition = Template::named(template)
        .ok_or_else(|| AclWriteError::UnknownTemplate(template.to_owned()))?;
    if definition.needs_name && !is_identity_name(name) {
        return Err(AclWriteError::IdentityNameInvalid(name.to_owned()));
    }
    if datacenters.contains(&String::new()) {
        return Err(AclWriteError::IdentityWithoutDatacenter(name.to_owned()));
    }
    Ok(())
}
