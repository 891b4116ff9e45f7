//! What a request to a server is: its id, options, priority and errors. Consensus, the leader and
//! the code that answers requests all use these types, so this module imports none of them.

mod error;
pub(crate) mod priority;
pub mod relay;
mod signal;

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tribune_positional::DeserializePositional;
use tribune_state::{Caller, Command, Index, Source, Stamp};

pub use self::error::ClusterError;
pub use self::priority::Priority;
pub use self::signal::{
    Election, ElectionCause, HandOver, MemberStatus, Signal, SignalOutcome, TokenReports,
};

/// Identifies a request. The driver chooses the id, and the answer has the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// The work of a request to the leader.
#[derive(Clone, Debug, PartialEq, Serialize, DeserializePositional)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all are of the large variant"
)]
pub enum LeaderWork {
    Write(Command, Write),
    /// Change the data that only the leader holds in memory.
    Signal(Signal),
}

/// What a write has besides its command, from the HTTP handler to admission.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SentWrite", into = "SentWrite")]
pub struct Write {
    /// The datacenter; none is that of this server.
    pub datacenter: Option<String>,
    /// The interface that received the command.
    pub source: Source,
    /// Admission checks its permissions. The entry has only its accessor.
    pub caller: Caller,
    /// The address of the client, for the limits of the server that gets it. It is not sent.
    pub client: Option<IpAddr>,
    /// For the history of keys. Servers of earlier versions cannot read a write with this.
    pub note: Option<Box<WriteNote>>,
}

/// Where a write of keys comes from, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub struct WriteNote {
    pub address: Option<IpAddr>,
    pub reason: String,
}

impl Write {
    /// The write of an entry, to be proposed again.
    pub(crate) fn of_stamp(stamp: Stamp, caller: Caller) -> Write {
        let (source, address) = match stamp.source {
            Source::Client(address) => (Source::Http, Some(address)),
            source => (source, None),
        };
        let has_note = address.is_some() || !stamp.reason.is_empty();
        let note = has_note.then(|| {
            Box::new(WriteNote {
                address,
                reason: stamp.reason,
            })
        });
        Write {
            caller,
            note,
            ..source.into()
        }
    }

    /// A write of a server itself.
    pub fn of_server() -> Write {
        Write {
            caller: Caller::Server,
            ..Write::default()
        }
    }
}

impl From<Source> for Write {
    fn from(source: Source) -> Write {
        Write {
            source,
            ..Write::default()
        }
    }
}

/// Without a token, a write has the bytes of its source, which earlier versions can read.
#[derive(Serialize, DeserializePositional)]
enum SentWrite {
    Server,
    Http,
    Agent,
    WithCaller(Source, Caller),
    WithNote(Caller, Box<WriteNote>),
}

impl From<Write> for SentWrite {
    fn from(write: Write) -> SentWrite {
        if let Some(note) = write.note {
            return SentWrite::WithNote(write.caller, note);
        }
        match (write.source, write.caller) {
            (Source::Server, Caller::Anonymous) => SentWrite::Server,
            (Source::Http, Caller::Anonymous) => SentWrite::Http,
            (Source::Agent, Caller::Anonymous) => SentWrite::Agent,
            (source, caller) => SentWrite::WithCaller(source, caller),
        }
    }
}

impl From<SentWrite> for Write {
    fn from(sent: SentWrite) -> Write {
        match sent {
            SentWrite::Server => Source::Server.into(),
            SentWrite::Http => Source::Http.into(),
            SentWrite::Agent => Source::Agent.into(),
            SentWrite::WithCaller(source, caller) => Write {
                caller,
                ..source.into()
            },
            SentWrite::WithNote(caller, note) => Write {
                caller,
                note: Some(note),
                ..Source::Http.into()
            },
        }
    }
}

/// The options of a read.
#[derive(Clone, Debug, Default)]
pub struct Read {
    /// The datacenter; none is that of this server.
    pub datacenter: Option<String>,
    /// The server that answers works out its permissions.
    pub caller: Caller,
    /// The consistency mode.
    pub consistency: Consistency,
    /// True if a client agent may answer from its own copy, although the read is not stale.
    pub is_cached: bool,
    /// Makes this a blocking query.
    pub wait: Option<Wait>,
    /// The component that reads. The agent's own reads keep services correct, so no limit of the
    /// configuration holds for them.
    pub source: Source,
    /// As for a write.
    pub client: Option<IpAddr>,
}

impl Read {
    /// A read that any server answers at once.
    pub fn stale(caller: &Caller) -> Read {
        Read {
            consistency: Consistency::Stale,
            ..Read::of(caller)
        }
    }

    /// A read of the newest state.
    pub fn of(caller: &Caller) -> Read {
        Read {
            caller: caller.clone(),
            ..Read::default()
        }
    }
}

/// The index and the time limit of a blocking query. The server adds up to a sixteenth to the time,
/// at random.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    /// The query waits until the index of its answer is above this one.
    pub index: Index,
    /// The maximum time to wait. The HTTP API limits it.
    pub max: Duration,
}

/// The consistency mode of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, DeserializePositional)]
pub enum Consistency {
    /// Answered by the leader during its lease.
    #[default]
    Default,
    /// Answered by any server, however old its state is.
    Stale,
    /// Answered by the leader after a quorum has confirmed it.
    Consistent,
}
