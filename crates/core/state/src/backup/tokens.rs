//! A restore replaces the ACL tokens, but agents and operators still hold the present ones. This
//! module adds the tokens that they need to those of the backup: `keep_needed` asks `token_need`
//! about each token, and `keep_token` copies it. A token from a login is removed with its auth
//! method, unless that would lock out the operator or a node.
//!
//! Throughout, `present` is the ACL tables of the running cluster, and `restored` those of the
//! backup. `row` is a token in `present`, and `saved` is the token with the same secret in the
//! backup. A *manager* is a token with `acl:write`, which lets it grant itself any permission.
//!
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

/// The name of the ACL policy that lets new nodes join. A token that links to this policy may
/// request a TLS certificate for a new node name through `auto_encrypt`.
pub const NEW_NODE_POLICY: &str = "tribune-new-node";
/// The gossip event that a server sends before a restore, to ask all agents which ACL tokens they
/// use. The restore normally keeps those tokens, so that the agents are not locked out. The event
/// has no payload.
pub const REPORT_EVENT: &str = "tribune:report-tokens";
/// When two ACL policies or roles with the same name must both be kept, as can happen in a restore,
/// one is renamed. Its new name is the old name, this separator, and a unique suffix.
const KEPT_SEPARATOR: &str = "-kept-";
const DNS_TEMPLATE: &str = "builtin/dns";

/// True if `name` is the name of the ACL policy that lets new nodes get a TLS certificate. A suffix
/// that starts with `-kept-` is ignored, because a restore may rename the policy that way to avoid
/// a name clash.
pub fn is_new_node_policy(name: &str) -> bool {
    name.split(KEPT_SEPARATOR).next() == Some(NEW_NODE_POLICY)
}

/// Returns a new name, `NAME-kept-SUFFIX`, for one of this cluster's ACL policies or roles. A
/// restore or replication may bring in another one with the same name, and renaming the existing
/// one lets both survive. Callers pass a part of its id as `suffix`, to make the new name unique.
pub fn kept_name(name: &str, suffix: &str) -> String {
    // The name is cut to 100 characters, and the suffix to 8.
    format!("{name:.100}{KEPT_SEPARATOR}{suffix:.8}")
}

/// Returns a short hash of a token's secret, which identifies the token without revealing it.
pub fn fingerprint(secret: &str) -> u64 {
    u64::from_be_bytes(digest(&secret).first_chunk().copied().unwrap_or_default())
}

/// Says which of the cluster's current ACL tokens are in use, so that a restore does not remove
/// them. The ACL tables do not record this.
#[derive(Clone, Debug, Default)]
pub struct TokenUse {
    /// A hash (see `fingerprint`) of the secret of the token with which the operator requested the
    /// restore.
    pub of_caller: u64,
    /// Hashes (see `fingerprint`) of the secrets of the tokens that agents say they are using.
    pub of_agents: BTreeSet<u64>,
    /// In a secondary datacenter, the accessors of the tokens that will be copied from the primary
    /// again after the restore.
    pub copied: BTreeSet<String>,
}

/// Copies the tokens that agents and operators still need from the cluster's current ACL tables,
/// `present`, into the backup's tables, `restored`. Returns a summary of the tokens that the
/// restore keeps, removes and adds.
///
/// Added rows get indexes above `backup_index`, the index at which the backup was saved. Otherwise
/// a datacenter that has replicated everything up to `backup_index` would take them for rows that
/// it had seen and that were since deleted.
pub fn keep_needed(
    present: &AclTables,
    (restored, backup_index): (&mut AclTables, Index),
    usage: &TokenUse,
) -> TokenChanges {
    let mut changes = TokenChanges::default();
    let shares_manager = has_common_manager(present, restored);
    for row in tokens(present) {
        let is_needed = match token_need(present, row, restored, usage, shares_manager) {
            TokenNeed::Always => true,
            TokenNeed::IfInUse(fingerprint) => usage.of_agents.contains(&fingerprint),
            TokenNeed::Covered | TokenNeed::Never => false,
        };
        if is_needed {
            keep_token(present, row, restored, backup_index);
            changes.kept.push(label(row));
        }
    }

    let is_lost =
        |row: &&Arc<AclRow>| same_token(restored, row).is_none() && !usage.copied.contains(&row.id);
    changes.removed = tokens(present)
        .filter(is_lost)
        .map(|row| label(row))
        .collect();
    changes.added = tokens(restored)
        .filter(|row| same_token(present, row).is_none())
        .map(|row| label(row))
        .collect();
    changes.without_method = tokens(restored)
        .filter(|row| loses_method(present, row, restored, usage))
        .map(|row| label(row))
        .collect();
    changes
}

