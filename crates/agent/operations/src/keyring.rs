//! Summarises how the gossip pools answered a keyring request: what failed, and what changed.
//!
//! A keyring request lists, installs, uses or removes a gossip encryption key. It goes to the LAN
//! pool of each datacenter, and to the WAN pool that the servers of all datacenters form.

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
        let report = match &self.report {
            Ok(report) if errors.is_empty() => report,
            _ => return errors,
        };

        let mut keys = report.keys.expose().iter();
        let entry = keys.find(|(base64, _)| decode_base64(base64).is_ok_and(|bytes| bytes == key));
        let (nodes_with_key, nodes_using_key) = entry.map_or((0, 0), |(_, counts)| *counts);
        // A node can switch only to a key that it has, and cannot remove the key that it uses.
        let (blocked_nodes, reason) = match action {
            KeyAction::Use => (
                report.nodes.saturating_sub(nodes_with_key),
                KeyError::NotInstalled,
            ),
            _ => (nodes_using_key, KeyError::IsPrimary),
        };
        if blocked_nodes == 0 {
            return Vec::new();
        }
        let message = format!(
            "{} error: {blocked_nodes}/{} nodes cannot follow: {reason}",
            self.name(),
            report.nodes
        );
        vec![message]
    }

    /// Describes where a keyring change took effect: the pool's name, with the number of nodes if
    /// only some confirmed it. Returns `None` if no node did.
    pub fn change(&self) -> Option<String> {
        let report = self.report.as_ref().ok()?;
        // Before a server switches to a gossip key or removes one, it asks every node for its keys.
        // If the change would fail on any node, the server changes nothing, and returns the nodes'
        // keys in `report.keys`. So if that field is not empty, nothing was changed.
        let was_refused = !report.keys.expose().is_empty();
        if was_refused {
            return None;
        }
        let confirmed_nodes = report.nodes.saturating_sub(report.failed + report.silent);
        match confirmed_nodes {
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
