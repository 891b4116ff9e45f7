//! The messages between client agents and servers.

use bytes::Bytes;
use tribune_agent_core::server_failover::SentRequest;
use tribune_replica::RequestId;
use tribune_replica::blocking_reads::{Consistency, Wait};
use tribune_state::codec::{decode_query, encode_query};
use tribune_state::{Caller, Index};

use crate::server::client::request::{Action, Call, PendingRequest, Response};
use crate::server::client::state::Clients;

/// A request of a client agent.
#[derive(Clone, Debug)]
pub struct AgentRequest {
    pub call: Call,
    pub work: Work,
}

/// The work of a request.
#[derive(Clone, Debug)]
pub enum Work {
    Status,
    Cancel,
    /// The write of a client, as it was when the client sent it.
    Write(Box<PendingRequest>),
    Read(Action),
}

impl Work {
    /// The bytes of a request. Identical waiting queries have the same.
    pub fn encode(request: RequestId, action: &Action, waits: bool) -> Bytes {
        let Action::Read {
            query,
            consistency,
            wait,
        } = action
        else {
            return [&[WRITE][..], &request.0.to_be_bytes()].concat().into();
        };
        let kind = if *consistency == Consistency::Consistent {
            CONSISTENT
        } else {
            DEFAULT
        };
        let after = wait.filter(|_| waits).map_or(0, |wait| wait.index.0);
        [
            &[kind][..],
            &after.to_be_bytes(),
            &encode_query(query, &Caller::Anonymous),
        ]
        .concat()
        .into()
    }

    /// The work of a request; none if its client has gone.
    pub fn decode(clients: &Clients, request: &SentRequest) -> Option<Work> {
        let (kind, rest) = request.body.split_first()?;
        let (number, query) = rest.split_first_chunk()?;
        let number = u64::from_be_bytes(*number);
        if *kind == WRITE {
            return clients
                .op(RequestId(number))
                .cloned()
                .map(Box::new)
                .map(Work::Write);
        }
        let (query, _) = decode_query(query).ok()?;
        let is_consistent = *kind == CONSISTENT;
        let consistency = if is_consistent {
            Consistency::Consistent
        } else {
            Consistency::Default
        };
        let wait = (number > 0).then_some(Wait {
            index: Index(number),
            max: request.remaining,
        });
        Some(Work::Read(Action::Read {
            query,
            consistency,
            wait,
        }))
    }
}

/// The first byte of each kind of request.
const WRITE: u8 = 0;

const CONSISTENT: u8 = 1;

const DEFAULT: u8 = 2;

/// The answer of a server to a client agent.
#[derive(Clone, Debug)]
pub enum ServerAnswer {
    /// The status of the server, as an answer or because it has changed.
    Status,
    /// A waiting query has ended without a change.
    Unchanged,
    Response(Response),
}
