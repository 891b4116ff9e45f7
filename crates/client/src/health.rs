//! The health API, which lists checks, and service instances together with their checks.

use tribune_api::health::{CheckServiceNode, HealthCheck};

use crate::call::{Call, Read, Transport, list as decode_list};

/// The health API, which [`crate::Client::health`] returns.
#[derive(Debug)]
pub struct Health<'a>(pub(crate) &'a Transport);

impl Health<'_> {
    /// The instances of a service with all their checks, whatever their state.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let all = client.health().service("web").await?;
    /// # Ok(()) }
    /// ```
    pub fn service(&self, name: &str) -> Read<Vec<CheckServiceNode>> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/health/service/", name),
            decode_list,
        )
    }

    /// The instances whose checks all pass, including their nodes' checks.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// for instance in client.health().passing("web").await? {
    ///     println!("{}", instance.address());
    /// }
    /// # Ok(()) }
    /// ```
    pub fn passing(&self, name: &str) -> Read<Vec<CheckServiceNode>> {
        let call = Call::new("GET", "/v1/health/service/", name).with_bare("passing");
        Read::new(self.0, call, decode_list)
    }

    /// The checks of a service.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let checks = client.health().checks("web").await?;
    /// # Ok(()) }
    /// ```
    pub fn checks(&self, service: &str) -> Read<Vec<HealthCheck>> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/health/checks/", service),
            decode_list,
        )
    }

    /// The checks of a node and of its services.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let checks = client.health().node("node1").await?;
    /// # Ok(()) }
    /// ```
    pub fn node(&self, node: &str) -> Read<Vec<HealthCheck>> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/health/node/", node),
            decode_list,
        )
    }

    /// All checks in a state: `passing`, `warning`, `critical` or `any`.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let failing = client.health().state("critical").await?;
    /// # Ok(()) }
    /// ```
    pub fn state(&self, state: &str) -> Read<Vec<HealthCheck>> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/health/state/", state),
            decode_list,
        )
    }
}
