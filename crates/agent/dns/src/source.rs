//! What a lookup draws on: the rows that it may read, and a random order.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tribune_cluster::Memory;
use tribune_config::RuntimeConfig;

use super::zones::CallerZones;
use crate::server_answers::Fetched;

/// The data of an answer.
#[derive(Clone)]
pub struct Source {
    pub memory: Arc<dyn Memory>,
    /// The token with which it is read.
    pub caller: tribune_state::Caller,
    /// What servers have said for this request.
    pub fetched: Fetched,
    /// The address that the request comes from.
    pub client: Option<IpAddr>,
    pub zones: Arc<CallerZones>,
    /// True if there is no leader: the state may be old, and the agent answers all the same.
    pub is_stale: bool,
    /// Why queries about this datacenter fail; none if they are answered.
    pub outdated: Option<Outdated>,
    pub config: Arc<RuntimeConfig>,
    /// The serial number of the SOA record: the time in seconds since 1970.
    pub unix_s: u32,
}

impl Source {
    /// How long resolvers may cache answers about nodes.
    pub fn node_ttl_s(&self) -> u32 {
        seconds(self.config.dns.node_ttl)
    }

    /// How long resolvers may cache answers about a service: its own setting, else that of the
    /// longest prefix, such as `web*`; `*` stands for all.
    pub fn service_ttl_s(&self, service: &str) -> u32 {
        let fitting = self
            .config
            .dns
            .service_ttl
            .iter()
            .filter_map(|(name, ttl)| {
                let name = name.to_lowercase();
                let is_fitting = match name.strip_suffix('*') {
                    Some(beginning) => service.starts_with(beginning),
                    None => name == service,
                };
                is_fitting.then_some((!name.ends_with('*'), name.len(), *ttl))
            });
        fitting.max().map_or(0, |(_, _, ttl)| seconds(ttl))
    }
}

/// Why the agent must not answer from the state of its datacenter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outdated {
    TooOld,
    Superseded,
}

impl Outdated {
    /// For the log.
    pub fn reason(self) -> &'static str {
        match self {
            Outdated::TooOld => "there is no leader, and the data is older than dns_config allows",
            Outdated::Superseded => "Consul's servers may have newer data",
        }
    }
}

/// Puts instances in random order, so that the load spreads. SplitMix64, since nothing depends on
/// its secrecy.
#[derive(Clone, Debug)]
pub struct Shuffler(u64);

impl Shuffler {
    /// A shuffler whose orders follow from the seed.
    pub fn new(seed: u64) -> Shuffler {
        Shuffler(seed)
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Moves a random item to the end, and takes it off.
    pub fn draw<'a, T>(&mut self, items: &mut &'a mut [T]) -> Option<&'a mut T> {
        let last = items.len().checked_sub(1)?;
        items.swap(
            last,
            usize::try_from(self.next() % items.len() as u64).unwrap_or(last),
        );
        items.split_off_last_mut()
    }

    pub fn shuffle<T>(&mut self, mut items: &mut [T]) {
        while items.len() > 1 {
            self.draw(&mut items);
        }
    }
}

/// A limit of the configuration.
pub fn limit(most: u32) -> usize {
    usize::try_from(most).unwrap_or(usize::MAX)
}

/// Resolvers read a TTL with the highest bit as zero. Source: RFC 2181, section 8.
pub fn seconds(ttl: Duration) -> u32 {
    i32::try_from(ttl.as_secs())
        .unwrap_or(i32::MAX)
        .unsigned_abs()
}
