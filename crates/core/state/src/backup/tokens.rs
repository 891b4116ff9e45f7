//! A restore replaces the tokens, but agents and operators still hold the present ones. This adds
//! the tokens that they need to the backup's.
//!
//! A token from a login ends with its auth method, unless the operator or a node would be cut off.
//! Invariant: a token that is kept loses no rule, and no other token gains any.

use std::collections::BTreeSet;
use std::sync::Arc;

use tribune_api::operator::backup::TokenChanges;
use tribune_ordering::CollectOrdered;
use tribune_sorted::SortedSet;

use crate::Index;
use crate::acl::templates::{MANAGEMENT_ID, NODE, READ_ONLY_ID};
use crate::acl::{
    ANONYMOUS_ID, Access, AclKind, AclRow, AclTables, Details, Grant, Resource, Rule, digest,
};

/// A token with the policy of this name may get the certificate for a new node.
pub const NEW_NODE_POLICY: &str = "tribune-new-node";
/// The gossip event that asks all agents to report their tokens. Unlike the events of users, it has
/// no payload.
pub const REPORT_EVENT: &str = "tribune:report-tokens";
const KEPT: &str = "-kept-";
const DNS_TEMPLATE: &str = "builtin/dns";

/// True for its copy too, which a restore makes if the backup's policy differs.
pub fn is_new_node_policy(name: &str) -> bool {
    name.split(KEPT).next() == Some(NEW_NODE_POLICY)
}

/// The name for a policy or role that is kept although another one has its name.
pub fn kept_name(name: &str, suffix: &str) -> String {
    format!("{name:.100}{KEPT}{suffix:.8}")
}

/// Identifies a token to whoever knows its secret.
pub fn fingerprint(secret: &str) -> u64 {
    u64::from_be_bytes(digest(&secret).first_chunk().copied().unwrap_or_default())
}

/// What is known about the present tokens, besides their rows.
#[derive(Clone, Debug, Default)]
pub struct TokenUse {
    /// The fingerprint of the token with which the operator restores.
    pub of_caller: u64,
    /// The fingerprints of the tokens that agents have reported.
    pub of_agents: BTreeSet<u64>,
    /// In a secondary datacenter: the accessors of the tokens that return from the primary.
    pub copied: BTreeSet<String>,
}

/// The kept rows count as written after `saved_at`, so that copies do not take them for deleted
/// ones.
pub fn keep_needed(
    present: &AclTables,
    (restored, saved_at): (&mut AclTables, Index),
    usage: &TokenUse,
) -> TokenChanges {
    let mut changes = TokenChanges::default();
    let has_manager = has_common_manager(present, restored);
    for row in tokens(present) {
        let is_needed = match need((present, row), restored, usage, has_manager) {
            TokenNeed::Always => true,
            TokenNeed::IfInUse(fingerprint) => usage.of_agents.contains(&fingerprint),
            TokenNeed::Never => false,
        };
        if is_needed {
            let usable = usable_version((present, row), restored).cloned();
            keep(present, (restored, saved_at), row, usable.as_deref());
            changes.kept.push(label(row));
        }
    }
    let is_lost =
        |row: &&Arc<AclRow>| same_token(restored, row).is_none() && !usage.copied.contains(&row.id);
    changes.removed = tokens(present)
        .filter(is_lost)
        .map(|row| label(row))
        .collect();
    let added = tokens(restored).filter(|row| same_token(present, row).is_none());
    changes.added = added.map(|row| label(row)).collect();
    let orphans = tokens(restored).filter(|row| loses_method((present, row), restored, usage));
    changes.without_method = orphans.map(|row| label(row)).collect();
    changes
}

/// The fingerprints of the tokens that are removed or narrowed unless another agent reports them.
pub fn at_risk(present: &AclTables, restored: &AclTables, usage: &TokenUse) -> BTreeSet<u64> {
    let has_manager = has_common_manager(present, restored);
    let unreported = |row: &Arc<AclRow>| match need((present, row), restored, usage, has_manager) {
        TokenNeed::IfInUse(fingerprint) if !usage.of_agents.contains(&fingerprint) => {
            Some(fingerprint)
        }
        _ => None,
    };
    tokens(present).filter_map(unreported).collect_set()
}

