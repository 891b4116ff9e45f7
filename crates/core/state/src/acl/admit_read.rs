//! The permissions that each read needs. Without permission, some reads are refused outright, such
//! as the read of a single key. A list is allowed, but omits the rows that the caller may not see.

use super::Resource::{Acl, Key, Node, Operator, Service, Session};
use super::{Access, AclQuery, AclSettings, Denial, Need, Permissions, Resource};
use crate::Query;
use crate::catalog::Catalog;
use crate::coordinate::CoordinateQuery;
use crate::history::HistoryQuery;
use crate::kv::KvQuery;
use crate::paged_lists::List;
use crate::push::PushQuery;
use crate::session::SessionQuery;

/// Checks the permissions for a read before it runs.
///
/// Some reads, such as lists, are never denied, and only omit the rows that the caller may not see.
/// This function still adds their permissions to the token's usage statistics, from which `acl
/// suggest` proposes a policy.
///
/// # Errors
/// Fails if the caller lacks a permission that the read as a whole requires.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn may_ask(
    settings: &AclSettings,
    permissions: &Permissions,
    query: &Query,
) -> Result<(), Denial> {
    // An arm that returns early requires a permission for the whole read. The other arms yield
    // `row_needs`, the permissions needed to see all rows. These are not enforced here, because
    // forbidden rows are filtered out later. They are only added to the token's usage statistics,
    // from which `acl suggest` proposes a policy.
    let row_needs: &[Need<'_>] = match query {
        Query::Kv(KvQuery::Get(key)) => return permissions.require(Key.read(key)),
        Query::Kv(KvQuery::List(prefix) | KvQuery::Keys { prefix, .. }) => {
            &[check_key_listing(settings, permissions, prefix)?]
        }
        Query::List(query) => match &query.list {
            List::Keys(prefix) | List::Folder(prefix) => {
                &[check_key_listing(settings, permissions, prefix)?]
            }
            List::Services | List::FoldedServices | List::Instances => {
                &[read_all(Service), read_all(Node)]
            }
            List::Nodes | List::Checks => &[read_all(Service), read_all(Node)],
        },
        Query::Feed(query) => {
            return query
                .topics
                .iter()
                .try_for_each(|topic| may_ask(settings, permissions, &topic.query()));
        }
        Query::History(query) => return may_ask_history(settings, permissions, query),
        Query::Push(query) => match &**query {
            PushQuery::Steps(prefix, _)
            | PushQuery::Rollouts(prefix)
            | PushQuery::Held(prefix)
            | PushQuery::Intact(prefix, _) => &[check_key_listing(settings, permissions, prefix)?],
            PushQuery::Origin(prefix) => return permissions.require(Key.read(prefix).and_below()),
            PushQuery::Followers(prefix) => &[
                check_key_listing(settings, permissions, prefix)?,
                read_all(Node),
            ],
        },
        Query::Entries(query) => return crate::config_entry::may_ask(permissions, query),
        Query::Copies(query) => return crate::replication::may_ask(permissions, query),
        Query::Trust | Query::ListIndex(_) | Query::SignOnMethods => &[],
        Query::Session(SessionQuery::Node(node)) => &[Session.read(node)],
        Query::Session(SessionQuery::List) => &[read_all(Session)],
        Query::Catalog(query) => match &query.what {
            Catalog::Nodes => &[read_all(Node)],
            // No node has an empty name, so this query returns no rows and needs no permission.
            Catalog::NodeInfo(node) if node.is_empty() => &[],
            Catalog::Node(node) | Catalog::NodeChecks(node) | Catalog::NodeInfo(node) => {
                &[Node.read(node), read_all(Service)]
            }
            Catalog::Service(read) | Catalog::ServiceStatus(read) if read.connect => {
                &[read_all(Service), read_all(Node)]
            }
            Catalog::Service(read) | Catalog::ServiceStatus(read) => {
                &[Service.read(&read.service), read_all(Node)]
            }
            Catalog::ServiceChecks(name) | Catalog::VirtualAddress(name) => {
                &[Service.read(name), read_all(Node)]
            }
            Catalog::Services
            | Catalog::State(_)
            | Catalog::NodeInfos
            | Catalog::Dump
            | Catalog::Neighbourhood(_)
            | Catalog::Ingress(_)
            | Catalog::Address(_) => &[read_all(Service), read_all(Node)],
            Catalog::Census => return permissions.require(Operator.read("")),
            Catalog::Nothing => &[],
        },
        Query::Coordinate(CoordinateQuery::Node(id, _)) => {
            return permissions.require(Node.read(id));
        }
        Query::Coordinate(CoordinateQuery::Nodes(_)) => &[read_all(Node)],
        Query::Summary => &[read_all(Node), read_all(Service), read_all(Key)],
        Query::Autopilot
        | Query::FeatureGates
        | Query::BackupSchedule
        | Query::Mutes
        | Query::WarningMutes => {
            return permissions.require(Operator.read(""));
        }
        // Transactions, prepared queries and lookups of one session need no permission in advance,
        // because the rows of their answers are checked later. The permissions that they need
        // depend on those rows, so there are none to record here.
        Query::Txn(_)
        | Query::Prepared(_)
        | Query::TxnBytes(_)
        | Query::Session(SessionQuery::Info(_) | SessionQuery::None) => &[],
        // Agents ask for `OwnRules` to learn a caller's permissions. That must work without ACLs
        // too, where the answer says that no rules apply.
        Query::ConnectRoots | Query::System | Query::Acl(AclQuery::OwnRules) => &[],
        Query::Acl(_) if !settings.is_enabled => return Err(Denial::Disabled),
        Query::Acl(AclQuery::OwnToken) => &[],
        Query::Acl(_) => return permissions.require(Acl.read("")),
    };
    for need in row_needs {
        permissions.count(*need);
    }
    Ok(())
}

