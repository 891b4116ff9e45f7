//! Consul finds services and checks by their ids in any case, and Tribune only as they are spelled.
//! So a check in Consul's archive may name its service in another case, and a session its checks.
//!
//! Invariant: only references change, and only those that no row matches exactly.

use std::collections::HashMap;
use std::ops::Bound;
use std::sync::Arc;

use tribune_sorted::SortedSet;
use tribune_state::NodeName;
use tribune_state::ids::{CheckId, ServiceId};

use crate::Row;

/// The ids of the rows that were read so far. Consul writes a row before those that refer to it.
#[derive(Default)]
pub(super) struct Spellings {
    /// The names of the nodes are in lower case.
    by_node: HashMap<NodeName, NodeIds>,
}

/// Each pair has an id in lower case, and then the id as it is spelled.
#[derive(Default)]
struct NodeIds {
    services: SortedSet<(ServiceId, ServiceId)>,
    checks: SortedSet<(CheckId, CheckId)>,
}

impl Spellings {
    /// Remembers the id of a row, and spells its references as the rows that they refer to.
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
                let of_node = session.node_checks.as_deref_mut().unwrap_or_default();
                let of_services = session.service_checks.as_deref_mut().unwrap_or_default();
                let of_services = of_services.iter_mut().map(|(id, _)| id);
                for id in session.checks.iter_mut().chain(of_node).chain(of_services) {
                    respell(id, &ids.checks, CheckId::folded);
                }
            }
            _ => {}
        }
    }
}

/// Replaces an id with a known one that differs only in case.
fn respell<Id: Clone + Default + Ord>(
    id: &mut Id,
    known: &SortedSet<(Id, Id)>,
    fold: fn(&Id) -> Id,
) {
    let folded = fold(id);
    // An archive that Tribune has written for Consul may have several spellings of one id.
    if known.contains(&(folded.clone(), id.clone())) {
        return;
    }
    let lowest = (folded.clone(), Id::default());
    if let Some((next_folded, spelling)) = known.iter_from(Bound::Included(&lowest)).next()
        && *next_folded == folded
    {
        id.clone_from(spelling);
    }
}
