//! Translates a plan into resources: for Envoy as a proxy of the mesh, and for clients that call
//! the instances of a service directly.
//!
//! Source: Envoy 1.39 documentation, "v3 API reference"; gRPC proposals A27, A28, A31, A32, A37,
//! A42 and A44.

mod access_log;
mod cluster;
mod direct;
mod endpoints;
mod headers;
mod hosts;
mod lifetime;
mod listener;
mod matchers;
mod proxy;
mod rbac;
mod route;
mod spellings;
mod tls;
pub(crate) mod unsupported;

pub use self::direct::{DirectClient, of_service};
pub use self::proxy::of_proxy;
