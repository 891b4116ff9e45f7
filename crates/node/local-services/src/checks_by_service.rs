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
    pub(crate) fn new<'a>(checks: impl Iterator<Item = &'a Arc<CheckRow>>) -> ChecksByService {
        let mut groups = HashMap::<_, Vec<_>>::new();
        for check in checks {
            groups.entry(check.service_id.clone()).or_default().push(check.clone());
        }
        ChecksByService(groups)
    }

    /// The checks of one service and the node's own checks, by id.
    pub fn concerning(&self, service_id: &str) -> Vec<Arc<CheckRow>> {
        let groups = [self.0.get(service_id), self.0.get("")];
        let mut checks: Vec<_> = groups.into_iter().flatten().flatten().cloned().collect();
        checks.order_by(|one, other| one.id.cmp(&other.id));
        checks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_concerned_by_its_own_checks_and_the_checks_of_the_node() {
        let rows = [("a", "web"), ("b", ""), ("c", "db"), ("d", "web")].map(|(id, service)| {
            Arc::new(CheckRow { id: id.into(), service_id: service.into(), ..CheckRow::default() })
        });
        let checks = ChecksByService::new(rows.iter());
        for (service, expected) in [("web", "abd"), ("db", "bc"), ("other", "b")] {
            let found = checks.concerning(service);
            let ids: String = found.iter().map(|check| check.id.as_str()).collect();
            assert_eq!(ids, expected);
        }
    }
}
