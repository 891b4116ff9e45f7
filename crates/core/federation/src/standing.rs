//! What datacenters tell each other about the primary, and when one believes a promotion.
//!
//! Invariant: a member of the WAN pool cannot become the primary just by claiming so. The claim
//! must come from this datacenter's primary, or prove that its author knows the secret of a token
//! that may already read all secrets.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tribune_ordering::{CollectOrdered, Order};
use tribune_state::Caller;
use tribune_state::acl::{AclKind, AclRow, Authorizer, Grant, Need, Resource};
use tribune_state::copies::{Claim, CopyScope, Lineage, RowId};

use crate::Site;

/// A claim proves knowledge of at most this many token secrets, with one voucher for each.
const VOUCHERS_MAX: usize = 256;
/// A `Standing` reports at most this many recently deleted tokens. For older deletions, a copy
/// relies on the lineage.
const REVOKED_MAX: usize = 64;

/// What a datacenter reports about itself to the others: which primary it follows, and what it has
/// copied. The fields must never change, because servers of different versions exchange them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    pub primary: String,
    pub claim: Option<Claim>,
    /// The writes of tokens, policies and configuration entries that the datacenter has seen.
    pub lineage: Lineage,
    pub has_all_tokens: bool,
    /// The scopes that the datacenter's settings enable. A primary also lists configuration entries
    /// if it has any, even when the mesh is off.
    pub scopes: Vec<CopyScope>,
    /// True if the datacenter has copied from its primary, and has no conflicts.
    pub is_in_step: bool,
    /// Digests of the accessors of the tokens that the datacenter has deleted most recently.
    pub revoked: Vec<[u8; 32]>,
}

/// Another datacenter, and its answer to a request for its `Standing`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    pub standing: Result<Standing, Silence>,
}

/// Why a peer has not reported its `Standing`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    Unanswered,
    /// Some servers of the peer run an earlier version, which records no lineage.
    EarlierVersion,
}

impl Standing {
    /// Returns the standing of this datacenter, or `None` until all its servers record lineage.
    pub fn of(site: Site<'_>) -> Option<Standing> {
        let copies = site.view.copies();
        if !copies.has_begun() {
            return None;
        }

        let mut scopes: Vec<_> = site.owned_scopes().collect();
        // Entries can be written while the mesh is off, although they are not copied then.
        if site.is_primary() && site.view.entries().count() > 0 {
            scopes.push(CopyScope::Entries);
        }
        scopes.order();
        scopes.dedup();

        let is_in_step = |scope: CopyScope| {
            copies.has_learned(&scope) && copies.conflicts(&scope).next().is_none()
        };
        Some(Standing {
            primary: site.primary().to_owned(),
            claim: site.claim().cloned(),
            lineage: lineage(site),
            has_all_tokens: site.is_primary() || !site.has_only_some_tokens(),
            scopes,
            is_in_step: site.owned_scopes().all(is_in_step),
            revoked: copies.revoked().take(REVOKED_MAX).map(digest).collect(),
        })
    }

    pub(crate) fn has_revoked(&self, token: &RowId) -> bool {
        self.revoked.contains(&digest(token))
    }

    /// Returns true if the reporting datacenter shares a history with `site`, which means that the
    /// two belong to the same federation.
    pub fn is_related_to(&self, site: Site<'_>) -> bool {
        self.lineage.is_related_to(&lineage(site))
    }
}

fn digest(token: &RowId) -> [u8; 32] {
    Caller::from(token.to_string().as_str()).digest()
}

fn lineage(site: Site<'_>) -> Lineage {
    let mut lineage = site.view.copies().seen(&CopyScope::Access);
    lineage.merge(&site.view.copies().seen(&CopyScope::Entries));
    lineage
}

/// Returns the name and the standing of each peer that has answered.
pub(crate) fn answered(peers: &[Peer]) -> impl Iterator<Item = (&str, &Standing)> {
    peers
        .iter()
        .filter_map(|peer| Some((peer.name.as_str(), peer.standing.as_ref().ok()?)))
}

/// Returns the peers that have answered and belong to the same federation as `site`.
pub(crate) fn related_peers<'a>(
    site: Site<'_>,
    peers: &'a [Peer],
) -> impl Iterator<Item = (&'a str, &'a Standing)> {
    answered(peers).filter(move |(_, standing)| standing.is_related_to(site))
}

/// Returns the newest credible promotion that concerns this datacenter, and that it has not heard
/// of before.
pub fn newer_claim<'a>(site: Site<'_>, peers: &'a [Peer]) -> Option<&'a Claim> {
    let claims = answered(peers).filter_map(|(name, standing)| {
        let claim = standing.claim.as_ref()?;
        // If the peer follows a different primary than its claim says, a later change of its
        // configuration has overridden the promotion.
        if claim.primary != standing.primary || !supersedes(site, claim) {
            return None;
        }
        let is_credible = name == site.primary() || is_vouched_for(site, claim);
        is_credible.then_some(claim)
    });
    claims.max_by_key(|claim| rank(claim))
}

