//! The DNS responder: services, nodes and addresses by name, over UDP and TCP.
//!
//! `respond` is pure: a packet and data in, a packet out; `serve` owns the sockets. Questions
//! about other domains go to recursors (`forward`); the agent refuses them if it has none.
//! Source: Consul 2.1 documentation, "DNS usage overview"; recordings dns/*.

#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod addresses;
mod all_datacenters;
mod finder;
mod forward;
mod lookup;
mod metadata;
pub mod names;
mod question;
mod record_sets;
mod request;
mod responder;
mod serve;
mod server_answers;
mod source;
mod wire;
mod zones;

use std::net::IpAddr;

use tribune_config::RuntimeConfig;
use tribune_config::runtime::UDP_ANSWERS_MAX;
use tribune_sorted::SortedSet;

pub use self::forward::{Forward, Forwarder};
use self::lookup::Found;
use self::record_sets::RecordSets;
pub use self::serve::open;
use self::source::{Shuffler, Source, limit};
use self::wire::{CLASS_IN, Code, Limits, Reply, TYPE_SRV, UDP_BYTES};
pub use self::zones::{distance as zone_distance, locality};
use crate::server_answers::Need;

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

/// The transport of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// One packet each way.
    Udp,
    /// Messages of up to 64 KiB.
    Tcp,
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
    /// Fetch these from servers, then respond again.
    Missing(Missing),
}

/// What a response waits for.
#[derive(Debug)]
pub struct Missing {
    needs: SortedSet<Need>,
    /// True if they only add to an answer that is of use without them.
    is_optional: bool,
    /// The address in the request's client subnet.
    subnet: Option<IpAddr>,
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
        Err(refusal) => return (None, refusal.map_or(Response::Silence, Response::Answer)),
    };
    let qtype = request.qtype;
    let limits = limits(&request, transport, &source.config);
    if request.edns.as_ref().is_some_and(|edns| !edns.is_known) {
        let reply = Reply {
            code: Code::BadVers,
            ..Reply::default()
        };
        return (
            None,
            Response::Answer(wire::encode(&request, &reply, limits)),
        );
    }
    // Some resolvers ask each time with other capitals.
    let is_usual =
        request.class == CLASS_IN && !request.name.as_bytes().iter().any(u8::is_ascii_uppercase);
    // The records of a name are those for the agent's own zone.
    let is_usual = is_usual && zones::remote_caller(&request, source).is_none();
    let mut sets = sets.filter(|_| is_usual && limits.compresses && source.outdated.is_none());
    if let Some(bytes) = sets
        .as_mut()
        .and_then(|sets| sets.answer(&request, limits, source, shuffler))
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
        Found::Forward(alias) => Response::Forward(Box::new(Forward {
            request,
            limits,
            alias,
        })),
        Found::Missing { needs, is_optional } => {
            let subnet = request.edns.as_ref().and_then(request::Edns::client);
            return (
                None,
                Response::Missing(Missing {
                    needs,
                    is_optional,
                    subnet,
                }),
            );
        }
    };
    (Some(qtype), response)
}

fn limits(request: &request::Request, transport: Transport, config: &RuntimeConfig) -> Limits {
    let payload = request
        .edns
        .as_ref()
        .map_or(0, |edns| usize::from(edns.payload_bytes));
    let (bytes_max, answers_max) = match transport {
        Transport::Tcp if request.qtype == TYPE_SRV => (TCP_BYTES_MAX, TCP_SRV_ANSWERS_MAX),
        Transport::Tcp => (TCP_BYTES_MAX, TCP_ANSWERS_MAX),
        Transport::Udp if payload > UDP_BYTES => {
            let is_srv = request.qtype == TYPE_SRV;
            let bytes_max = if is_srv {
                UDP_SRV_BYTES_MAX
            } else {
                UDP_BYTES_MAX
            };
            (payload.min(bytes_max), TCP_ANSWERS_MAX)
        }
        Transport::Udp => (
            UDP_BYTES,
            limit(config.dns.udp_answers_max).min(UDP_ANSWERS_MAX),
        ),
    };
    let is_udp = transport == Transport::Udp;
    Limits {
        bytes_max,
        bytes_with_texts_max: if is_udp {
            UDP_BYTES_WITH_TEXTS_MAX
        } else {
            bytes_max
        },
        answers_max,
        // A requester that accepts more must learn that TCP has the rest.
        tells_truncation: is_udp && (config.dns.enable_truncate || payload > bytes_max),
        offers_recursion: !config.network.recursors.is_empty(),
        compresses: !config.dns.disable_compression,
    }
}

#[cfg(test)]
pub(crate) mod tests;
