//! What the pools have answered to a request about keys: what has failed, and what has changed.

use tribune_api::json::decode_base64;
use tribune_gossip::{KeyAction, KeyError};
use tribune_gossip_driver::keys::PoolReport;

/// The answer of the agents of one pool, or why there is none.
pub struct PoolOutcome {
    pub datacenter: String,
    pub report: Result<PoolReport, String>,
}

impl PoolOutcome {
    pub fn name(&self) -> String {
        pool_name(self.report.as_ref().is_ok_and(|report| report.is_wan), &self.datacenter)
    }

    pub fn errors(&self) -> Vec<String> {
        let report = match &self.report {
            Ok(report) => report,
            Err(why) => return vec![format!("{} error: {why}", self.name())],
        };
        let PoolReport { nodes, failed, silent, .. } = report;
        let summary = match (failed, silent) {
            (0, 0) => return Vec::new(),
            (0, _) => format!("{}/{nodes} nodes reported success", nodes - silent),
            _ => format!("{failed}/{nodes} nodes reported failure"),
        };
        let of_pool = format!("{} error: {summary}", self.name());
        let of_nodes = report.messages.iter().map(|(node, why)| format!("{node}: {why}"));
        [of_pool].into_iter().chain(of_nodes).collect()
    }

    /// For a list of keys: why the pool could not carry out this action.
    pub fn obstacles(&self, action: KeyAction, key: &[u8]) -> Vec<String> {
        let errors = self.errors();
        let Some(report) = self.report.as_ref().ok().filter(|_| errors.is_empty()) else {
            return errors;
        };
        let mut keys = report.keys.expose().iter();
        let found = keys.find(|(text, _)| decode_base64(text).is_ok_and(|known| known == key));
        let (installed, used) = found.map(|(_, counts)| *counts).unwrap_or_default();
        let (count, why) = match action {
            KeyAction::Use => (report.nodes.saturating_sub(installed), KeyError::NotInstalled),
            _ => (used, KeyError::IsPrimary),
        };
        let text =
            format!("{} error: {count}/{} nodes cannot follow: {why}", self.name(), report.nodes);
        Vec::from_iter((count > 0).then_some(text))
    }

    /// For a change: the pool, if some of its agents have confirmed it.
    pub fn change(&self) -> Option<String> {
        // A server that foresees a failure changes nothing, and reports the keys that it found.
        let report = self.report.as_ref().ok().filter(|report| report.keys.expose().is_empty())?;
        match report.nodes.saturating_sub(report.failed + report.silent) {
            0 => None,
            count if count == report.nodes => Some(self.name()),
            count => Some(format!("{} on {count}/{} nodes", self.name(), report.nodes)),
        }
    }
}

pub fn pool_name(is_wan: bool, datacenter: &str) -> String {
    if is_wan { "WAN".to_owned() } else { format!("{datacenter} (LAN)") }
}

#[cfg(test)]
mod tests {
    use tribune_state::Secret;

    use super::*;

    /// Three nodes, of which so many are silent, have the key `[0]`, and use it.
    fn outcome(silent: usize, counts: Option<(usize, usize)>) -> PoolOutcome {
        let keys = Secret::new(counts.map(|counts| ("AA==".into(), counts)).into_iter().collect());
        let messages = Default::default();
        let report = PoolReport { is_wan: false, nodes: 3, failed: 0, silent, messages, keys };
        PoolOutcome { datacenter: "west".into(), report: Ok(report) }
    }

    #[test]
    fn a_pool_follows_only_if_each_of_its_agents_can() {
        let lacking = "nodes cannot follow: Requested key is not in the keyring";
        let using = "nodes cannot follow: Removing the primary key is not allowed";
        for (action, key, silent, counts, expected) in [
            (KeyAction::Use, 0, 0, (3, 0), None),
            (KeyAction::Use, 0, 0, (2, 0), Some(format!("1/3 {lacking}"))),
            (KeyAction::Use, 1, 0, (3, 3), Some(format!("3/3 {lacking}"))),
            (KeyAction::Remove, 0, 0, (3, 0), None),
            (KeyAction::Remove, 1, 0, (3, 3), None),
            (KeyAction::Remove, 0, 0, (3, 1), Some(format!("1/3 {using}"))),
            (KeyAction::Remove, 0, 1, (2, 0), Some("2/3 nodes reported success".to_owned())),
        ] {
            let expected = Vec::from_iter(expected.map(|why| format!("west (LAN) error: {why}")));
            assert_eq!(outcome(silent, Some(counts)).obstacles(action, &[key]), expected);
        }
    }

    #[test]
    fn only_agents_that_confirm_a_change_count_as_changed() {
        assert_eq!(outcome(0, None).change().unwrap(), "west (LAN)");
        assert_eq!(outcome(1, None).change().unwrap(), "west (LAN) on 2/3 nodes");
        assert_eq!(outcome(3, None).change(), None);
        assert_eq!(outcome(1, Some((2, 0))).change(), None, "the server has only listed the keys");
    }
}