/// Returns the hashed secrets of the current tokens that a restore keeps only if an agent reports
/// them as in use, and for which `usage` has no such report. The restore removes these tokens or
/// takes permissions from them. In a secondary datacenter, replication later brings back those in
/// `usage.copied`.
pub fn at_risk(present: &AclTables, restored: &AclTables, usage: &TokenUse) -> BTreeSet<u64> {
    let shares_manager = has_common_manager(present, restored);
    tokens(present)
        .filter_map(
            |row| match token_need(present, row, restored, usage, shares_manager) {
                TokenNeed::IfInUse(fingerprint) => Some(fingerprint),
                TokenNeed::Always | TokenNeed::Covered | TokenNeed::Never => None,
            },
        )
        .filter(|fingerprint| !usage.of_agents.contains(fingerprint))
        .collect_set()
}

/// Says whether a restore must keep one of the cluster's current tokens.
enum TokenNeed {
    Always,
    /// Keep the token across the restore only if an agent has reported to the leader that it uses
    /// the token. The value is the `fingerprint` of the token's secret, by which agents identify
    /// it.
    IfInUse(u64),
    /// The backup already contains this token, either with all the permissions that it is granted
    /// now or with `acl:write`, which lets it grant itself any permission. So the current token
    /// need not be kept.
    Covered,
    /// The restore does not carry the token over from the running cluster, even if an agent reports
    /// that it uses the token.
    Never,
}

/// Decides whether a restore must keep the current token `row`. The first case that applies wins:
///
/// 1. The backup's version of the token can do all that `row` can: it need not be kept.
/// 2. The operator, agents or replication depend on the token: it is kept.
/// 3. The restore removes the auth method that issued the token: it is not kept.
/// 4. Otherwise it is kept if an agent reports using it.
///
/// `shares_manager` is true if a token that never expires has `acl:write` both before and after the
/// restore. If none does, each such current token is kept, so that someone can still manage ACLs.
fn token_need(
    present: &AclTables,
    row: &AclRow,
    restored: &AclTables,
    usage: &TokenUse,
    shares_manager: bool,
) -> TokenNeed {
    let Some(token) = row.token() else {
        return TokenNeed::Never;
    };
    let secret_hash = fingerprint(token.secret.expose());
    let rollback = rollback_version(present, row, restored);
    if rollback.is_some_and(|saved| covers_permissions(present, row, restored, saved)) {
        return TokenNeed::Covered;
    }

    let is_indispensable = secret_hash == usage.of_caller
        || serves_agents(present, row)
        || serves_replication(present, row)
        || (!shares_manager && is_permanent_manager(present, row));
    if is_indispensable {
        return TokenNeed::Always;
    }
    if loses_method(present, row, restored, usage) {
        TokenNeed::Never
    } else {
        TokenNeed::IfInUse(secret_hash)
    }
}

/// Returns the backup's version of the cluster's current token `row`, if the restore may go back to
/// its permissions. The operator may be restoring in order to undo a bad change to them.
///
/// Returns `None` if the backup lacks the token, or if going back could lock out an operator or an
/// agent.
fn rollback_version<'a>(
    present: &AclTables,
    row: &AclRow,
    restored: &'a AclTables,
) -> Option<&'a Arc<AclRow>> {
    let saved = same_token(restored, row)?;
    if is_manager(restored, saved) {
        return Some(saved);
    }
    let locks_out_operator = is_manager(present, row);
    let locks_out_agents = serves_agents(present, row) && !serves_agents(restored, saved);
    if locks_out_operator || locks_out_agents {
        return None;
    }
    Some(saved)
}

