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
        pool_name(
            self.report.as_ref().is_ok_and(|report| report.is_wan),
            &self.datacenter,
        )
    }

    pub fn errors(&self) -> Vec<String> {
        let report = match &self.report {
            Ok(report) => report,
            Err(why) => return vec![format!("{} error: {why}", self.name())],
        };
        let PoolReport {
            nodes,
            failed,
            silent,
            ..
        } = report;
        let summary = match (failed, silent) {
            (0, 0) => return Vec::new(),
            (0, _) => format!("{}/{nodes} nodes reported success", nodes - silent),
            _ => format!("{failed}/{nodes} nodes reported failure"),
        };
        let of_pool = format!("{} error: {summary}", self.name());
        let of_nodes = report
            .messages
            .iter()
            .map(|(node, why)| format!("{node}: {why}"));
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
            KeyAction::Use => (
                report.nodes.saturating_sub(installed),
                KeyError::NotInstalled,
            ),
            _ => (used, KeyError::IsPrimary),
        };
        let text = format!(
            "{} error: {count}/{} nodes cannot follow: {why}",
            self.name(),
            report.nodes
        );
        Vec::from_iter((count > 0).then_some(text))
    }

    /// For a change: the pool, if some of its agents have confirmed it.
    pub fn change(&self) -> Option<String> {
        // A server that foresees a failure changes nothing, and reports the keys that it found.
        let report = self
            .report
            .as_ref()
            .ok()
            .filter(|report| report.keys.expose().is_empty())?;
        match report.nodes.saturating_sub(report.failed + report.silent) {
            0 => None,
            count if count == report.nodes => Some(self.name()),
            count => Some(format!("{} on {count}/{} nodes", self.name(), report.nodes)),
        }
    }
}

pub fn pool_name(is_wan: bool, datacenter: &str) -> String {
    if is_wan {
        "WAN".to_owned()
    } else {
        format!("{datacenter} (LAN)")
    }
}
