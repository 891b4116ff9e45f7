//! The ACL tables, with lookups by id, name and secret. Ids and names are case-insensitive.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use tribune_api::listing::SignOnMethod;
use tribune_ordering::Order;
use tribune_positional::DeserializePositional;

use super::rules::Need;
use super::templates::Template;
use super::{ANONYMOUS_ID, AclKind, AclRow, Credential, Details, Grant, NamedRules, TokenRules};
use crate::Index;
use crate::ids::is_same_datacenter;
use crate::table::{HotTable, Set, rows_of};

#[derive(Clone, Debug, Default)]
pub struct AclTables {
    /// All rows, keyed by their kind and their lowercase id.
    rows: HotTable<(AclKind, String), Arc<AclRow>>,
    /// Policies and roles, keyed by their lowercase names. Other kinds are not in this table.
    by_name: HotTable<(AclKind, String), Arc<AclRow>>,
    /// The tokens, keyed by their secrets.
    by_secret: HotTable<Credential, Arc<AclRow>>,
    /// The expiration time and accessor id of each token that expires, earliest first.
    expiring: Set<(u64, String)>,
    pub(crate) indexes: AclIndexes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AclIndexes {
    /// The index of the last change to each kind of row.
    pub changed: BTreeMap<AclKind, Index>,
    /// The index at which the ACL system was bootstrapped, or 0 if anybody may still bootstrap it.
    pub bootstrap: Index,
}

impl AclTables {
    /// The index of the last change to any ACL row.
    pub fn index(&self) -> Index {
        self.indexes
            .changed
            .values()
            .max()
            .copied()
            .unwrap_or_default()
    }

    /// True once a leader with access control enabled has written the built-in rows.
    pub fn is_initialized(&self) -> bool {
        self.get(AclKind::Token, ANONYMOUS_ID).is_some()
    }

    /// Returns the creation time of the anonymous token, which identifies the cluster that first
    /// created these ACL tables. Replication and restores preserve this time. They compare it to
    /// find out whether two sets of ACL tables come from the same cluster.
    pub fn origin(&self) -> Option<u64> {
        self.get(AclKind::Token, ANONYMOUS_ID)?
            .token()
            .map(|token| token.created_ms)
    }

    /// True if the cluster created `row` itself when ACLs were first enabled, and nobody has
    /// changed it since.
    ///
    /// The last row that the cluster creates at that time is the anonymous token. So `row` is built
    /// in if it was last modified no later than that token was created. If the anonymous token does
    /// not exist yet, the cluster is still creating these rows, and this returns true for any row.
    pub fn is_built_in(&self, row: &AclRow) -> bool {
        self.get(AclKind::Token, ANONYMOUS_ID)
            .is_none_or(|anonymous| row.modify_index <= anonymous.create_index)
    }

    pub fn get(&self, kind: AclKind, id: &str) -> Option<&Arc<AclRow>> {
        self.rows.get(&(kind, id.to_lowercase()))
    }

    pub fn named(&self, kind: AclKind, name: &str) -> Option<&Arc<AclRow>> {
        self.by_name.get(&(kind, name.to_lowercase()))
    }

    pub fn token(&self, secret: &Credential) -> Option<&Arc<AclRow>> {
        self.by_secret.get(secret)
    }

    /// Lists all rows of one kind. Policies and roles are sorted by name, the other kinds by id.
    pub fn list(&self, kind: AclKind) -> impl Iterator<Item = &Arc<AclRow>> {
        let table = if is_indexed_by_name(kind) {
            &self.by_name
        } else {
            &self.rows
        };
        rows_of(table, kind)
    }