/// Whether the present version of a token must be added to the backup.
enum TokenNeed {
    Always,
    /// Only if an agent reports this fingerprint.
    IfInUse(u64),
    Never,
}

fn need(
    (present, row): (&AclTables, &AclRow),
    restored: &AclTables,
    usage: &TokenUse,
    has_manager: bool,
) -> TokenNeed {
    let Some(token) = row.token() else {
        return TokenNeed::Never;
    };
    let fingerprint = fingerprint(token.secret.expose());
    let usable = usable_version((present, row), restored);
    if usable.is_some_and(|old| covers((restored, old), (present, row))) {
        TokenNeed::Never
    } else if fingerprint == usage.of_caller
        || serves_agents(present, row)
        || serves_copies(present, row)
        || !has_manager && is_lasting_manager(present, row)
    {
        TokenNeed::Always
    } else if loses_method((present, row), restored, usage) {
        TokenNeed::Never
    } else {
        TokenNeed::IfInUse(fingerprint)
    }
}

/// The backup's version counts if it does the job, so that a restore repairs a policy.
fn usable_version<'a>(
    (present, row): (&AclTables, &AclRow),
    restored: &'a AclTables,
) -> Option<&'a Arc<AclRow>> {
    same_token(restored, row).filter(|old| {
        may_write(restored, old, Resource::Acl)
            || !may_write(present, row, Resource::Acl)
                && (serves_agents(restored, old) || !serves_agents(present, row))
    })
}

/// True if the restore removes the auth method of a token. That of a copy is in the primary.
fn loses_method(
    (present, row): (&AclTables, &AclRow),
    restored: &AclTables,
    usage: &TokenUse,
) -> bool {
    let has_method = |tables: &AclTables| tables.get(AclKind::Method, row.method()).is_some();
    has_method(present) && !has_method(restored) && !usage.copied.contains(&row.id)
}

/// True if a management token works both before and after the restore.
fn has_common_manager(present: &AclTables, restored: &AclTables) -> bool {
    tokens(present)
        .filter(|row| is_lasting_manager(present, row))
        .any(|row| same_token(restored, row).is_some_and(|old| is_lasting_manager(restored, old)))
}

fn is_lasting_manager(tables: &AclTables, row: &AclRow) -> bool {
    may_write(tables, row, Resource::Acl)
        && row.token().is_some_and(|token| token.expires_ms.is_none())
}

fn tokens(tables: &AclTables) -> impl Iterator<Item = &Arc<AclRow>> {
    tables
        .list(AclKind::Token)
        .filter(|row| row.id != ANONYMOUS_ID)
}

fn same_token<'a>(tables: &'a AclTables, row: &AclRow) -> Option<&'a Arc<AclRow>> {
    tables.token(&row.token()?.secret)
}

fn label(row: &AclRow) -> String {
    let label = format!("{} {}", row.id, row.description);
    match row.method() {
        "" => label.trim_end().to_owned(),
        method => format!("{} (auth method {method})", label.trim_end()),
    }
}

/// An agent that is down or not installed yet reports no tokens, so they are known by their rules.
fn serves_agents(tables: &AclTables, token: &AclRow) -> bool {
    let is_for_agents = |grant: &Grant| {
        matches!(grant.template(), Some((NODE | DNS_TEMPLATE, ..)))
            || tables
                .linked(grant)
                .is_some_and(|policy| is_new_node_policy(&policy.name))
    };
    !may_write(tables, token, Resource::Acl)
        && (tables.all_grants(token).any(is_for_agents) || may_write(tables, token, Resource::Node))
}

/// A secondary that is cut off cannot name its token. Earlier versions of `setup` described it so.
fn serves_copies(tables: &AclTables, token: &AclRow) -> bool {
    tables.all_grants(token).any(Grant::is_for_replication)
        || token.description.starts_with("Replication to ")
}

fn may_write(tables: &AclTables, token: &AclRow, resource: Resource) -> bool {
    rules(tables, token).any(|rule| rule.resource == resource && rule.access == Access::Write)
}

fn rules<'a>(tables: &'a AclTables, token: &'a AclRow) -> impl Iterator<Item = &'a Rule> {
    tables
        .all_grants(token)
        .filter_map(|grant| tables.linked(grant))
        .flat_map(|row| match &row.details {
            Details::Policy(policy) => &policy.rules[..],
            _ => &[],
        })
}

