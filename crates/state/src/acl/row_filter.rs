//! The rights that each read needs. A read of one named thing is refused; a list leaves rows out.
//!
//! Invariant: rows are left out before a client's filter sees them, so that it learns nothing of
//! their content.

use std::cell::Cell;

use super::Resource::{Acl, Key, Node, Operator, Service, Session};
use super::{Access, AclQuery, AclSettings, Denial, Need, Resource, Rights};
use crate::Query;
use crate::catalog::{Catalog, CheckRow, ServiceRow};
use crate::coordinate::CoordinateQuery;
use crate::history::{HistoryQuery, Target};
use crate::kv::KvQuery;
use crate::listing::List;
use crate::push::PushQuery;
use crate::session::SessionQuery;
use crate::txn::{TxnOutcome, TxnResult};

/// Checks a read before it begins, and counts the rights that its rows need.
///
/// # Errors
/// If a right is missing.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn may_ask(settings: &AclSettings, rights: &Rights, query: &Query) -> Result<(), Denial> {
    let all = |resource: Resource| resource.read("").and_below();
    let rows: &[Need<'_>] = match query {
        Query::Kv(KvQuery::Get(key)) => return rights.require(Key.read(key)),
        Query::Kv(KvQuery::List(prefix) | KvQuery::Keys { prefix, .. }) => {
            &[keys_below(settings, rights, prefix)?]
        }
        Query::List(query) => match &query.list {
            List::Keys(prefix) | List::Folder(prefix) => &[keys_below(settings, rights, prefix)?],
            List::Nodes | List::Services | List::Instances | List::Checks => {
                &[all(Service), all(Node)]
            }
        },
        Query::Feed(query) => {
            return query.topics.iter().try_for_each(|it| may_ask(settings, rights, &it.query()));
        }
        Query::History(query) => return may_ask_history(settings, rights, query),
        Query::Push(query) => match &**query {
            PushQuery::Steps(prefix, _)
            | PushQuery::Rollouts(prefix)
            | PushQuery::Intact(prefix, _) => &[keys_below(settings, rights, prefix)?],

            PushQuery::Origin(prefix) => return rights.require(Key.read(prefix).and_below()),
            PushQuery::Followers(prefix) => &[keys_below(settings, rights, prefix)?, all(Node)],
        },
        Query::ListIndex(_) | Query::SignOnMethods => &[],
        Query::Session(SessionQuery::Node(node)) => &[Session.read(node)],
        Query::Session(SessionQuery::List) => &[all(Session)],
        Query::Catalog(query) => match &query.what {
            Catalog::Nodes => &[all(Node)],
            Catalog::Node(node) | Catalog::NodeChecks(node) | Catalog::NodeInfo(node) => {
                &[Node.read(node), all(Service)]
            }
            Catalog::Service(read) | Catalog::ServiceStatus(read) if read.connect => {
                &[all(Service), all(Node)]
            }
            Catalog::Service(read) | Catalog::ServiceStatus(read) => {
                &[Service.read(&read.service), all(Node)]
            }
            Catalog::ServiceChecks(name) | Catalog::VirtualAddress(name) => {
                &[Service.read(name), all(Node)]
            }
            Catalog::Services
            | Catalog::State(_)
            | Catalog::NodeInfos
            | Catalog::Dump
            | Catalog::Address(_) => &[all(Service), all(Node)],
            Catalog::Census => return rights.require(Operator.read("")),
            Catalog::Nothing => &[],
        },
        Query::Coordinate(CoordinateQuery::Node(node, _)) => {
            return rights.require(Node.read(node));
        }
        Query::Coordinate(CoordinateQuery::Nodes(_)) => &[all(Node)],
        Query::Summary => &[all(Node), all(Service), all(Key)],
        Query::Autopilot | Query::FeatureGates | Query::BackupSchedule => {
            return rights.require(Operator.read(""));
        }
        // These are counted by their rows.
        Query::Txn(_)
        | Query::TxnBytes(_)
        | Query::Session(SessionQuery::Info(_) | SessionQuery::None) => &[],
        Query::ConnectRoots | Query::System | Query::Acl(AclQuery::OwnRules) => &[],
        Query::Acl(_) if !settings.is_enabled => return Err(Denial::Disabled),
        Query::Acl(AclQuery::OwnToken) => &[],
        Query::Acl(_) => return rights.require(Acl.read("")),
    };
    rows.iter().for_each(|need| rights.count(*need));
    Ok(())
}

