//! The inputs of a lookup: the data that it may read, and a generator for the order of instances.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tribune_cluster::Memory;
use tribune_config::RuntimeConfig;

use crate::outcomes::LookupOutcomes;
use crate::record_finder::zones::CallerZones;
use crate::server_answers::Fetched;

/// The data and settings from which a request is answered.
#[derive(Clone)]
pub struct Source {
    pub memory: Arc<dyn Memory>,
    /// The ACL identity whose permissions apply when the lookup reads the agent's in-memory catalog
    /// data (`memory`).
    pub caller: tribune_state::Caller,
    /// The data that has been fetched from the servers for this request.
    pub fetched: Fetched,
    /// The address that the request comes from.
    pub client: Option<IpAddr>,
    /// The region and availability zone of each recent DNS client.
    pub zones: Arc<CallerZones>,
    /// True if there is no known leader, so the data may be out of date.
    pub is_stale: bool,
    /// Set if the agent's catalog data is too outdated to use, for example after a long time
    /// without a leader. Queries about this datacenter then fail instead of getting wrong
    /// addresses.
    pub outdated: Option<Outdated>,
    pub config: Arc<RuntimeConfig>,
    /// The serial number of the SOA record: the time in seconds since 1970.
    pub unix_s: u32,
    pub outcomes: Arc<LookupOutcomes>,
}

impl Source {
    /// Says in the log which token the lookup uses, without revealing it.
    pub fn token_origin(&self) -> &'static str {
        if self.caller.is_anonymous() {
            "anonymous"
        } else {
            "the agent's dns or default token"
        }
    }

    /// How long resolvers may cache answers about nodes.
    pub fn node_ttl_s(&self) -> u32 {
        seconds(self.config.dns.node_ttl)
    }

    /// How long resolvers may cache answers about a service. A `service_ttl` entry with the exact
    /// name wins, and otherwise the longest matching prefix, such as `web*` or just `*`.
    pub fn service_ttl_s(&self, service: &str) -> u32 {
        // Matches are compared as tuples: an exact name ranks first, and then a longer pattern.
        let mut best_match = None;
        for (pattern, ttl) in self.config.dns.service_ttl.iter() {
            let pattern = pattern.to_lowercase();
            let is_match = match pattern.strip_suffix('*') {
                Some(prefix) => service.starts_with(prefix),
                None => pattern == service,
            };
            if is_match {
                let is_exact = !pattern.ends_with('*');
                best_match = best_match.max(Some((is_exact, pattern.len(), *ttl)));
            }
        }
        match best_match {
            Some((_is_exact, _length, ttl)) => seconds(ttl),
            None => 0,
        }
    }
}

/// The reason why the agent considers its catalog data too outdated for DNS. While such a reason
/// applies, DNS questions about the agent's own datacenter fail instead of getting possibly wrong
/// addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outdated {
    /// There is no leader, and the data is older than `dns_config` allows.
    TooOld,
    /// During a migration from or to Consul, Consul's servers may be the ones that accept writes.
    /// Tribune's data may then be out of date.
    Superseded,
}

impl Outdated {
    /// Explains the failure of a query in a log message.
    pub fn reason(self) -> &'static str {
        match self {
            Outdated::TooOld => "there is no leader, and the data is older than dns_config allows",
            Outdated::Superseded => "Consul's servers may have newer data",
        }
    }
}

/// Puts instances in random order, to spread the load. The generator is SplitMix64, because the
/// order does not need to be unpredictable.
#[derive(Clone, Debug)]
pub struct Shuffler {
    state: u64,
}

impl Shuffler {
    /// Creates a shuffler. The same seed always produces the same orders.
    pub fn new(seed: u64) -> Shuffler {
        Shuffler { state: seed }
    }

    /// Returns the next pseudo-random number. The constants and shifts are those of SplitMix64.
    pub fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Swaps a random item to the end of `items`, shortens the slice by one, and returns that item.
    pub fn draw<'a, T>(&mut self, items: &mut &'a mut [T]) -> Option<&'a mut T> {
        let last = items.len().checked_sub(1)?;
        let chosen = usize::try_from(self.next() % items.len() as u64).unwrap_or(last);
        items.swap(last, chosen);
        items.split_off_last_mut()
    }

    pub fn shuffle<T>(&mut self, mut items: &mut [T]) {
        while items.len() > 1 {
            self.draw(&mut items);
        }
    }
}

/// Converts a configured limit to `usize`.
pub fn limit(configured: u32) -> usize {
    usize::try_from(configured).unwrap_or(usize::MAX)
}

/// Converts a TTL to seconds, capped at `i32::MAX`, because resolvers treat a TTL whose highest bit
/// is set as zero. Source: RFC 2181, section 8.
pub fn seconds(ttl: Duration) -> u32 {
    i32::try_from(ttl.as_secs())
        .unwrap_or(i32::MAX)
        .unsigned_abs()
}