/// False if the token has gained a permission since the backup: a program may rely on it.
fn covers((restored, old): (&AclTables, &AclRow), (present, row): (&AclTables, &AclRow)) -> bool {
    let has_rule =
        |rule: &Rule| rule.access == Access::Deny || rules(restored, old).any(|it| it == rule);
    let has_grant = |grant: &Grant| {
        matches!(grant, Grant::Link { .. }) || restored.all_grants(old).any(|it| it == grant)
    };
    may_write(restored, old, Resource::Acl)
        || rules(present, row).all(has_rule) && present.all_grants(row).all(has_grant)
}

/// The token gets the grants of its roles directly, since the backup's roles may differ. It also
/// has the grants of `old`, its version in the backup. Then it is no new write: copies would follow
/// it, and get back a permission that was taken away since.
fn keep(
    present: &AclTables,
    (restored, saved_at): (&mut AclTables, Index),
    row: &AclRow,
    old: Option<&AclRow>,
) {
    let grants = present.all_grants(row).filter_map(|grant| match grant {
        Grant::Link {
            kind: AclKind::Policy,
            ..
        } => {
            let id = keep_policy(restored, written_after(present.linked(grant)?, saved_at));
            Some(Grant::Link {
                kind: AclKind::Policy,
                id,
                name: String::new(),
            })
        }
        Grant::Link { .. } => None,
        other => Some(other.clone()),
    });
    let grants = grants.chain(old.into_iter().flat_map(AclRow::grants).cloned());
    let grants: SortedSet<Grant> = grants.collect();
    let mut kept = written_after(row, saved_at);
    if let Details::Token(token) = &mut kept.details {
        token.grants = grants.into_iter().collect();
    }
    if let Some(old) = same_token(restored, row) {
        kept.id = old.id.clone();
        kept.create_index = old.create_index;
    }
    kept.modify_index = old.map_or(kept.modify_index, |old| old.modify_index);
    restored.put(Arc::new(kept));
}

/// The indexes of another cluster's row may be lower.
fn written_after(row: &AclRow, saved_at: Index) -> AclRow {
    let after = |index: Index| index.max(Index(saved_at.0.saturating_add(1)));
    let create_index = after(row.create_index);
    let modify_index = after(row.modify_index);
    AclRow {
        create_index,
        modify_index,
        ..row.clone()
    }
}

