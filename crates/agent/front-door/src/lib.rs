//! Runs a front door, which is a load balancer with a table of routes, in an agent or in
//! `tribune lb`. It connects `tribune-edge` to its ports, the catalog, the CA and the mesh. See
//! ADR 39.
//!
//! Invariants: a reload keeps the route table, the instances, and the connections of each unchanged
//! listener. A failure while the front door is running never changes its routes.

#![forbid(unsafe_code)]
#![deny(clippy::indexing_slicing, clippy::string_slice)]

mod agent_api;
mod backends;
mod catalog;
mod certificates;
mod check;
mod door;
#[cfg(test)]
mod fake_agent;
mod health;
mod identity;
pub mod instances;
mod mesh_instances;
mod observer;
mod origin;
mod proxy;
mod queries;
mod saved;
mod tags;
mod token_file;
mod update_failures;

pub use tribune_acme::{CertificateFile, Cluster, ClusterRequest, FileReporter};
pub use tribune_edge::{RouteTraffic, lifetime_until_expiry};

pub use self::agent_api::{AgentApi, Parts, RemoteAgent};
pub use self::certificates::CertificateWork;
pub use self::check::{check, files};
pub use self::door::{FrontDoor, Location, Ready};
pub use self::observer::Observer;
pub use self::proxy::start_proxy;
pub use self::queries::QueryLimit;
pub use self::update_failures::UpdateFailures;