fn may_ask_history(
    settings: &AclSettings,
    rights: &Rights,
    query: &HistoryQuery,
) -> Result<(), Denial> {
    match query {
        HistoryQuery::Versions { target, .. }
        | HistoryQuery::VersionsAfter { target, .. }
        | HistoryQuery::At(target, _)
        | HistoryQuery::Diff { target, .. } => match target.is_prefix {
            true => keys_below(settings, rights, &target.key).map(|need| rights.count(need)),
            false => rights.require(Key.read(&target.key)),
        },
        HistoryQuery::Trial(trial) => rights.require(trial.target().need(Access::Write)),
        HistoryQuery::Rules => rights.require(Operator.read("")),
        HistoryQuery::DryRun(command) => super::admit::kv(rights, command),
    }
}

/// The right for the rows of a list of keys, if the list itself is allowed.
fn keys_below<'a>(
    settings: &AclSettings,
    rights: &Rights,
    prefix: &'a crate::Key,
) -> Result<Need<'a>, Denial> {
    if settings.has_key_list_policy {
        rights.require(Key.need(Access::List, prefix))?;
    }
    Ok(Key.read(prefix).and_below())
}

/// Decides for the rows of one answer.
#[derive(Debug)]
pub struct RowFilter<'a> {
    rights: &'a Rights,
    has_hidden: Cell<bool>,
}

impl<'a> RowFilter<'a> {
    pub fn new(rights: &'a Rights) -> Self {
        RowFilter { rights, has_hidden: Cell::new(false) }
    }

    pub fn shows(&self, resource: Resource, name: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        let is_shown = self.rights.allows(resource.read(name));
        self.has_hidden.set(self.has_hidden.get() || !is_shown);
        is_shown
    }

    /// The same, and counts the right as used.
    pub fn uses(&self, resource: Resource, name: &(impl AsRef<[u8]> + ?Sized)) -> bool {
        self.shows(resource, name) && self.rights.require(resource.read(name)).is_ok()
    }

    /// True if no row of this kind can be hidden.
    pub fn shows_all(&self, resource: Resource) -> bool {
        self.rights.allows(resource.read("").and_below())
    }

    /// True if no key of a target is hidden.
    pub fn shows_all_of(&self, target: &Target) -> bool {
        let is_shown = self.rights.allows(target.need(Access::Read));
        self.has_hidden.set(self.has_hidden.get() || !is_shown);
        is_shown
    }

    pub fn shows_instance(&self, row: &ServiceRow) -> bool {
        self.shows(Node, &row.node) && self.shows(Service, &row.service)
    }

    pub fn shows_check(&self, row: &CheckRow) -> bool {
        self.shows(Node, &row.node)
            && (row.service_id.is_empty() || self.shows(Service, &row.service_name))
    }

    /// Outside the catalog's lists, the right for a service suffices for its checks.
    pub fn uses_check(&self, row: &CheckRow) -> bool {
        match row.service_id.is_empty() {
            true => self.uses(Node, &row.node),
            false => self.uses(Service, &row.service_name),
        }
    }

    pub fn filter_results(&self, outcome: &mut TxnOutcome) {
        outcome.results.retain(|result| match result {
            TxnResult::Kv(row) => self.uses(Key, row.key()),
            TxnResult::NoKv(missing) => self.uses(Key, &missing.key),
            TxnResult::Node(row) => self.uses(Node, &row.node),
            TxnResult::Service(row) => self.uses(Service, &row.service),
            TxnResult::Check(row) => self.uses_check(row),
        });
    }

    /// True if rows were left out, and the caller has a token.
    pub fn is_filtered(&self) -> bool {
        self.has_hidden.get()
            && self.rights.token().is_some_and(|token| !token.caller.is_anonymous())
    }
}
