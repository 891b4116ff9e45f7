//! The DNS responder: services, nodes and addresses by name, over UDP and TCP.
//!
//! `respond` is pure: a packet and data in, a packet out; `serve` owns the sockets. Questions
//! about other domains go to recursors (`forward`); the agent refuses them if it has none.
//! Source: Consul 2.1 documentation, "DNS usage overview"; recordings dns/*.

mod forward;
mod lookup;
pub mod names;
mod question;
mod record_sets;
mod request;
mod serve;
mod udp;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use tribune_config::RuntimeConfig;
use tribune_runtime::cluster::Memory;
use tribune_state::{Body, Query};

pub use self::forward::{Forward, Forwarder};
use self::lookup::Found;
use self::record_sets::RecordSets;
pub use self::serve::open;
use self::wire::{CLASS_IN, Code, Limits, Reply, TYPE_SRV, UDP_BYTES};

/// The longest answer by UDP, whatever payload the requester offers: its address may be forged, and
/// the owner of that address would receive a hundred bytes for each byte that was sent here.
const UDP_BYTES_MAX: usize = 4_096;
/// The same for SRV records, which need additional records: what HAProxy is usually configured to
/// accept, and enough for a hundred instances.
const UDP_SRV_BYTES_MAX: usize = 8_192;
/// A longer answer by UDP leaves out node metadata that the question did not ask for.
const UDP_BYTES_WITH_TEXTS_MAX: usize = 1_232;
/// A message by TCP carries its length in two bytes.
const TCP_BYTES_MAX: usize = 65_535;
/// Answers in one message by TCP; more would not fit.
const TCP_ANSWERS_MAX: usize = 4_096;
/// The same for SRV records, which need additional records.
const TCP_SRV_ANSWERS_MAX: usize = 1_024;
/// Above this `udp_answer_limit` has no effect.
const UDP_ANSWERS_MAX: usize = 8;

/// The transport of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// One packet each way.
    Udp,
    /// Messages of up to 64 KiB.
    Tcp,
}

/// The data of an answer.
#[derive(Clone)]
pub struct Source {
    pub memory: Arc<dyn Memory>,
    /// The token with which it is read.
    pub caller: tribune_state::Caller,
    /// The answers of the cluster to queries that the memory does not answer; none after a failure.
    pub asked: Vec<(Query, Option<Body>)>,
    /// True if there is no leader: the state may be old, and the agent answers all the same.
    pub is_stale: bool,
    /// True if the state is older than the configuration allows.
    pub is_too_old: bool,
    pub config: Arc<RuntimeConfig>,
    /// The serial number of the SOA record: the time in seconds since 1970.
    pub unix_s: u32,
}

impl Source {
    fn answer(&self, query: &Query) -> Option<Body> {
        match self.asked.iter().find(|(asked, _)| asked == query) {
            Some((_, answer)) => answer.clone(),
            None => self.memory.answer(query),
        }
    }

    /// How long resolvers may cache answers about nodes.
    fn node_ttl_s(&self) -> u32 {
        seconds(self.config.dns.node_ttl)
    }

    /// How long resolvers may cache answers about a service: its own setting, else that of the
    /// longest prefix, such as `web*`; `*` stands for all.
    fn service_ttl_s(&self, service: &str) -> u32 {
        let fitting = self.config.dns.service_ttl.iter().filter_map(|(name, ttl)| {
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

fn seconds(ttl: Duration) -> u32 {
    u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX)
}

/// A limit of the configuration.
fn limit(most: u32) -> usize {
    usize::try_from(most).unwrap_or(usize::MAX)
}

/// What to do about a request.
#[derive(Debug)]
pub enum Response {
    /// Send nothing.
    Silence,
    /// Send this answer.
    Answer(Vec<u8>),
    /// Ask recursors.
    Forward(Box<Forward>),
    /// Ask the cluster this query, then respond again with the answer.
    Missing(Box<Query>),
}

/// The type of the question, if it has a response now, and the response. `sets` are only for UDP:
/// a longer answer cannot point to all its names.
fn respond(
    request: &[u8],
    transport: Transport,
    source: &Source,
    shuffler: &mut Shuffler,
    sets: Option<&mut RecordSets>,
) -> (Option<u16>, Response) {
    let request = match request::parse(request) {
        Ok(request) => request,
        Err(response) => return (None, response),
    };
    let (qtype, limits) = (request.qtype, limits(&request, transport, &source.config));
    if request.edns.as_ref().is_some_and(|edns| !edns.is_known) {
        let reply = Reply { code: Code::BadVers, ..Reply::default() };
        return (None, Response::Answer(wire::encode(&request, &reply, limits)));
    }
    // Some resolvers ask each time with other capitals.
    let is_usual =
        request.class == CLASS_IN && !request.name.as_bytes().iter().any(u8::is_ascii_uppercase);
    let mut sets = sets.filter(|_| is_usual && limits.compresses && !source.is_too_old);
    if let Some(bytes) =
        sets.as_mut().and_then(|sets| sets.answer(&request, limits, source, shuffler))
    {
        return (Some(qtype), Response::Answer(bytes));
    }
    let response = match lookup::find(&request, source, shuffler) {
        Found::Instances(reply, basis) => {
            if let Some(sets) = sets {
                sets.insert(&request, &reply, basis, source);
            }
            Response::Answer(wire::encode(&request, &reply, limits))
        }
        Found::Reply(reply) => Response::Answer(wire::encode(&request, &reply, limits)),
        Found::Forward(alias) => Response::Forward(Box::new(Forward { request, limits, alias })),
        Found::Missing(query) => return (None, Response::Missing(Box::new(query))),
    };
    (Some(qtype), response)
}

fn limits(request: &request::Request, transport: Transport, config: &RuntimeConfig) -> Limits {
    let payload = request.edns.as_ref().map_or(0, |edns| usize::from(edns.payload_bytes));
    let (bytes_max, answers_max) = match transport {
        Transport::Tcp if request.qtype == TYPE_SRV => (TCP_BYTES_MAX, TCP_SRV_ANSWERS_MAX),
        Transport::Tcp => (TCP_BYTES_MAX, TCP_ANSWERS_MAX),
        Transport::Udp if payload > UDP_BYTES => {
            let is_srv = request.qtype == TYPE_SRV;
            let bytes_max = if is_srv { UDP_SRV_BYTES_MAX } else { UDP_BYTES_MAX };
            (payload.min(bytes_max), TCP_ANSWERS_MAX)
        }
        Transport::Udp => (UDP_BYTES, limit(config.dns.udp_answers_max).min(UDP_ANSWERS_MAX)),
    };
    let is_udp = transport == Transport::Udp;
    Limits {
        bytes_max,
        bytes_with_texts_max: if is_udp { UDP_BYTES_WITH_TEXTS_MAX } else { bytes_max },
        answers_max,
        // A requester that accepts more must learn that TCP has the rest.
        tells_truncation: is_udp && (config.dns.enable_truncate || payload > bytes_max),
        offers_recursion: !config.network.recursors.is_empty(),
        compresses: !config.dns.disable_compression,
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

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Moves a random item to the end, and takes it off.
    fn draw<'a, T>(&mut self, items: &mut &'a mut [T]) -> Option<&'a mut T> {
        let last = items.len().checked_sub(1)?;
        items.swap(last, usize::try_from(self.next() % items.len() as u64).unwrap_or(last));
        items.split_off_last_mut()
    }

    fn shuffle<T>(&mut self, mut items: &mut [T]) {
        while items.len() > 1 {
            self.draw(&mut items);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
