//! Logs each remark about a kubeconfig once, however often the file is read or used.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use crate::kubeconfig::Warning;

/// Its clones remember the same lines.
#[derive(Clone, Default)]
pub struct KubeconfigLog {
    logged: Arc<Mutex<BTreeSet<String>>>,
}

impl KubeconfigLog {
    pub(crate) fn warn(&self, warning: &Warning) {
        let why = warning.to_string();
        if self.remember(&why) {
            tracing::warn!(why, "the kubeconfig is not used as written");
        }
    }

    pub(crate) fn plugin_skipped(&self, plugin: &str) {
        let line = "the kubeconfig's token, password or certificate is used instead of exec";
        if self.remember(line) {
            tracing::info!(plugin, "{line}");
        }
    }

    /// True if the line is new.
    fn remember(&self, line: &str) -> bool {
        self.logged
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(line.to_owned())
    }
}
