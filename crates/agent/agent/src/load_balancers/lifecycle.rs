//! The lifecycle of every load balancer: it is prepared, started, changed by reloads, and stopped.
//! Each stage has a type:
//! 1. A [`RouteSource`] is a balancer's configuration. Preparing it reads the files that it names.
//! 2. The resulting `PreparedSettings` start a new balancer, or change a running one.
//! 3. A running `Balancer` is finally split into the parts of `Stopping`.
//!
//! Invariant: preparing never affects a running balancer, so a reload can still be abandoned.

use std::any::Any;
use std::net::TcpListener;
use std::sync::Arc;

use tribune_balancer::LoadBalancer;
use tribune_base::Failure;
use tribune_base::task::{BoxFuture, Task};
use tribune_config::runtime::BalancerConfig;
use tribune_front_door::{AgentApi, Location};
use tribune_http_api::api::balancers::Observer;

use super::draining::Draining;

/// Chooses where a balancer gets its routes and instances. A front door has a route table, built
/// from its settings and from the tags of services. A plain balancer has none, because a table
/// would make each request cost more. See ADR 39.
pub(super) fn route_source(config: &BalancerConfig) -> &dyn RouteSource {
    match config {
        BalancerConfig::Plain(settings) => settings,
        BalancerConfig::FrontDoor(front_door) => front_door,
    }
}

/// The settings that tell a balancer where its routes and instances come from.
pub(super) trait RouteSource: Sync {
    fn description(&self) -> Description<'_>;

    /// Reads the files that the settings name. On a reload, `earlier` is the running balancer that
    /// these settings will change.
    fn prepare<'a>(
        &'a self,
        location: &'a Location,
        api: &'a Arc<dyn AgentApi>,
        earlier: Option<&'a dyn Balancer>,
    ) -> BoxFuture<'a, Result<Box<dyn PreparedSettings>, Failure>>;
}

/// How a balancer appears in logs, errors and the status.
pub(super) struct Description<'a> {
    /// The value of the field `service` in log lines.
    pub service: Option<&'a str>,
    /// One name for each address of the configuration, in the same order.
    pub listener_names: Vec<&'a str>,
    /// The address as the user wrote it, if the settings keep that text.
    pub written_address: Option<&'a str>,
    /// Whether the balancer has a route table. The status lists such balancers last.
    pub has_route_table: bool,
}

/// A load balancer's settings, together with the contents of the files that they name. A value of
/// this type can start a new balancer, or change a running one.
pub(super) trait PreparedSettings: Any + Send + Sync {
    /// Starts a balancer. `sockets` contains one socket for each address of the configuration.
    fn start(self: Box<Self>, sockets: &[TcpListener]) -> Result<Box<dyn Balancer>, Failure>;
}

/// A running load balancer.
pub(super) trait Balancer: Any + Send + Sync {
    /// Returns true if a configuration reload must update this balancer even though its `settings`
    /// have not changed, for example to read its files again.
    fn needs_reload(&self, settings: &LoadBalancer) -> bool;

    /// Applies new settings to this running balancer. They must be for the same kind of balancer,
    /// and so come from the same type of [`RouteSource`].
    ///
    /// Any listener that gets replaced is moved to `draining`, where it completes its open
    /// requests.
    fn change(
        &mut self,
        settings: Box<dyn PreparedSettings>,
        sockets: &[TcpListener],
        draining: &mut Draining,
    ) -> Result<(), Failure>;

    /// Returns the handle through which the HTTP API inspects this balancer.
    fn observer(&self) -> Box<dyn Observer>;

    /// Begins to stop the balancer, without blocking. The caller finishes the job with the returned
    /// value, by releasing the balancer's locks in the cluster and dropping its listeners.
    fn stop(self: Box<Self>) -> Stopping;
}

/// What remains to be done to stop a balancer.
pub(super) struct Stopping {
    /// Releases the balancer's locks in the cluster. If this task is dropped instead of awaited,
    /// they are left to expire. It must be dropped on a thread that has an async runtime.
    pub release_locks: Task<()>,
    /// Serves until it is dropped. The drop blocks until the requests in progress are complete.
    pub listeners: Box<dyn Send>,
}

/// Recovers the concrete type of the settings that [`Balancer::change`] receives.
pub(super) fn downcast<T: PreparedSettings>(
    settings: Box<dyn PreparedSettings>,
) -> Result<Box<T>, Failure> {
    let settings: Box<dyn Any> = settings;
    settings
        .downcast()
        .map_err(|_| "the new settings are for another kind of load balancer".into())
}
