//! Holds the requests that the leader relays to the agents of other nodes. A caller repeats its
//! request until it has the answer, so a new leader needs nothing from the old one. Every request
//! may run twice without harm.
//!
//! A request takes three steps: the caller leaves it here (`Ask`), the agent of the target node
//! collects it (`Fetch`), and that agent returns the result (`Answer`). The next `Ask` gets it.

use std::time::Duration;

use tribune_state::codec::encoded_bytes;
use tribune_state::ids::NodeName;

use crate::request_types::SignalOutcome;
use crate::request_types::relay::{RELAYED_BYTES_MAX, Relay, RelayedAnswer, RelayedRequest};

/// The leader relays requests from clients to the agents of other nodes, and each client polls
/// until its answer is ready. If a client stops polling for this long, the leader drops its
/// request. If the leader kept the request, the target node's agent might run it long after the
/// client has given up.
const UNASKED_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of read requests that can wait at the leader to be relayed to other nodes'
/// agents. Write requests have a separate limit of the same size. Further requests are ignored,
/// which is harmless because their callers keep retrying.
const REQUESTS_MAX: usize = 32;
/// The maximum size of a request that the leader passes on from a client to the agent of another
/// node. These requests, such as one to turn on maintenance mode, are small.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The HTTP status for a request that exceeds `REQUEST_BYTES_MAX`.
const STATUS_TOO_LARGE: u16 = 413;

/// The requests that the leader passes on from clients to the agents of other nodes, for as long as
/// the clients wait for the answers.
#[derive(Debug, Default)]
pub(crate) struct Relays {
    pending: Vec<PendingRelay>,
}

#[derive(Debug)]
struct PendingRelay {
    request: RelayedRequest,
    answer: Option<RelayedAnswer>,
    expires_at: Duration,
}

impl PendingRelay {
    /// True if the request is addressed to `node`. The case of the name is ignored.
    fn is_for(&self, node: &NodeName) -> bool {
        self.request.node.folded() == node.folded()
    }
}

impl Relays {
    pub fn carry_out(&mut self, now: Duration, relay: &Relay) -> SignalOutcome {
        self.expire(now);
        match relay {
            Relay::Ask(request) => SignalOutcome::Relayed(self.ask(now, request)),
            Relay::Fetch(node) => SignalOutcome::Fetched(self.unanswered(node)),
            Relay::Answer { node, id, answer } => self.store_answer(node, *id, answer),
        }
    }

    fn unanswered(&self, node: &NodeName) -> Vec<RelayedRequest> {
        self.pending
            .iter()
            .filter(|pending| pending.answer.is_none() && pending.is_for(node))
            .map(|pending| pending.request.clone())
            .collect()
    }

    fn store_answer(
        &mut self,
        node: &NodeName,
        id: uuid::Uuid,
        answer: &RelayedAnswer,
    ) -> SignalOutcome {
        let answered = self
            .pending
            .iter_mut()
            .find(|pending| pending.request.id == id && pending.is_for(node));
        match answered {
            Some(pending) if answer.body.len() <= RELAYED_BYTES_MAX => {
                pending.answer = Some(answer.clone());
                SignalOutcome::Done
            }
            _ => SignalOutcome::NotFound,
        }
    }

    pub fn expire(&mut self, now: Duration) {
        self.pending.retain(|pending| now < pending.expires_at);
    }

    /// Handles a client that polls for the answer of another node's agent. The first call stores
    /// `request` for that agent to collect, and each repeat extends its expiry. Returns the agent's
    /// answer once it has arrived.
    fn ask(&mut self, now: Duration, request: &RelayedRequest) -> Option<RelayedAnswer> {
        let expires_at = now + UNASKED_TIME_MAX;
        // The leader stores a client's request for another node's agent until that agent has
        // answered, and the client polls by repeating the request. Check whether this is such a
        // repeat. The whole request must match and not only its id, because the client's permission
        // was checked for this exact request.
        if let Some(pending) = self
            .pending
            .iter_mut()
            .find(|pending| pending.request == *request)
        {
            pending.expires_at = expires_at;
            return pending.answer.clone();
        }
        if encoded_bytes(request) > REQUEST_BYTES_MAX {
            let body = format!("the names and the reason have more than {REQUEST_BYTES_MAX} bytes");
            return Some(RelayedAnswer {
                status: STATUS_TOO_LARGE,
                body,
            });
        }
        let is_write = request.work.is_write();
        let same_kind = self
            .pending
            .iter()
            .filter(|pending| pending.request.work.is_write() == is_write);
        if same_kind.count() < REQUESTS_MAX {
            self.pending.push(PendingRelay {
                request: request.clone(),
                answer: None,
                expires_at,
            });
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request_types::relay::NodeWork;

    const NOW: Duration = Duration::ZERO;

    fn request(id: u128, work: NodeWork) -> RelayedRequest {
        RelayedRequest {
            id: uuid::Uuid::from_u128(id),
            node: "N1".into(),
            instance: None,
            work,
        }
    }

    fn fetch(relays: &mut Relays, now: Duration, node: &str) -> Vec<RelayedRequest> {
        let SignalOutcome::Fetched(all) = relays.carry_out(now, &Relay::Fetch(node.into())) else {
            panic!("no requests")
        };
        all
    }

    #[test]
    fn only_the_node_fetches_and_answers_and_only_the_caller_gets_the_answer() {
        let mut relays = Relays::default();
        let asked = request(1, NodeWork::LoadBalancers);
        assert_eq!(
            [relays.ask(NOW, &asked), relays.ask(NOW, &asked)],
            [None, None]
        );
        assert_eq!(fetch(&mut relays, NOW, "n2"), []);
        assert_eq!(fetch(&mut relays, NOW, "n1"), std::slice::from_ref(&asked));
        let answer = RelayedAnswer {
            status: 200,
            body: "[]".into(),
        };
        for (node, outcome) in [("n2", SignalOutcome::NotFound), ("n1", SignalOutcome::Done)] {
            let sent = Relay::Answer {
                node: node.into(),
                id: asked.id,
                answer: answer.clone(),
            };
            assert_eq!(relays.carry_out(NOW, &sent), outcome);
        }
        assert_eq!(fetch(&mut relays, NOW, "n1"), []);
        assert_eq!(relays.ask(NOW, &request(1, NodeWork::Runs)), None);
        assert_eq!(relays.ask(NOW, &asked), Some(answer));
    }

    #[test]
    fn reads_leave_room_for_writes_and_nothing_outlasts_its_caller() {
        let mut relays = Relays::default();
        for id in 0..100 {
            relays.ask(NOW, &request(id, NodeWork::Runs));
        }
        relays.ask(NOW, &request(100, NodeWork::Deregister));
        assert_eq!(fetch(&mut relays, NOW, "n1").len(), REQUESTS_MAX + 1);
        assert_eq!(fetch(&mut relays, UNASKED_TIME_MAX, "n1"), []);
        let long = NodeWork::Maintain {
            enable: true,
            reason: "x".repeat(REQUEST_BYTES_MAX),
        };
        assert_eq!(
            relays
                .ask(NOW, &request(1, long))
                .map(|answer| answer.status),
            Some(413)
        );
    }
}
