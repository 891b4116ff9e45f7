//! Chooses the ports of sidecars. A reload may choose thousands, so the search keeps its progress
//! and visits each service and port only once.

use tribune_sorted::{SortedMap, SortedSet};

use crate::state::State;

/// The value of `SidecarPorts::search_start` once no port is free. It is higher than any port, so
/// later searches for a free port end immediately.
const RANGE_EXHAUSTED: i64 = i64::MAX;

/// Chooses ports for the sidecar proxies in one registration or configuration reload. It remembers
/// which ports the agent's services use, so no service may be added or removed while this value is
/// in use.
#[derive(Default)]
pub(crate) struct SidecarPorts {
    /// The ports of services and sidecars that the same registration or reload is about to add.
    /// They are not in the agent's state yet, so they are listed here to keep other sidecars from
    /// getting them.
    reserved: SortedSet<i64>,
    /// How many services and running proxies use each port. They are counted when first needed.
    user_counts: Option<SortedMap<i64, usize>>,
    /// No port below this one is free.
    search_start: i64,
}

impl SidecarPorts {
    pub fn reserve(&mut self, port: i64) {
        self.reserved.insert(port);
    }

    /// Chooses a port for a sidecar from the configured range. The sidecar keeps its current port
    /// if possible. Otherwise it gets the lowest port that no service or other running proxy uses.
    ///
    /// Returns `None` if no port is free, or if the range starts at 0, which disables the
    /// assignment.
    pub fn choose(&mut self, state: &State, sidecar_id: &str) -> Option<i64> {
        let range = &state.settings.proxy_ports.sidecar;
        let range = i64::from(*range.start())..=i64::from(*range.end());
        if *range.start() == 0 {
            return None;
        }
        let is_allowed = |port: &i64| range.contains(port) && !self.reserved.contains(port);
        let current_port = state
            .services
            .get(sidecar_id)
            .map(|service| service.row.port);
        if let Some(port) = current_port.filter(is_allowed) {
            return Some(port);
        }

        let user_counts = self.user_counts.get_or_insert_with(|| count_users(state));
        let mut unsearched = self.search_start.max(*range.start())..=*range.end();
        let first_free =
            unsearched.find(|port| is_allowed(port) && !user_counts.contains_key(port));
        self.search_start = first_free.unwrap_or(RANGE_EXHAUSTED);

        // If this sidecar was deregistered earlier, its proxy may still be listening on the old
        // port, so that port counts as used. If that proxy is the port's only user, the sidecar may
        // have the port back.
        let former_port = state
            .proxies
            .ports
            .get(sidecar_id)
            .map(|port| i64::from(*port));
        let has_one_user = |port: &i64| user_counts.get(port) == Some(&1);
        let reusable = former_port.filter(|port| is_allowed(port) && has_one_user(port));
        [first_free, reusable].into_iter().flatten().min()
    }
}

fn count_users(state: &State) -> SortedMap<i64, usize> {
    let of_services = state.services.values().map(|service| service.row.port);
    let of_proxies = state.proxies.ports.values().map(|port| i64::from(*port));
    let mut counts = SortedMap::new();
    for port in of_services.chain(of_proxies) {
        *counts.entry(port).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use tribune_state::catalog::NodeRow;

    use super::*;
    use crate::settings::Settings;

    #[test]
    fn a_reload_can_hand_out_a_large_range_in_order() {
        let mut settings = Settings::for_node(NodeRow::default(), [0; 32]);
        settings.proxy_ports.sidecar = 10_000..=60_000;
        let mut state = State::new(settings);
        state.proxies.ports.insert("running".into(), 10_000);
        let mut ports = SidecarPorts::default();
        for expected in 10_001..=60_000 {
            assert_eq!(ports.choose(&state, "new"), Some(expected));
            ports.reserve(expected);
        }
        assert_eq!(ports.choose(&state, "new"), None);
        assert_eq!(ports.choose(&state, "running"), Some(10_000));
    }
}
