//! The catalog API, which lists all nodes and services regardless of their health. Use the `health`
//! module to find healthy instances.

use std::collections::BTreeMap;

use tribune_api::catalog::{
    CatalogDeregistration, CatalogRegistration, Node, NodeServiceList, ServiceNode,
};

use crate::call::{Call, Read, Transport, Write, json, list, nothing};

/// The catalog API, which [`crate::Client::catalog`] returns.
#[derive(Debug)]
pub struct Catalog<'a>(pub(crate) &'a Transport);

impl Catalog<'_> {
    /// Lists the names of all datacenters, starting with the local one.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// println!("{}", client.catalog().datacenters().await?.join(", "));
    /// # Ok(()) }
    /// ```
    pub fn datacenters(&self) -> Read<Vec<String>> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/catalog/datacenters", ""),
            list,
        )
    }

    /// Lists all nodes of the datacenter.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// for node in client.catalog().nodes().await? {
    ///     println!("{} at {}", node.node, node.address);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn nodes(&self) -> Read<Vec<Node>> {
        Read::new(self.0, Call::new("GET", "/v1/catalog/nodes", ""), list)
    }

    /// Lists all services by name, each with its tags in no particular order.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let has_web = client.catalog().services().await?.contains_key("web");
    /// # Ok(()) }
    /// ```
    pub fn services(&self) -> Read<BTreeMap<String, Vec<String>>> {
        Read::new(self.0, Call::new("GET", "/v1/catalog/services", ""), json)
    }

    /// The instances of a service.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let instances = client.catalog().service("web").await?;
    /// # Ok(()) }
    /// ```
    pub fn service(&self, name: &str) -> Read<Vec<ServiceNode>> {
        Read::new(self.0, Call::new("GET", "/v1/catalog/service/", name), list)
    }

    /// Reads a node and its services. Both fields of the result are `None` for an unknown node.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let services = client.catalog().node("node1").await?.services;
    /// # Ok(()) }
    /// ```
    pub fn node(&self, name: &str) -> Read<NodeServiceList> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/catalog/node-services/", name),
            json,
        )
    }

    /// Registers a node, service or check directly in the catalog. Use this only for nodes without
    /// an agent. An agent would undo the change, so register its services with the agent instead.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut node = api::catalog::CatalogRegistration::default();
    /// (node.node, node.address) = ("printer".into(), "10.0.0.9".into());
    /// client.catalog().register(&node).await?;
    /// # Ok(()) }
    /// ```
    pub fn register(&self, registration: &CatalogRegistration) -> Write<()> {
        let call = Call::new("PUT", "/v1/catalog/register", "").with_json(registration);
        Write::new(self.0, call, nothing)
    }

    /// Removes a node, service or check directly from the catalog.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut node = api::catalog::CatalogDeregistration::default();
    /// node.node = "printer".into();
    /// client.catalog().deregister(&node).await?;
    /// # Ok(()) }
    /// ```
    pub fn deregister(&self, deregistration: &CatalogDeregistration) -> Write<()> {
        let call = Call::new("PUT", "/v1/catalog/deregister", "").with_json(deregistration);
        Write::new(self.0, call, nothing)
    }
}
