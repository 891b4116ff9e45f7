//! Decides where requests go. Every HTTP request takes the same path: the proxy cleans its head,
//! asks the connection's [`Handler`] for a [`Decision`], and then either forwards the request to an
//! instance or sends the handler's [`Reply`](super::Reply), such as a redirect. A request that is
//! denied or fails gets a [`Refusal`](super::Refusal). A TCP connection asks a [`TcpHandler`] once.
//!
//! The owner of a balancer supplies the handler of each connection through an [`Admission`] or an
//! [`Acceptor`], as the edge proxy and the sidecar do. Without one, the balancer's own
//! [`Rules`](super::Rules) decide.

pub(super) mod admission;
mod backend;
mod by_settings;
pub(super) mod context;
pub(super) mod deprecated;
mod edits;
mod exchange;
pub(super) mod handler;
pub(super) mod metered;
pub(super) mod requests;

pub use self::admission::{Acceptor, Admission, Admitted, Arrival};
pub use self::backend::{Backend, Family};
#[allow(deprecated, reason = "programs still import these items from here")]
pub use self::deprecated::{Choice, Direction, Director, Forwarding, Router, Session};
pub use self::edits::HeaderChange;
pub use self::exchange::{Addresses, Exchange, RetryPolicy};
pub use self::handler::{
    Alternative, ClientAddress, ConnectionHandler, Decision, Dispatch, Fallback, Forward, Handler,
    MaybePending, ProxyMode, Substitute, SubstituteError, Substitutes, TcpHandler,
};
pub use super::encoding::BodyEncoder;
pub use super::lifetime::{Lifetime, LifetimeSource};
pub use super::services::now;
pub use super::socket::Socket;
pub use super::tls::ServerNameSource;
