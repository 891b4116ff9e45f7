//! Groups the agent's checks, so that a request about many services visits each check only once.

use std::collections::HashMap;
use std::sync::Arc;

use tribune_ordering::Order as _;
use tribune_state::catalog::CheckRow;
use tribune_state::ids::ServiceId;

/// The checks of an agent at one moment. The checks of the node have the empty service id.
#[derive(Debug)]
pub struct ChecksByService(HashMap<ServiceId, Vec<Arc<CheckRow>>>);

impl ChecksByService {
    pub fn new<'a>(checks: impl Iterator<Item = &'a Arc<CheckRow>>) -> ChecksByService {
        let mut groups = HashMap::<_, Vec<_>>::new();
        for check in checks {
            groups
                .entry(check.service_id.clone())
                .or_default()
                .push(check.clone());
        }
        ChecksByService(groups)
    }

    /// The checks of one service together with the node's own checks, sorted by id.
    pub fn concerning(&self, service_id: &str) -> Vec<Arc<CheckRow>> {
        let mut checks = self.0.get(service_id).cloned().unwrap_or_default();
        if let Some(of_node) = self.0.get("") {
            checks.extend_from_slice(of_node);
        }
        checks.order_by(|one, other| one.id.cmp(&other.id));
        checks
    }
}