    /// Lists the OIDC auth methods, with only the fields that a login page may show to anybody.
    pub(crate) fn sign_on_methods(&self) -> Vec<SignOnMethod> {
        let mut methods = Vec::new();
        for row in self.list(AclKind::Method) {
            if let Details::Method(method) = &row.details
                && method.kind == "oidc"
            {
                methods.push(SignOnMethod {
                    name: row.id.clone(),
                    display_name: method.display_name.clone(),
                });
            }
        }
        methods
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<AclRow>> {
        self.rows.values()
    }

    /// The accessors of the tokens that have expired.
    pub fn expired(&self, wall_ms: u64) -> impl Iterator<Item = &String> {
        self.expiring
            .iter()
            .take_while(move |(at_ms, _)| *at_ms <= wall_ms)
            .map(|(_, id)| id)
    }

    /// If `grant` is a link to a policy or role, returns that policy or role. Returns `None` if it
    /// has been deleted, or if `grant` is not a link.
    pub fn linked(&self, grant: &Grant) -> Option<&Arc<AclRow>> {
        if let Grant::Link { kind, id, .. } = grant {
            self.get(*kind, id)
        } else {
            None
        }
    }

    /// Returns everything that gives a token permissions, directly or through its roles: links to
    /// policies and roles, service and node identities, and templated policies.
    pub fn all_grants<'a>(&'a self, token: &'a AclRow) -> impl Iterator<Item = &'a Grant> {
        let linked_rows = token.grants().iter().filter_map(|grant| self.linked(grant));
        token
            .grants()
            .iter()
            .chain(linked_rows.flat_map(|row| row.grants()))
    }

    /// Collects the rules that a token has in `datacenter`, including the rules of its roles.
    pub fn rules_of(
        &self,
        token: &AclRow,
        datacenter: &str,
        allows_by_default: bool,
    ) -> TokenRules {
        let mut policies: Vec<_> = self
            .all_grants(token)
            .filter_map(|grant| self.rules_of_grant(grant, datacenter))
            .collect();
        policies.order();
        policies.dedup();
        TokenRules {
            accessor: token.id.clone(),
            expires_ms: token.token().and_then(|token| token.expires_ms),
            policies,
            allows_by_default,
        }
    }

    /// Returns the rules of a policy link or a template, if they apply in `datacenter`. A link to a
    /// role has no rules of its own.
    fn rules_of_grant(&self, grant: &Grant, datacenter: &str) -> Option<NamedRules> {
        if let Some((template_name, variable, datacenters)) = grant.template() {
            let template = Template::named(template_name)?;
            if !applies_in(datacenter, datacenters) {
                return None;
            }
            return Some(NamedRules {
                name: format!("the templated policy {template_name}").into(),
                rules: (template.rules)(variable).into(),
            });
        }

        let row = self.linked(grant)?;
        let Details::Policy(policy) = &row.details else {
            return None;
        };
        if !applies_in(datacenter, &policy.datacenters) {
            return None;
        }
        Some(NamedRules {
            name: format!("the policy {:?}", row.name).into(),
            rules: policy.rules.clone(),
        })
    }

    /// Returns a copy of the tables in which each policy keeps only the rules that could affect
    /// whether the permission `need` is granted. This makes it cheaper to test many tokens for that
    /// one permission, as the `who-can` command does.
    #[must_use]
    pub fn with_rules_for(&self, need: Need<'_>) -> AclTables {
        let mut narrowed = self.clone();
        for mut row in self.list(AclKind::Policy).map(|row| AclRow::clone(row)) {
            if let Details::Policy(policy) = &mut row.details {
                policy.rules = policy
                    .rules
                    .iter()
                    .filter(|rule| need.depends_on(&rule.name))
                    .cloned()
                    .collect();
            }
            narrowed.put(row.into());
        }
        narrowed
    }

    /// Returns a different row that already uses this row's name or, for a token, its secret.
    pub fn conflicting_row(&self, row: &AclRow) -> Option<&Arc<AclRow>> {
        let holder = match row.token() {
            Some(token) => self.token(&token.secret),
            None => self.named(row.kind(), &row.name),
        };
        holder.filter(|holder| !holder.id.eq_ignore_ascii_case(&row.id))
    }

    /// Inserts a row, replacing any row of the same kind with the same id.
    pub fn put(&mut self, row: Arc<AclRow>) {
        let kind = row.kind();
        self.remove(kind, &row.id);
        if let Some(token) = row.token() {
            self.by_secret.insert(token.secret.clone(), row.clone());
            if let Some(at_ms) = token.expires_ms {
                self.expiring.insert((at_ms, row.id.clone()));
            }
        } else if is_indexed_by_name(kind) {
            self.by_name
                .insert((kind, row.name.to_lowercase()), row.clone());
        }
        self.rows.insert((kind, row.id.to_lowercase()), row);
    }

    pub(super) fn remove(&mut self, kind: AclKind, id: &str) {
        let Some(row) = self.rows.remove(&(kind, id.to_lowercase())) else {
            return;
        };
        // Only policies and roles are listed in `by_name`. For a row of any other kind, this call
        // finds nothing to remove, which is harmless.
        self.by_name.remove(&(kind, row.name.to_lowercase()));
        if let Some(token) = row.token() {
            self.by_secret.remove(&token.secret);
            self.expiring
                .remove(&(token.expires_ms.unwrap_or_default(), row.id.clone()));
        }
    }
}

fn is_indexed_by_name(kind: AclKind) -> bool {
    matches!(kind, AclKind::Policy | AclKind::Role)
}

/// True if a policy or grant that is limited to the datacenters in `all` applies in `datacenter`.
/// An empty list means that there is no limit.
fn applies_in(datacenter: &str, all: &[String]) -> bool {
    all.is_empty()
        || all
            .iter()
            .any(|listed| is_same_datacenter(listed, datacenter))
}
