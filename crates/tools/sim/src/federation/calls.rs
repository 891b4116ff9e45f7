//! What datacenters ask each other, and the answers.

use std::rc::Rc;
use std::time::Duration;

use tribune_agent_core::server_failover::{ConnectionId, RequestKind, SentRequest};
use tribune_federation::FederationStatus;
use tribune_mesh_rules::write::EntryWrite;
use tribune_state::acl::Denial;
use tribune_state::replication::{Claim, CopyQuery, SourceChanges};
use tribune_state::stamp::Origin;
use tribune_state::{Caller, Command, Index, Outcome, Refusal, Topic};

#[derive(Clone, Debug)]
pub enum Write {
    Command(Command),
    Entry(EntryWrite),
}

pub enum Call {
    /// A write of a key that no datacenter copies.
    PlainWrite,
    /// A write of the primary's rows.
    Forward(Write),
    /// The rows that an operator has chosen to keep.
    Adopt(Command),
    HandOver(Claim),
    Copies(CopyQuery, Caller, Option<Index>),
    FederationStatus,
}

impl Call {
    pub fn kind(&self) -> RequestKind {
        match self {
            Call::Forward(Write::Entry(_)) => RequestKind::Once,
            Call::PlainWrite | Call::Forward(_) | Call::Adopt(_) => RequestKind::Write,
            Call::Copies(.., Some(_)) => RequestKind::Wait,
            Call::Copies(..) | Call::FederationStatus | Call::HandOver(_) => RequestKind::Read,
        }
    }

    pub fn is_write(&self) -> bool {
        matches!(self.kind(), RequestKind::Write | RequestKind::Once)
    }

    /// True if the other datacenter may hold it back.
    pub fn may_wait(&self) -> bool {
        matches!(self, Call::Forward(_) | Call::Copies(.., Some(_)))
    }
}

pub enum Reply {
    Written(Outcome),
    /// With the time of the state that they are from.
    Changes(Option<Box<SourceChanges>>, Duration),
    Denied(Denial),
    FederationStatus(Option<FederationStatus>),
}

impl Reply {
    /// True if a write belongs to another datacenter.
    pub fn names_owner(&self) -> bool {
        matches!(self, Reply::Written(Outcome::Refused(Refusal::NotOwner(_))))
    }
}

/// Where an answer goes.
#[derive(Clone, Copy)]
pub struct Sender {
    pub link: usize,
    pub connection: ConnectionId,
    /// The number of the call.
    pub number: usize,
    pub origin: Origin,
}

impl Sender {
    pub fn new(link: usize, connection: ConnectionId, number: usize, sent: &SentRequest) -> Sender {
        let origin = Origin {
            process: link as u64,
            sequence: sent.number,
            answered: sent.answered,
        };
        Sender {
            link,
            connection,
            number,
            origin,
        }
    }
}

pub struct ParkedRead {
    pub sender: Sender,
    pub call: Rc<Call>,
    pub topics: Vec<Topic>,
    pub ends_at: Duration,
}