/// Returns the id of a policy with the same rules: the backup's, or else a copy.
fn keep_policy(restored: &mut AclTables, mut policy: AclRow) -> String {
    let rivals = [
        restored.get(AclKind::Policy, &policy.id),
        restored.named(AclKind::Policy, &policy.name),
    ];
    let is_built_in = [MANAGEMENT_ID, READ_ONLY_ID].contains(&policy.id.as_str());
    if let Some(same) = rivals
        .iter()
        .flatten()
        .find(|it| is_built_in || it.details == policy.details)
    {
        return same.id.clone();
    }
    if rivals.iter().any(Option::is_some) {
        let hash = digest(&policy).first_chunk().copied().unwrap_or_default();
        policy.id = uuid::Builder::from_custom_bytes(hash)
            .into_uuid()
            .to_string();
        policy.name = kept_name(&policy.name, &policy.id);
    }
    let id = policy.id.clone();
    restored.put(Arc::new(policy));
    id
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::{MethodDetails, PolicyDetails, TokenDetails};

    /// Each token has its name as its secret, and a policy of that name to write one resource.
    fn tables(all: &[(&str, Resource)]) -> AclTables {
        let mut tables = AclTables::default();
        for &(name, resource) in all {
            let policy = PolicyDetails {
                text: String::new(),
                rules: [resource.write("").rule()].into(),
                datacenters: Vec::new(),
            };
            tables.put(
                AclRow {
                    name: name.into(),
                    ..AclRow::new(name, Details::Policy(policy))
                }
                .into(),
            );
            let grants = vec![Grant::Link {
                kind: AclKind::Policy,
                id: name.into(),
                name: String::new(),
            }];
            let token = TokenDetails {
                secret: name.into(),
                grants,
                ..TokenDetails::default()
            };
            tables.put(AclRow::new(name, Details::Token(token)).into());
        }
        tables
    }

    fn reported(secrets: &[&str]) -> TokenUse {
        let of_agents = secrets.iter().map(|secret| fingerprint(secret)).collect();
        TokenUse {
            of_agents,
            ..TokenUse::default()
        }
    }

    #[test]
    fn a_login_ends_with_its_method_unless_the_operator_or_a_node_needs_it() {
        use Resource::{Acl, Node, Service};
        let logins = [
            ("agent", Node),
            ("copy", Service),
            ("operator", Acl),
            ("web", Service),
        ];
        let mut present = tables(&[&logins[..], &[("root", Acl)]].concat());
        for (name, _) in logins {
            let mut row = AclRow::clone(present.token(&name.into()).unwrap());
            if let Details::Token(token) = &mut row.details {
                token.method = "ci".into();
            }
            present.put(row.into());
        }
        let method = MethodDetails {
            kind: "jwt".into(),
            display_name: String::new(),
            token_ttl_ns: 0,
            token_locality: String::new(),
            token_name_format: String::new(),
            config: "{}".into(),
        };
        let method = Arc::new(AclRow::new("ci", Details::Method(method)));
        present.put(method.clone());
        let of_caller = fingerprint("operator");
        let copied = ["copy".to_owned()].into();
        let usage = TokenUse {
            of_caller,
            copied,
            ..reported(&["web"])
        };

        let changes = keep_needed(&present, (&mut tables(&[("root", Acl)]), Index(0)), &usage);
        assert_eq!(changes.removed, ["web (auth method ci)"]);
        assert_eq!(
            changes.kept,
            ["agent (auth method ci)", "operator (auth method ci)"]
        );
        assert_eq!(changes.without_method, changes.kept);

        let mut with_method = tables(&[("root", Acl)]);
        with_method.put(method);
        let changes = keep_needed(&present, (&mut with_method, Index(0)), &usage);
        assert_eq!(
            [changes.kept, changes.removed, changes.without_method].map(|all| all.len()),
            [3, 0, 0]
        );
    }

    #[test]
    fn needed_tokens_keep_their_rules_and_all_others_are_replaced() {
        use Resource::{Acl, Key, Node};
        let present = tables(&[
            ("admin", Acl),
            ("agent", Node),
            ("other", Key),
            ("root", Acl),
            ("sync", Key),
        ]);
        let in_use = reported(&["sync"]);
        let mut restored = tables(&[("agent", Key), ("revoked", Key), ("root", Acl)]);
        assert_eq!(
            at_risk(&present, &restored, &in_use),
            reported(&["admin", "other"]).of_agents
        );
        let changes = keep_needed(&present, (&mut restored, Index(50)), &in_use);
        let created = |name: &str| restored.token(&name.into()).unwrap().create_index;
        assert_eq!([created("agent"), created("sync")], [Index(0), Index(51)]);
        let names = [changes.kept, changes.removed, changes.added].map(|all| all.join(" "));
        assert_eq!(names, ["agent sync", "admin other", "revoked"]);
        assert!(may_write(
            &restored,
            restored.token(&"agent".into()).unwrap(),
            Node
        ));
        assert_ne!(
            restored.named(AclKind::Policy, "agent"),
            present.named(AclKind::Policy, "agent")
        );

        let changes = keep_needed(
            &present,
            (&mut tables(&[("stranger", Acl)]), Index(0)),
            &in_use,
        );
        assert_eq!(changes.kept, ["admin", "agent", "root", "sync"]);
    }

    #[test]
    fn a_token_in_use_keeps_what_it_gained_and_gets_back_what_it_lost() {
        let [present, mut restored] =
            [Resource::Service, Resource::Key].map(|it| tables(&[(NEW_NODE_POLICY, it)]));
        let changes = keep_needed(&present, (&mut restored, Index(0)), &reported(&[]));
        assert_eq!(changes.kept, [NEW_NODE_POLICY]);
        let token = restored.token(&NEW_NODE_POLICY.into()).unwrap();
        assert!(
            [Resource::Service, Resource::Key]
                .iter()
                .all(|it| may_write(&restored, token, *it))
        );
        assert_eq!(
            restored
                .list(AclKind::Policy)
                .filter(|it| is_new_node_policy(&it.name))
                .count(),
            2
        );
    }
}
