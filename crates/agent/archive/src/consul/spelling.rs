//! Consul looks up service and check ids case-insensitively, whereas Tribune matches them exactly.
//! In a Consul archive, a check may therefore refer to its service in a different case, and a
//! session to its checks. This module corrects such references.
//!
//! Invariant: only references change, and only those that no row matches exactly.

use std::collections::HashMap;
use std::ops::Bound;
use std::sync::Arc;

use tribune_sorted::SortedSet;
use tribune_state::NodeName;
use tribune_state::ids::{CheckId, ServiceId};

use crate::Row;

/// Corrects references to services and checks that differ from the real id in letter case. Consul
/// tolerates such references, but Tribune does not.
///
/// For that, it remembers the id of every service and check that has been read from the archive.
/// One pass is enough, because Consul writes a service or check before anything that refers to it.
#[derive(Default)]
pub(super) struct Spellings {
    /// The ids on each node, keyed by the `folded` (lowercased) node name.
    by_node: HashMap<NodeName, NodeIds>,
}

/// The service and check ids of one node. Each pair holds the lowercased id, for a search that
/// ignores case, and the original spelling, which is the result of that search.
#[derive(Default)]
struct NodeIds {
    services: SortedSet<(ServiceId, ServiceId)>,
    checks: SortedSet<(CheckId, CheckId)>,
}

impl Spellings {
    /// Remembers the id of a service or check row. If the row refers to a service or check that was
    /// passed in before, but with different letter case, the reference is changed to the exact
    /// spelling of that id.
    pub fn align(&mut self, row: &mut Row) {
        match row {
            Row::Service(service) => {
                let ids = self.by_node.entry(service.node.folded()).or_default();
                ids.services
                    .insert((service.id.folded(), service.id.clone()));
            }
            Row::Check(check) => {
                let check = Arc::make_mut(check);
                let ids = self.by_node.entry(check.node.folded()).or_default();
                ids.checks.insert((check.id.folded(), check.id.clone()));
                respell(&mut check.service_id, &ids.services, ServiceId::folded);
            }
            Row::Session(session) => {
                let Some(ids) = self.by_node.get(&session.node.folded()) else {
                    return;
                };
                let session = Arc::make_mut(session);
                let node_checks = session.node_checks.as_deref_mut().unwrap_or_default();
                let service_checks = session.service_checks.as_deref_mut().unwrap_or_default();
                let service_checks = service_checks.iter_mut().map(|(id, _)| id);
                let check_ids = session
                    .checks
                    .iter_mut()
                    .chain(node_checks)
                    .chain(service_checks);
                for id in check_ids {
                    respell(id, &ids.checks, CheckId::folded);
                }
            }
            _ => {}
        }
    }
}

/// Replaces an id with a known one that differs only in case. `known` holds pairs of a lowercased
/// id and its original spelling.
fn respell<Id: Clone + Default + Ord>(
    id: &mut Id,
    known: &SortedSet<(Id, Id)>,
    to_lowercase: fn(&Id) -> Id,
) {
    let lowercase = to_lowercase(id);
    // `id` refers to a service or check of the archive, but may spell its id in the wrong case.
    // `known` holds the ids that really exist. If one of them matches `id` exactly, there is
    // nothing to correct. The case-insensitive search below could even pick the wrong one, because
    // an archive exported by Tribune may contain several ids that differ only in case.
    if known.contains(&(lowercase.clone(), id.clone())) {
        return;
    }
    // `known` is a sorted set of `(lowercase id, original id)`. Search from `(lowercase, "")` to
    // find the first known id that differs from `id` only in case.
    let search_start = (lowercase.clone(), Id::default());
    if let Some((next_lowercase, spelling)) = known.iter_from(Bound::Included(&search_start)).next()
        && *next_lowercase == lowercase
    {
        id.clone_from(spelling);
    }
}
