//! The gossip keys with which an agent starts: from its data directory, or its configuration.

use std::path::PathBuf;

use tribune_base::Failure;
use tribune_config::RuntimeConfig;
use tribune_config::runtime::JoinConfig;
use tribune_gossip::{GossipKey, Keyring};
use tribune_gossip_driver::keys;

/// Returns the initial keyring for the pool `lan` or `wan`, and the file in which later changes to
/// the keys are saved. Once that file exists, it takes precedence over the `encrypt` setting.
///
/// # Errors
/// If the keyring file cannot be read.
pub fn keyring(config: &RuntimeConfig, pool: &str) -> Result<(Keyring, Option<PathBuf>), Failure> {
    let JoinConfig {
        verifies_incoming,
        verifies_outgoing,
        ..
    } = config.join;
    let file = if config.join.disable_keyring_file {
        None
    } else {
        config
            .persistent_dir()
            .map(|dir| dir.join(keyring_file(pool)))
    };
    let saved_keys = match &file {
        Some(file) => keys::read(file)?,
        None => None,
    };
    let configured_key = GossipKey::new(config.encrypt.expose());
    if let Some(saved) = &saved_keys
        && let Some(key) = &configured_key
        && !saved.contains(key)
    {
        tracing::warn!(
            pool,
            "encrypt has no effect: gossip uses the keys that `tribune keyring` has set"
        );
    }
    let keys = saved_keys.unwrap_or_else(|| configured_key.into_iter().collect());
    Ok((
        Keyring {
            keys,
            verifies_incoming,
            verifies_outgoing,
        },
        file,
    ))
}

/// Returns the name of a pool's keyring file within the data directory.
pub fn keyring_file(pool: &str) -> String {
    format!("gossip-keys-{pool}.json")
}
