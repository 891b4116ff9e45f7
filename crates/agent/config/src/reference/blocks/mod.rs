//! Describes the keys that have no row in `keys_and_defaults`: the blocks that group rows, and the
//! keys inside blocks that have parsers of their own, such as `service` and `load_balancer`.
//!
//! Invariant: the keys here are those that the parsers accept, which `parsers` tests.

mod checks;
mod dns_challenges;
mod front_doors;
mod groups;
mod key;
mod load_balancers;
mod proxy_config;
mod routes;
mod security;
mod services;
mod syncs;
mod watches;

pub use self::key::BlockKey;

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
        dns_challenges::KEYS,
        routes::KEYS,
    ]
    .into_iter()
    .flatten()
}
