//! Saves the ACL rules of the agent's DNS token and default token. While no server is reachable,
//! the agent can only use permissions that it already knows, so they must survive a restart. The
//! file contains hashes of the tokens, and no secrets.

use std::path::Path;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use tribune_base::task::spawn_blocking;
use tribune_cluster::Consistency;
use tribune_sorted::SortedMap;
use tribune_state::Caller;
use tribune_state::acl::{AgentTokens, TokenRules};

use super::super::store::CacheStore;
use super::FILE_BYTES_MAX;
use crate::cache_file;

const FILE: &str = "keeper-rights.bin";

/// The contents of the file in which the agent saves the ACL rules of its DNS token and its default
/// token, for use after a restart during a server outage. Each entry holds the hash of a token and
/// the token's rules. The entries are sorted by hash, without duplicates.
type SavedRules = Vec<(Vec<u8>, TokenRules)>;

/// Fetches the ACL rules of the agent's DNS token and default token, and saves them in `data_dir`.
/// These tokens apply to DNS queries, and to requests that carry no token. With the saved rules,
/// the agent can authorize both even if it restarts while no server is reachable.
pub(super) async fn renew(store: &Arc<CacheStore>, tokens: &AgentTokens, data_dir: Option<&Path>) {
    let mut by_hash = SortedMap::new();
    for (hash, caller) in hashed_tokens(tokens) {
        // Refresh the token's ACL rules in the cache, before they are saved to disk below. Ignore a
        // failure, because the previously cached rules can be saved instead.
        let _ = store.permissions(&caller, Consistency::Stale).await;
        let cached = store.step(|state, context| state.cache.permissions.last(context, &caller));
        if let Some(rules) = cached.and_then(|permissions| Some(permissions.rules()?.clone())) {
            by_hash.insert(hash, rules);
        }
    }
    let saved_rules: SavedRules = by_hash.into_iter().collect();
    if store.resolver.settings.is_enabled
        && let Some(data_dir) = data_dir
    {
        let file = data_dir.join(FILE);
        let _ = spawn_blocking(move || cache_file::write(&file, &saved_rules)).await;
    }
}

/// Loads the ACL rules of the agent's DNS token and default token from `data_dir` into the
/// permission cache. Rules that were saved for any other token are ignored.
pub(super) fn load(store: &CacheStore, tokens: &AgentTokens, data_dir: &Path) {
    let saved_rules: SavedRules =
        cache_file::read(&data_dir.join(FILE), FILE_BYTES_MAX).unwrap_or_default();
    let mut by_hash: SortedMap<_, _> = saved_rules.into_iter().collect();
    for (hash, caller) in hashed_tokens(tokens) {
        if let Some(rules) = by_hash.remove(&hash) {
            store.lock().cache.permissions.recall(&caller, rules);
        }
    }
}

/// Returns the DNS token and the default token, each with its SHA-256 hash.
fn hashed_tokens(tokens: &AgentTokens) -> [(Vec<u8>, Caller); 2] {
    let callers = [tokens.dns.or(&tokens.default), tokens.default.clone()];
    callers.map(|caller| {
        let hash = digest(&SHA256, caller.expose().as_bytes());
        (hash.as_ref().to_vec(), caller)
    })
}