/// Returns true if `claim` is newer than the last promotion that this datacenter knows, and
/// concerns this datacenter's primary.
pub(crate) fn supersedes(site: Site<'_>, claim: &Claim) -> bool {
    let known = site.claim();
    if known.is_some_and(|known| rank(claim) <= rank(known)) {
        return false;
    }
    if claim.primary == site.primary() || claim.former.contains(site.primary()) {
        return true;
    }
    // Two promotions that knew nothing of each other may have replaced the same former primary.
    known.is_some_and(|known| {
        known.primary == site.primary() && !known.former.is_disjoint(&claim.former)
    })
}

/// Returns the key by which promotions are ordered. The name breaks a tie between equal terms, so
/// that all datacenters choose the same one of two concurrent promotions.
pub(crate) fn rank(claim: &Claim) -> (u64, &str) {
    (claim.term, &claim.primary)
}

/// Returns true if the author of a claim knows this datacenter's replication token, or a token with
/// `acl:write`. If ACLs are disabled, every claim is accepted.
fn is_vouched_for(site: Site<'_>, claim: &Claim) -> bool {
    if !site.settings.has_acl || has_voucher(claim, site.settings.replication_token.expose()) {
        return true;
    }
    site.view.acl().list(AclKind::Token).any(|row| {
        is_secret(row)
            && has_voucher(claim, secret_of(row))
            && allows(site, row, Resource::Acl.write(""))
    })
}

fn has_voucher(claim: &Claim, secret: &str) -> bool {
    !secret.is_empty() && claim.vouchers.contains(&claim.voucher(secret))
}

/// Builds the claim that promotes this datacenter. The claim supersedes every promotion that this
/// datacenter or its peers know about.
pub(crate) fn new_claim(site: Site<'_>, peers: &[Peer]) -> Claim {
    let mut former = BTreeSet::new();
    let mut known_claims: Vec<&Claim> = site.claim().into_iter().collect();
    for (_, standing) in related_peers(site, peers) {
        former.insert(standing.primary.clone());
        if let Some(claim) = &standing.claim {
            known_claims.push(claim);
        }
    }
    let mut last_term = 0;
    for claim in known_claims {
        former.extend(claim.former.iter().cloned());
        former.insert(claim.primary.clone());
        last_term = last_term.max(claim.term);
    }
    former.insert(site.primary().to_owned());
    former.remove(site.name());

    let replication_token = site.view.acl().token(&site.token().expose().into());
    let mut claim = Claim {
        term: last_term.saturating_add(1),
        primary: site.name().to_owned(),
        former,
        token: replication_token.map(|row| row.id.clone()),
        vouchers: BTreeSet::new(),
    };

    // A datacenter without token replication knows no secret except its own replication token. So
    // the claim vouches with every token that could be one, starting with the most likely ones.
    let tokens = site.view.acl().list(AclKind::Token).map(|row| &**row);
    let mut readers: Vec<_> = tokens
        .filter(|row| {
            is_secret(row) && row.is_global() && allows(site, row, Resource::Acl.read(""))
        })
        .collect();
    readers.order_by_key(|row| !row.grants().iter().any(Grant::is_for_replication));
    let token = site.token();
    let secrets = readers.into_iter().map(secret_of);
    let secrets = std::iter::once(token.expose())
        .chain(secrets)
        .take(VOUCHERS_MAX);
    claim.vouchers = secrets.map(|secret| claim.voucher(secret)).collect_set();
    claim
}

fn secret_of(row: &AclRow) -> &str {
    row.token().map_or("", |token| token.secret.expose())
}

/// Returns false for the anonymous token, whose secret everybody knows.
fn is_secret(row: &AclRow) -> bool {
    row.id != tribune_state::acl::ANONYMOUS_ID
}

pub(crate) fn allows(site: Site<'_>, token: &AclRow, need: Need<'_>) -> bool {
    allows_in(site, site.name(), token, need)
}

/// Returns true if `token` grants an ACL permission in `datacenter`. Only policies with rules about
/// ACLs are compiled, because a promotion runs this check for every token.
pub(crate) fn allows_in(site: Site<'_>, datacenter: &str, token: &AclRow, need: Need<'_>) -> bool {
    let mut policies = site.view.acl().rules_of(token, datacenter, false).policies;
    policies.retain(|policy| {
        policy
            .rules
            .iter()
            .any(|rule| rule.resource == Resource::Acl)
    });
    !policies.is_empty()
        && !token.has_expired(site.wall_ms)
        && Authorizer::new(&policies, false).allows(need)
}
