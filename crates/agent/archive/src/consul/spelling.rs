//! Consul finds services and checks by their ids in any case, and Tribune only as they are spelled.
//! So a check in Consul's archive may name its service in another case, and a session its checks.
//!
//! Invariant: only references change, and only those that no row matches exactly.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tribune_state::NodeName;

use crate::Row;

/// The ids of the rows that were read so far. Consul writes a row before those that refer to it.
#[derive(Default)]
pub(super) struct Spellings {
    /// The names of the nodes are in lower case.
    by_node: HashMap<NodeName, NodeIds>,
}

#[derive(Default)]
struct NodeIds {
    services: Ids,
    checks: Ids,
}

/// Each pair has an id in lower case, and then the id as it is spelled.
type Ids = BTreeSet<(String, String)>;

impl Spellings {
    /// Remembers the id of a row, and spells its references as the rows that they refer to.
    pub fn align(&mut self, row: &mut Row) {
        match row {
            Row::Service(service) => {
                let ids = self.by_node.entry(service.node.folded()).or_default();
                ids.services.insert((service.id.folded().to_string(), service.id.to_string()));
            }
            Row::Check(check) => {
                let check = Arc::make_mut(check);
                let ids = self.by_node.entry(check.node.folded()).or_default();
                ids.checks.insert((check.id.folded().to_string(), check.id.to_string()));
                let id = &mut check.service_id;
                let folded = id.folded();
                if let Some(spelling) = respelled(id.as_str(), folded.as_str(), &ids.services) {
                    *id = spelling.into();
                }
            }
            Row::Session(session) => {
                let Some(ids) = self.by_node.get(&session.node.folded()) else { return };
                let session = Arc::make_mut(session);
                let of_node = session.node_checks.iter_mut().flatten();
                let of_services = session.service_checks.iter_mut().flatten().map(|(id, _)| id);
                for id in session.checks.iter_mut().chain(of_node).chain(of_services) {
                    let folded = id.folded();
                    if let Some(spelling) = respelled(id.as_str(), folded.as_str(), &ids.checks) {
                        *id = spelling.into();
                    }
                }
            }
            _ => {}
        }
    }
}

/// The known id that differs only in case from `id`, which is `folded` in lower case.
fn respelled<'k>(id: &str, folded: &str, known: &'k Ids) -> Option<&'k str> {
    // An archive that Tribune has written for Consul may have several spellings of one id.
    if known.contains(&(folded.to_owned(), id.to_owned())) {
        return None;
    }
    let (next_folded, spelling) = known.range((folded.to_owned(), String::new())..).next()?;
    (next_folded == folded).then_some(spelling.as_str())
}
