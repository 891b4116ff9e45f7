//! The gossip keys with which an agent starts: from its data directory, or its configuration.

use std::path::PathBuf;

use tribune_base::Failure;
use tribune_config::RuntimeConfig;
use tribune_config::runtime::JoinConfig;
use tribune_gossip::{GossipKey, Keyring};
use tribune_gossip_driver::keys;

/// The keys with which this agent starts in the pool `lan` or `wan`, and the file for changed ones.
/// Once there is that file, `encrypt` does not count.
///
/// # Errors
/// If the file cannot be read.
pub fn keyring(config: &RuntimeConfig, pool: &str) -> Result<(Keyring, Option<PathBuf>), Failure> {
    let JoinConfig {
        verifies_incoming,
        verifies_outgoing,
        ..
    } = config.join;
    let folder = config.role.data_dir.as_ref();
    let folder = folder.filter(|_| !config.dev && !config.join.disable_keyring_file);
    let file = folder.map(|folder| folder.join(keyring_file(pool)));
    let saved = file.as_deref().map(keys::read).transpose()?.flatten();
    let configured = GossipKey::new(config.encrypt.expose());
    if saved
        .as_ref()
        .zip(configured.as_ref())
        .is_some_and(|(saved, key)| !saved.contains(key))
    {
        tracing::warn!(
            pool,
            "encrypt has no effect: gossip uses the keys that `tribune keyring` has set"
        );
    }
    let keys = saved.unwrap_or(Vec::from_iter(configured));
    Ok((
        Keyring {
            keys,
            verifies_incoming,
            verifies_outgoing,
        },
        file,
    ))
}

/// The name of that file within the data directory.
pub fn keyring_file(pool: &str) -> String {
    format!("gossip-keys-{pool}.json")
}
