//! Decides when the row of an expired token is removed. A server refuses a token by its own date,
//! and a corrected clock undoes that. Nothing undoes a removal, so it waits until the cluster has
//! also run for the token's whole lifetime.

use super::clock::RowAges;
use crate::acl::{AclKind, AclRow, AclTables};
use crate::store::Tables;

/// The accessors of the expired tokens that the current entry may remove.
pub(crate) fn removable_tokens(tables: &Tables) -> impl Iterator<Item = &String> {
    let ages = RowAges::new(
        tables.system.age_clock.as_ref(),
        tables.backup.history.restored,
    );
    outlived(&tables.acl, ages, tables.system.stamp_ms)
}

/// The accessors of the expired tokens that have the accessor or the secret of a new token. Clients
/// cannot see such a row, so it must not keep them from using its ids again.
pub(crate) fn expired_rivals(tables: &Tables, new: &AclRow) -> Vec<String> {
    if tables.system.age_clock.is_none() || new.kind() != AclKind::Token {
        return Vec::new();
    }
    let rivals = tables
        .acl
        .get(AclKind::Token, &new.id)
        .into_iter()
        .chain(tables.acl.rival(new));
    let expired = rivals.filter(|rival| rival.has_expired(tables.system.stamp_ms));
    expired.map(|rival| rival.id.clone()).collect()
}

/// The accessors of the tokens that have expired by this date, and are as old as their lifetime.
pub(super) fn outlived<'a>(
    acl: &'a AclTables,
    ages: Option<RowAges<'a>>,
    date_ms: u64,
) -> impl Iterator<Item = &'a String> {
    acl.expired(date_ms).filter(move |accessor| {
        let Some(ages) = ages else { return true };
        let row = acl.get(AclKind::Token, accessor);
        row.is_some_and(|row| ages.age_ms(row.create_index) >= lifetime_ms(row))
    })
}

fn lifetime_ms(row: &AclRow) -> u64 {
    let Some(token) = row.token() else {
        return u64::MAX;
    };
    token.expires_ms.map_or(u64::MAX, |expires_ms| {
        expires_ms.saturating_sub(token.created_ms)
    })
}
