//! Logs each remark about a kubeconfig once, however often the file is read or used.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use crate::kubeconfig::Warning;

/// Remembers which messages about a kubeconfig have been logged. Clones share that memory.
#[derive(Clone, Default)]
pub struct KubeconfigLog {
    logged: Arc<Mutex<BTreeSet<String>>>,
}

impl KubeconfigLog {
    pub(crate) fn warn(&self, warning: &Warning) {
        let text = warning.to_string();
        let is_new = self.remember(&text);
        if is_new {
            tracing::warn!(
                why = text,
                "a setting of the kubeconfig is ignored or adjusted"
            );
        }
    }

    pub(crate) fn plugin_skipped(&self, plugin: &str) {
        let line = "the kubeconfig's token, password or certificate is used instead of exec";
        let is_new = self.remember(line);
        if is_new {
            tracing::info!(plugin, "{line}");
        }
    }

    /// Records a log line, and returns true if it has not been recorded before.
    fn remember(&self, line: &str) -> bool {
        self.logged
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(line.to_owned())
    }
}