/// True if the auth method that issued the token `row` exists in the running cluster (`present`)
/// but not in the backup (`restored`), so that the restore removes it. `row` may be a token of the
/// running cluster or of the backup.
///
/// This is false for a token that is replicated from the primary datacenter, because its auth
/// method lives there.
fn loses_method(present: &AclTables, row: &AclRow, restored: &AclTables, usage: &TokenUse) -> bool {
    let has_method = |tables: &AclTables| tables.get(AclKind::Method, row.method()).is_some();
    has_method(present) && !has_method(restored) && !usage.copied.contains(&row.id)
}

/// True if at least one token has `acl:write` and never expires, in both the running cluster and
/// the backup. An operator who holds that token cannot be locked out by the restore.
fn has_common_manager(present: &AclTables, restored: &AclTables) -> bool {
    tokens(present)
        .filter(|row| is_permanent_manager(present, row))
        .any(|row| {
            same_token(restored, row).is_some_and(|saved| is_permanent_manager(restored, saved))
        })
}

fn is_manager(tables: &AclTables, token: &AclRow) -> bool {
    may_write(tables, token, Resource::Acl)
}

/// True for a token that may write ACLs and never expires.
fn is_permanent_manager(tables: &AclTables, row: &AclRow) -> bool {
    is_manager(tables, row) && row.token().is_some_and(|token| token.expires_ms.is_none())
}

/// Returns all tokens except the anonymous one.
fn tokens(tables: &AclTables) -> impl Iterator<Item = &Arc<AclRow>> {
    tables
        .list(AclKind::Token)
        .filter(|row| row.id != ANONYMOUS_ID)
}

/// Returns the token in `tables` that has the same secret as `row`.
fn same_token<'a>(tables: &'a AclTables, row: &AclRow) -> Option<&'a Arc<AclRow>> {
    tables.token(&row.token()?.secret)
}

/// Describes a token for the operator, without its secret.
fn label(row: &AclRow) -> String {
    let label = format!("{} {}", row.id, row.description);
    match row.method() {
        "" => label.trim_end().to_owned(),
        method => format!("{} (auth method {method})", label.trim_end()),
    }
}

/// True if the token's permissions suggest that it is meant for agents. This finds the tokens of
/// agents that are down or not yet installed, and so cannot report which tokens they use.
///
/// This is false for a token with `acl:write`. Otherwise a restore would keep every global
/// management token, because all of them may write nodes.
fn serves_agents(tables: &AclTables, token: &AclRow) -> bool {
    if is_manager(tables, token) {
        return false;
    }
    tables
        .all_grants(token)
        .any(|grant| is_agent_grant(tables, grant))
        || may_write(tables, token, Resource::Node)
}

/// True if `grant` is typical of an agent's token. That is a node identity, the templated policy
/// `builtin/dns`, or a link to the policy `tribune-new-node`, which lets a new node get its TLS
/// certificate.
fn is_agent_grant(tables: &AclTables, grant: &Grant) -> bool {
    matches!(grant.template(), Some((NODE | DNS_TEMPLATE, ..)))
        || tables
            .linked(grant)
            .is_some_and(|policy| is_new_node_policy(&policy.name))
}

