//! Describes the keys that have no row in `keys_and_defaults`: the blocks that group rows, and the
//! keys inside blocks that have parsers of their own, such as `service` and `load_balancer`.
//!
//! Invariant: the keys here are those that the parsers accept, which `parsers` tests.

mod checks;
mod front_doors;
mod groups;
mod load_balancers;
mod proxy_config;
mod routes;
mod security;
mod services;
mod syncs;
mod watches;

/// A block, or a key inside one.
pub struct BlockKey {
    /// The full name of the key, such as `service.weights.passing`.
    pub key: &'static str,
    /// The type of the value, in words.
    pub type_name: &'static str,
    /// The default in Markdown: a value in backticks, or a phrase. Empty for a block that has only
    /// the defaults of its keys.
    pub default: &'static str,
    /// One to three sentences of Markdown.
    pub doc: &'static str,
}

/// Returns the blocks that only group rows of `keys_and_defaults`.
pub fn groups() -> &'static [BlockKey] {
    groups::KEYS
}

/// Returns the keys inside the blocks that have parsers of their own.
pub fn inner_keys() -> impl Iterator<Item = &'static BlockKey> {
    [
        security::KEYS,
        services::KEYS,
        proxy_config::PROXY_KEYS,
        proxy_config::UPSTREAM_KEYS,
        checks::KEYS,
        watches::KEYS,
        syncs::KEYS,
        load_balancers::KEYS,
        front_doors::KEYS,
        routes::KEYS,
    ]
    .into_iter()
    .flatten()
}

/// Builds a slice of `BlockKey`s from lines of the form `"key" "type" "default" : "text";`.
macro_rules! block_keys {
    ($($key:literal $type_name:literal $default:literal : $doc:literal;)*) => {
        &[$(BlockKey { key: $key, type_name: $type_name, default: $default, doc: $doc }),*]
    };
}

use block_keys;