/// Returns the permission to read every resource of a type, whatever its name.
fn read_all<'a>(resource: Resource) -> Need<'a> {
    resource.read("").and_below()
}

/// Checks the permissions for a read of the change history of keys.
fn may_ask_history(
    settings: &AclSettings,
    permissions: &Permissions,
    query: &HistoryQuery,
) -> Result<(), Denial> {
    match query {
        HistoryQuery::Versions { target, .. }
        | HistoryQuery::VersionsAfter { target, .. }
        | HistoryQuery::At(target, _)
        | HistoryQuery::Diff { target, .. } => {
            if target.is_prefix {
                let need = check_key_listing(settings, permissions, &target.key)?;
                permissions.count(need);
                Ok(())
            } else {
                permissions.require(Key.read(&target.key))
            }
        }
        HistoryQuery::Trial(trial) => permissions.require(trial.target().need(Access::Write)),
        // Anyone may run this query, because its answer omits the keys that the caller may not
        // read. Do not record it as a use of any permission. The query covers all keys, so `acl
        // suggest`, which derives a policy from a token's recorded uses, would propose read access
        // to all of them.
        HistoryQuery::SessionDeletions { .. } => Ok(()),
        HistoryQuery::Rules => permissions.require(Operator.read("")),
        HistoryQuery::DryRun(command) => super::admit::kv(permissions, command),
    }
}

/// Checks that the caller may list the keys under `prefix`. That needs a permission only if the
/// setting for `list` policies is enabled. Keys that the caller may not read are left out of the
/// list later.
///
/// On success, returns the permission "read every key under `prefix`". It is recorded as used by
/// the token, so that a policy which is suggested from the token's usage still allows the whole
/// listing.
fn check_key_listing<'a>(
    settings: &AclSettings,
    permissions: &Permissions,
    prefix: &'a crate::Key,
) -> Result<Need<'a>, Denial> {
    if settings.has_key_list_policy {
        permissions.require(Key.need(Access::List, prefix))?;
    }
    Ok(Key.read(prefix).and_below())
}
