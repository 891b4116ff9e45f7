//! Forwards questions to other DNS servers, the recursors: for names outside the agent's domain,
//! and for the addresses behind an alias that leads there.
//!
//! The agent passes a recursor's answer on unchanged. Invariant: every question gets an answer, a
//! failure at the latest when all recursors timed out, and no more than `FORWARDS_MAX` are under
//! way.
//! Source: Consul 2.1 documentation, `recursors`; RFC 1035, 5452.

mod exchange;
mod records;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};
use tribune_base::client_slots::ClientSlots;
use tribune_base::entropy::random_u64;
use tribune_config::RuntimeConfig;

use super::request::Request;
use super::wire::{
    CODE_MASK, Code, FLAG_RECURSION_AVAILABLE, HEADER_BYTES, Limits, Name, Reply, TYPE_A,
    TYPE_AAAA, encode,
};
use super::{Shuffler, TCP_BYTES_MAX};

/// Forwarded questions under way, of all clients. Each occupies a socket while it waits.
const FORWARDS_MAX: usize = 512;

/// At the limit, a question that has waited this long gives way to another of the same client. Most
/// questions have an answer by then. Two agents that are each other's recursors forward a question
/// faster than this, so the limit ends such a loop.
const FORWARD_TIME_MIN: Duration = Duration::from_millis(250);

/// How many records an answer by UDP without EDNS has where an alias was followed.
const FOLLOWED_ANSWERS_MAX: usize = 5;

/// A question to a recursor.
#[derive(Clone, Copy)]
struct Question<'a> {
    /// The client's request, which sets the flags, the class and the extensions.
    request: &'a Request,
    name: &'a Name,
    qtype: u16,
    /// The requester accepts no longer answer.
    bytes_max: usize,
}

fn code(answer: &[u8]) -> Option<u16> {
    let flags = answer.get(2..4)?.try_into().ok()?;
    Some(u16::from_be_bytes(flags) & CODE_MASK)
}

/// A request that needs recursors.
#[derive(Debug)]
pub struct Forward {
    pub request: Request,
    pub limits: Limits,
    /// The agent's own answer, which ends in an alias, and the alias's name outside the domain.
    pub alias: Option<(Reply, Name)>,
}

/// Forwards the questions of all listeners.
#[derive(Debug)]
pub struct Forwarder {
    slots: Arc<ClientSlots>,
    /// True if no recursor answered the last question, so that the log says so once.
    is_failing: AtomicBool,
}

impl Default for Forwarder {
    fn default() -> Forwarder {
        let slots = ClientSlots::new(FORWARDS_MAX, FORWARD_TIME_MIN);
        Forwarder {
            slots,
            is_failing: AtomicBool::new(false),
        }
    }
}

impl Forwarder {
    /// Asks the recursors, and returns the answer for the client.
    pub async fn answer(
        &self,
        client: IpAddr,
        forward: Forward,
        config: &RuntimeConfig,
    ) -> Vec<u8> {
        let Forward {
            request,
            limits,
            alias,
        } = forward;
        let slot = self.slots.take(client, CancellationToken::new());
        let answer = slot
            .ended
            .run_until_cancelled(self.resolve(&request, limits, alias, config));
        answer.await.unwrap_or_else(|| failed(&request, limits))
    }

    async fn resolve(
        &self,
        request: &Request,
        limits: Limits,
        alias: Option<(Reply, Name)>,
        config: &RuntimeConfig,
    ) -> Vec<u8> {
        let Some((mut reply, target)) = alias else {
            let name = &request.name;
            let qtype = request.qtype;
            let bytes_max = limits.bytes_max;
            let question = Question {
                request,
                name,
                qtype,
                bytes_max,
            };
            return match self.ask(config, &question).await {
                Some(answer) => passed_on(request, answer),
                None => failed(request, limits),
            };
        };
        let qtype = if request.qtype == TYPE_AAAA {
            TYPE_AAAA
        } else {
            TYPE_A
        };
        let question = Question {
            request,
            name: &target,
            qtype,
            bytes_max: TCP_BYTES_MAX,
        };
        // Without an answer the client gets the alias alone, which it may resolve itself.
        let answer = self.ask(config, &question).await.unwrap_or_default();
        let found = records::addresses(&answer)
            .into_iter()
            .map(|record| (record, Vec::new()));
        reply.answers.extend(found);
        let answers_max = limits.answers_max.max(FOLLOWED_ANSWERS_MAX);
        encode(
            request,
            &reply,
            Limits {
                answers_max,
                ..limits
            },
        )
    }

    /// The first answer that has records, or says that there is no such name.
    async fn ask(&self, config: &RuntimeConfig, question: &Question<'_>) -> Option<Vec<u8>> {
        let mut servers = config.network.recursors.clone();
        if config.dns.recursor_strategy == "random" {
            Shuffler::new(random_u64()).shuffle(&mut servers);
        }
        let mut found = None;
        let mut is_failing = true;
        for server in &servers {
            match exchange::ask(*server, question, config.dns.recursor_timeout).await {
                Ok(answer) => {
                    is_failing = false;
                    let code = code(&answer);
                    if [Some(0), Some(3)].contains(&code) {
                        found = Some(answer);
                        break;
                    }
                    debug!(%server, code, "a recursor refused a query");
                }
                Err(error) => debug!(%server, %error, "a recursor did not answer"),
            }
        }
        if self.is_failing.swap(is_failing, Ordering::Relaxed) != is_failing {
            if is_failing {
                warn!(
                    ?servers,
                    "no recursor answers: names in other domains are not resolved"
                );
            } else {
                info!("recursors answer again: names in other domains are resolved");
            }
        }
        found
    }
}

fn failed(request: &Request, limits: Limits) -> Vec<u8> {
    let reply = Reply {
        is_authoritative: false,
        ..Reply::empty(Code::ServFail)
    };
    encode(request, &reply, limits)
}

/// A recursor's answer with the client's id and its spelling of the name.
fn passed_on(request: &Request, mut answer: Vec<u8>) -> Vec<u8> {
    let mut put = |at: usize, bytes: &[u8]| {
        if let Some(place) = answer.get_mut(at..at + bytes.len()) {
            place.copy_from_slice(bytes);
        }
    };
    put(0, &request.id.to_be_bytes());
    put(HEADER_BYTES, request.name.as_bytes());
    if let Some(flags) = answer.get_mut(3) {
        *flags |= FLAG_RECURSION_AVAILABLE.to_be_bytes()[1];
    }
    answer
}
