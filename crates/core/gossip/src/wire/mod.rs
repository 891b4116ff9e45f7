//! The wire format of Go's memberlist and serf: what a packet and a stream contain.
//!
//! The messages borrow from the bytes that they are read from, and check lengths before they
//! allocate. Nothing here knows the rules of membership.
//! Compression and checksums are read but never written, because no receiver requires them.

pub mod consul_event;
pub mod coordinate;
pub mod envelope;
pub mod message;
pub mod msgpack;
pub mod packet;
pub mod query;
pub mod serf;
pub mod stream;
#[cfg(test)]
mod tests;

/// Why received bytes are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("the message is truncated")]
    Truncated,
    #[error("the message is malformed: {0}")]
    Malformed(&'static str),
    #[error("the message has the type {0}, which this agent does not know")]
    UnknownType(u8),
    #[error("the sender is in a pool with a different label")]
    OtherLabel,
    #[error("the sender does not encrypt, but this agent has a key")]
    NotEncrypted,
    #[error("the sender encrypts, but this agent has no key")]
    NoKey,
    #[error("the sender has a different gossip key; compare encrypt with `tribune keyring -list`")]
    OtherKey,
}

/// The first byte of a memberlist message gives its type. These are the types that [`message`] does
/// not define. Some wrap other messages, for example to compress or encrypt them, and some are used
/// only over TCP.
mod tag {
    pub const PUSH_PULL: u8 = 6;
    pub const COMPOUND: u8 = 7;
    pub const USER: u8 = 8;
    pub const COMPRESSED: u8 = 9;
    pub const ENCRYPTED: u8 = 10;
    pub const CHECKSUM: u8 = 12;
    pub const ERROR: u8 = 13;
    pub const LABEL: u8 = 244;
}