/// True if the token looks like one that a secondary datacenter uses for replication. A restore
/// must keep such a token, or replication would stop. Tokens that `setup` created in older versions
/// of Tribune are recognised by their description.
fn serves_replication(tables: &AclTables, token: &AclRow) -> bool {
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

/// True if `saved`, a token as stored in the backup, has every permission of `row`, the same token
/// in the running cluster. If not, restoring `saved` could break an application that relies on a
/// newer permission.
fn covers_permissions(
    present: &AclTables,
    row: &AclRow,
    restored: &AclTables,
    saved: &AclRow,
) -> bool {
    if is_manager(restored, saved) {
        return true;
    }
    // A `Deny` rule gives no permission, so the backup's token loses none by lacking it.
    let has_all_rules = rules(present, row)
        .filter(|rule| rule.access != Access::Deny)
        .all(|rule| rules(restored, saved).any(|saved_rule| saved_rule == rule));
    if !has_all_rules {
        return false;
    }
    // Service identities, node identities and templated policies also give permissions, so the
    // backup's token must have each of those too.
    present
        .all_grants(row)
        .filter(|grant| !matches!(grant, Grant::Link { .. }))
        .all(|grant| {
            restored
                .all_grants(saved)
                .any(|saved_grant| saved_grant == grant)
        })
}

/// Makes the cluster's current token `row` survive a restore, by copying it into `restored`, the
/// ACL tables of the backup. The policies and identities of its roles are attached to the token
/// directly, since the backup's roles may differ.
///
/// The operator may be restoring in order to undo a bad change to the token. So if the backup has a
/// version of the token that is safe to go back to (see `rollback_version`), the token also regains
/// that version's permissions.
fn keep_token(present: &AclTables, row: &AclRow, restored: &mut AclTables, backup_index: Index) {
    let rollback = rollback_version(present, row, restored).cloned();
    let mut grants = carry_over_grants(present, row, restored, backup_index);
    if let Some(rollback) = &rollback {
        grants.extend(rollback.grants().iter().cloned());
    }
    let unique_grants: SortedSet<Grant> = grants.into_iter().collect();

    // Raise the token's create and modify indexes above the backup's index, so that replication to
    // other datacenters treats the token as a new write.
    let mut kept = written_after(row, backup_index);
    if let Details::Token(token) = &mut kept.details {
        token.grants = unique_grants.into_iter().collect();
    }
    // The backup may already have a token with the same secret as `kept`, and two tokens must not
    // share a secret. Tokens are stored by accessor id, so give `kept` the id of the backup's token
    // in order to overwrite it.
    if let Some(saved) = same_token(restored, row) {
        kept.id = saved.id.clone();
        kept.create_index = saved.create_index;
    }
    // The backup's permissions may include one that was revoked on purpose. The operator is rolling
    // back only this datacenter, so keep the backup's modify index. Replication then sees no new
    // write, and does not spread the permission to other datacenters.
    if let Some(rollback) = &rollback {
        kept.modify_index = rollback.modify_index;
    }
    restored.put(Arc::new(kept));
}

/// Returns the policy links and identities with which the current token `row` keeps its permissions
/// after a restore. Adds any linked policy that the backup's tables, `restored`, lack.
fn carry_over_grants(
    present: &AclTables,
    row: &AclRow,
    restored: &mut AclTables,
    backup_index: Index,
) -> Vec<Grant> {
    let mut grants = Vec::new();
    for grant in present.all_grants(row) {
        match grant {
            Grant::Link {
                kind: AclKind::Policy,
                ..
            } => {
                let Some(policy) = present.linked(grant) else {
                    continue;
                };
                let id = keep_policy(restored, written_after(policy, backup_index));
                grants.push(Grant::Link {
                    kind: AclKind::Policy,
                    id,
                    name: String::new(),
                });
            }
            // Drop the token's link to a role, because the backup may lack that role or have a
            // different version of it. This loop also visits the role's current policies and
            // identities, and attaches them to the token directly.
            Grant::Link { .. } => {}
            other => grants.push(other.clone()),
        }
    }
    grants
}

/// Returns a copy of a token or policy with its indexes raised above `backup_index`, the index at
/// which the backup was saved, so that replication treats it as a new write. Its own indexes can be
/// lower if the backup comes from another cluster.
fn written_after(row: &AclRow, backup_index: Index) -> AclRow {
    let after = |index: Index| index.max(Index(backup_index.0.saturating_add(1)));
    let create_index = after(row.create_index);
    let modify_index = after(row.modify_index);
    AclRow {
        create_index,
        modify_index,
        ..row.clone()
    }
}

/// Makes sure that `policy`, from the running cluster, exists after a restore, and returns its id
/// there. If `restored`, the backup's ACL tables, has an equal policy under the same id or name,
/// that one is used. Otherwise `policy` is added, with a new id and name if either is taken.
fn keep_policy(restored: &mut AclTables, mut policy: AclRow) -> String {
    let candidates = [
        restored.get(AclKind::Policy, &policy.id),
        restored.named(AclKind::Policy, &policy.name),
    ];
    let is_built_in = [MANAGEMENT_ID, READ_ONLY_ID].contains(&policy.id.as_str());
    if let Some(same) = candidates
        .iter()
        .flatten()
        .find(|candidate| is_built_in || candidate.details == policy.details)
    {
        return same.id.clone();
    }

    let is_id_or_name_taken = candidates.iter().any(Option::is_some);
    if is_id_or_name_taken {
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
    fn tables(specs: &[(&str, Resource)]) -> AclTables {
        let mut tables = AclTables::default();
        for &(name, resource) in specs {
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
