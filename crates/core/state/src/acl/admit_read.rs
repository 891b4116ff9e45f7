//! The permissions that each read needs. A read of one named thing is refused; a list leaves rows
//! out.

use super::Resource::{Acl, Key, Node, Operator, Service, Session};
use super::{Access, AclQuery, AclSettings, Denial, Need, Resource, Rights};
use crate::Query;
use crate::catalog::Catalog;
use crate::coordinate::CoordinateQuery;
use crate::history::HistoryQuery;
use crate::kv::KvQuery;
use crate::listing::List;
use crate::push::PushQuery;
use crate::session::SessionQuery;

/// Checks a read before it begins, and counts the permissions that its rows need.
///
/// # Errors
/// If a permission is missing.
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
            List::Services | List::FoldedServices | List::Instances => &[all(Service), all(Node)],
            List::Nodes | List::Checks => &[all(Service), all(Node)],
        },
        Query::Feed(query) => {
            return query
                .topics
                .iter()
                .try_for_each(|it| may_ask(settings, rights, &it.query()));
        }
        Query::History(query) => return may_ask_history(settings, rights, query),
        Query::Push(query) => match &**query {
            PushQuery::Steps(prefix, _)
            | PushQuery::Rollouts(prefix)
            | PushQuery::Held(prefix)
            | PushQuery::Intact(prefix, _) => &[keys_below(settings, rights, prefix)?],
            PushQuery::Origin(prefix) => return rights.require(Key.read(prefix).and_below()),
            PushQuery::Followers(prefix) => &[keys_below(settings, rights, prefix)?, all(Node)],
        },
        Query::Entries(query) => return crate::config_entry::may_ask(rights, query),
        Query::Copies(query) => return crate::copies::may_ask(rights, query),
        Query::Trust | Query::ListIndex(_) | Query::SignOnMethods => &[],
        Query::Session(SessionQuery::Node(node)) => &[Session.read(node)],
        Query::Session(SessionQuery::List) => &[all(Session)],
        Query::Catalog(query) => match &query.what {
            Catalog::Nodes => &[all(Node)],
            // No node has this name.
            Catalog::NodeInfo(node) if node.is_empty() => &[],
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
            | Catalog::Neighbourhood(_)
            | Catalog::Ingress(_)
            | Catalog::Address(_) => &[all(Service), all(Node)],
            Catalog::Census => return rights.require(Operator.read("")),
            Catalog::Nothing => &[],
        },
        Query::Coordinate(CoordinateQuery::Node(id, _)) => return rights.require(Node.read(id)),
        Query::Coordinate(CoordinateQuery::Nodes(_)) => &[all(Node)],
        Query::Summary => &[all(Node), all(Service), all(Key)],
        Query::Autopilot | Query::FeatureGates | Query::BackupSchedule => {
            return rights.require(Operator.read(""));
        }
        // These are counted by their rows.
        Query::Txn(_)
        | Query::Prepared(_)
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
        | HistoryQuery::Diff { target, .. } => {
            if target.is_prefix {
                keys_below(settings, rights, &target.key).map(|need| rights.count(need))
            } else {
                rights.require(Key.read(&target.key))
            }
        }
        HistoryQuery::Trial(trial) => rights.require(trial.target().need(Access::Write)),
        // Its rows are filtered, and `acl suggest` must not count them as a need of the caller.
        HistoryQuery::SessionDeletions { .. } => Ok(()),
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
