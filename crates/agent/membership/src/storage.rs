//! Where an agent stores what it remembers of its gossip pools.

use std::path::Path;

use tribune_config::RuntimeConfig;

/// Returns the data directory, or `None` if the agent stores nothing on disk, as in dev mode.
pub(crate) fn data_dir(config: &RuntimeConfig) -> Option<&Path> {
    if config.dev {
        return None;
    }
    config.role.data_dir.as_deref()
}
