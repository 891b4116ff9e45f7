//! The rows of access control, by id, name and secret. Ids and names are the same in any case.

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
    rows: HotTable<(AclKind, String), Arc<AclRow>>,
    /// Policies and roles.
    by_name: HotTable<(AclKind, String), Arc<AclRow>>,
    by_secret: HotTable<Credential, Arc<AclRow>>,
    /// Tokens by the time at which they expire.
    expiring: Set<(u64, String)>,
    pub(crate) indexes: AclIndexes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct AclIndexes {
    /// The last change of each kind.
    pub changed: BTreeMap<AclKind, Index>,
    /// When the first management token was made; 0 if anybody may still make it.
    pub bootstrap: Index,
}

impl AclTables {
    /// The index of the last change.
    pub fn index(&self) -> Index {
        self.indexes
            .changed
            .values()
            .max()
            .copied()
            .unwrap_or_default()
    }

    /// True once a leader with access control has written the built-in rows.
    pub fn is_initialized(&self) -> bool {
        self.get(AclKind::Token, ANONYMOUS_ID).is_some()
    }

    /// Identifies the cluster that these rows come from, for versions that record no lineage.
    pub fn origin(&self) -> Option<u64> {
        self.get(AclKind::Token, ANONYMOUS_ID)?
            .token()
            .map(|token| token.created_ms)
    }

    /// True if the first leader wrote the row, and nobody has changed it.
    pub fn is_built_in(&self, row: &AclRow) -> bool {
        self.get(AclKind::Token, ANONYMOUS_ID)
            .is_none_or(|last| row.modify_index <= last.create_index)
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

    /// Policies and roles by name, the others by id.
    pub fn list(&self, kind: AclKind) -> impl Iterator<Item = &Arc<AclRow>> {
        rows_of(
            if kind <= AclKind::Role {
                &self.by_name
            } else {
                &self.rows
            },
            kind,
        )
    }

    /// What a login page may show to everybody.
    pub(crate) fn sign_on_methods(&self) -> Vec<SignOnMethod> {
        let offered = |row: &Arc<AclRow>| match &row.details {
            Details::Method(method) if method.kind == "oidc" => Some(SignOnMethod {
                name: row.id.clone(),
                display_name: method.display_name.clone(),
            }),
            _ => None,
        };
        self.list(AclKind::Method).filter_map(offered).collect()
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

    /// The policy or role that a link names, unless it was deleted.
    pub fn linked(&self, grant: &Grant) -> Option<&Arc<AclRow>> {
        if let Grant::Link { kind, id, .. } = grant {
            self.get(*kind, id)
        } else {
            None
        }
    }

    /// The grants of a token and of its roles.
    pub fn all_grants<'a>(&'a self, token: &'a AclRow) -> impl Iterator<Item = &'a Grant> {
        let linked = token.grants().iter().filter_map(|grant| self.linked(grant));
        token
            .grants()
            .iter()
            .chain(linked.flat_map(|row| row.grants()))
    }

    /// The rules of a token that hold in a datacenter.
    pub fn rules_of(
        &self,
        token: &AclRow,
        datacenter: &str,
        allows_by_default: bool,
    ) -> TokenRules {
        let holds = |all: &[String]| {
            all.is_empty() || all.iter().any(|one| is_same_datacenter(one, datacenter))
        };
        let rules = |grant: &Grant| {
            if let Some((template, name, datacenters)) = grant.template() {
                let rules = (Template::named(template)?.rules)(name).into();
                let name = format!("the templated policy {template}").into();
                return holds(datacenters).then_some(NamedRules { name, rules });
            }
            let row = self.linked(grant)?;
            let Details::Policy(policy) = &row.details else {
                return None;
            };
            let name = format!("the policy {:?}", row.name).into();
            holds(&policy.datacenters).then(|| NamedRules {
                name,
                rules: policy.rules.clone(),
            })
        };
        let mut policies: Vec<_> = self.all_grants(token).filter_map(rules).collect();
        policies.order();
        policies.dedup();
        TokenRules {
            accessor: token.id.clone(),
            expires_ms: token.token().and_then(|token| token.expires_ms),
            policies,
            allows_by_default,
        }
    }

    /// The same rows, whose policies have only the rules with a name that matters for `need`.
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

    /// Another row with the name or the secret of this one.
    pub fn rival(&self, row: &AclRow) -> Option<&Arc<AclRow>> {
        let holder = match row.token() {
            Some(token) => self.token(&token.secret),
            None => self.named(row.kind(), &row.name),
        };
        holder.filter(|holder| !holder.id.eq_ignore_ascii_case(&row.id))
    }

    /// Puts a row in place of the one with its id.
    pub fn put(&mut self, row: Arc<AclRow>) {
        let kind = row.kind();
        self.remove(kind, &row.id);
        if let Some(token) = row.token() {
            self.by_secret.insert(token.secret.clone(), row.clone());
            if let Some(at_ms) = token.expires_ms {
                self.expiring.insert((at_ms, row.id.clone()));
            }
        } else if kind <= AclKind::Role {
            self.by_name
                .insert((kind, row.name.to_lowercase()), row.clone());
        }
        self.rows.insert((kind, row.id.to_lowercase()), row);
    }

    pub(super) fn remove(&mut self, kind: AclKind, id: &str) {
        let Some(row) = self.rows.remove(&(kind, id.to_lowercase())) else {
            return;
        };
        self.by_name.remove(&(kind, row.name.to_lowercase()));
        if let Some(token) = row.token() {
            self.by_secret.remove(&token.secret);
            self.expiring
                .remove(&(token.expires_ms.unwrap_or_default(), row.id.clone()));
        }
    }
}
