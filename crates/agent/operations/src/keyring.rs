//! Summarises how the gossip pools answered a keyring request: what failed, and what changed.

use tribune_api::json::decode_base64;
use tribune_gossip::{KeyAction, KeyError};
use tribune_gossip_driver::keys::PoolReport;

/// The answers of one gossip pool's agents to a keyring request, or the error that prevented them.
pub struct PoolOutcome {
    pub datacenter: String,
    pub report: Result<PoolReport, String>,
}

impl PoolOutcome {
    pub fn name(&self) -> String {
        let is_wan = self.report.as_ref().is_ok_and(|report| report.is_wan);
        pool_name(is_wan, &self.datacenter)
    }

    /// Returns a summary of the pool's failures and each node's message, or nothing on success.
    pub fn errors(&self) -> Vec<String> {
        let report = match &self.report {
            Ok(report) => report,
            Err(error) => return vec![format!("{} error: {error}", self.name())],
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
        let mut errors = vec![format!("{} error: {summary}", self.name())];
        for (node, message) in report.messages.iter() {
            errors.push(format!("{node}: {message}"));
        }
        errors
    }

    /// Predicts, from the pool's list of keys, why the pool could not apply `action` to `key`.
    /// The result is empty if nothing stands in the way.
    pub fn obstacles(&self, action: KeyAction, key: &[u8]) -> Vec<String> {
        let errors = self.errors();
        if !errors.is_empty() {
            return errors;
        }
        let Ok(report) = &self.report else {
            return errors;
        };

        let mut keys = report.keys.expose().iter();
        let found = keys.find(|(text, _)| decode_base64(text).is_ok_and(|known| known == key));
        let (installed, used) = found.map(|(_, counts)| *counts).unwrap_or_default();
        let (count, reason) = match action {
            KeyAction::Use => (
                report.nodes.saturating_sub(installed),
                KeyError::NotInstalled,
            ),
            _ => (used, KeyError::IsPrimary),
        };
        if count == 0 {
            return Vec::new();
        }
        let message = format!(
            "{} error: {count}/{} nodes cannot follow: {reason}",
            self.name(),
            report.nodes
        );
        vec![message]
    }

    /// Describes where a keyring change took effect: the pool's name, with the number of nodes if
    /// only some confirmed it. Returns `None` if no node did.
    pub fn change(&self) -> Option<String> {
        let report = self.report.as_ref().ok()?;
        // Before a server switches to a key or removes one, it lists every node's keys. If the
        // change would fail on any node, it changes nothing and returns that listing. So a report
        // that contains keys means that nothing was changed.
        if !report.keys.expose().is_empty() {
            return None;
        }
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
