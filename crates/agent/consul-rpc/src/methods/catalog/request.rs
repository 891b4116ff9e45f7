//! The arguments of catalog and health reads, and their conversion to queries.

use bytes::Bytes;
use serde::Deserialize;
use tribune_api::catalog::TextMap;
use tribune_api::messages;
use tribune_cluster::shared_answer::Rows;
use tribune_consul_wire::error::MUST_PROVIDE_SERVICE;
use tribune_consul_wire::msgpack::CodecError;
use tribune_consul_wire::{Reply, RpcError};
use tribune_operations::catalog::limit_tags;
use tribune_state::catalog::{Catalog, CatalogQuery, ServiceRead};
use tribune_state::filter::Model;
use tribune_state::ids::is_same_datacenter;
use tribune_state::query::{self, TypedQuery};
use tribune_state::{NodeName, Query, Source};

use crate::Context;

/// The arguments of all catalog and health reads. An agent sets only those that the method uses.
///
/// Source: the recordings in `testdata/`, and calls of Consul 1.8.7.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct CatalogRequest {
    pub node: String,
    pub service_name: String,
    /// A reverse DNS lookup sends this address instead of `service_name`.
    pub service_address: String,
    /// True if the request filters instances by `service_tag` and `service_tags`. If this is false,
    /// both fields must be ignored: for a DNS query without a tag, a Consul agent fills them with
    /// one empty tag.
    pub tag_filter: bool,
    pub service_tag: String,
    pub service_tags: Vec<String>,
    /// True to ask for the instances that accept mesh connections for the service.
    pub connect: bool,
    /// True to ask for the ingress gateways of the service.
    pub ingress: bool,
    pub health_filter_type: HealthFilter,
    /// The status of the checks to list, such as `critical`.
    pub state: String,
    pub node_meta_filters: TextMap,
    pub source: QuerySource,
    /// The cluster peer to read from. Agents that predate cluster peering do not send this field.
    pub peer_name: Option<String>,
    pub sameness_group: String,
}

/// Selects instances by their health. Old agents do not send this filter, and filter the reply
/// themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "u8")]
pub(crate) enum HealthFilter {
    #[default]
    All,
    WithoutCritical,
    OnlyPassing,
}

impl From<u8> for HealthFilter {
    fn from(number: u8) -> HealthFilter {
        match number {
            1 => HealthFilter::WithoutCritical,
            2 => HealthFilter::OnlyPassing,
            _ => HealthFilter::All,
        }
    }
}

/// The node from which network distances are measured, to sort the results.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct QuerySource {
    pub datacenter: String,
    pub node: String,
    pub ip: String,
}

impl CatalogRequest {
    /// True if the request comes from a Consul agent that predates cluster peering, such as Consul
    /// 1.8. These agents do not send the field `PeerName`.
    pub fn is_from_old_agent(&self) -> bool {
        self.peer_name.is_none()
    }

    pub fn node_name(&self) -> Result<NodeName, RpcError> {
        if self.node.is_empty() {
            return Err(RpcError::failed(messages::MUST_PROVIDE_NODE));
        }
        Ok(self.node.as_str().into())
    }

    /// Builds the read for all instances with the requested name and tags, whatever their health.
    pub fn service_read(&self) -> Result<ServiceRead, RpcError> {
        if self.service_name.is_empty() {
            return Err(RpcError::failed(MUST_PROVIDE_SERVICE));
        }
        if !self.sameness_group.is_empty() {
            return Err(RpcError::failed(messages::SAMENESS_GROUPS_ENTERPRISE));
        }
        let tags = if !self.tag_filter {
            Vec::new()
        } else if self.service_tag.is_empty() {
            limit_tags(self.service_tags.clone())?
        } else {
            vec![self.service_tag.clone()]
        };
        let service = self.service_name.as_str().into();
        Ok(ServiceRead {
            service,
            tags,
            passing: false,
            connect: self.connect,
        })
    }

    /// Runs the query `rows` with the request's filters and sort order, and builds the reply.
    /// `model` describes the fields that a filter expression may use.
    pub async fn answer<T: 'static>(
        self,
        context: &Context,
        rows: TypedQuery<T, Catalog>,
        model: &'static Model,
        encode: fn(&T) -> Result<Bytes, CodecError>,
    ) -> Result<Reply, RpcError> {
        match self.read(context, rows, model).await? {
            Some(found) => context.shared_reply(&found, encode).await,
            None => without_rows(context).await,
        }
    }

    /// Runs the query `rows` with the request's filters and sort order. Returns `None` if the
    /// request asks for the data of a cluster peer, because Tribune has no peers.
    pub async fn read<T>(
        self,
        context: &Context,
        rows: TypedQuery<T, Catalog>,
        model: &'static Model,
    ) -> Result<Option<Rows<T>>, RpcError> {
        let asks_for_peer = self.peer_name.as_ref().is_some_and(|name| !name.is_empty());
        if asks_for_peer {
            return Ok(None);
        }
        let mut options = context.read_options();
        // An overloaded server gives priority to the requests of an agent's anti-entropy sync.
        // Consul's agents do not mark those requests. So treat a request as anti-entropy if it
        // allows stale data and asks about the calling agent's own node.
        let is_agent_syncing =
            context.options.allow_stale && super::calling_member(context, &self.node).is_some();
        if is_agent_syncing {
            options.read.source = Source::Agent;
        }
        // Add the request's filters to the query. Filtering does not change the type of the result,
        // so keep `rows.rows`, the function that extracts the rows from that result.
        let query = TypedQuery {
            query: self.into_query(context, rows.query, model)?,
            rows: rows.rows,
        };
        let found = context.api.read(query, &options).await?;
        Ok(Some(found))
    }

    /// Builds the query. This consumes the request, so that a blocking call does not keep the other
    /// arguments in memory while it waits.
    fn into_query(
        self,
        context: &Context,
        what: Catalog,
        model: &'static Model,
    ) -> Result<Query, RpcError> {
        let QuerySource {
            datacenter, node, ..
        } = self.source;
        let is_local_source = is_same_datacenter(&datacenter, &context.api.config.node.datacenter);
        let filter = context.filter(model)?;
        let near = if is_local_source && !node.is_empty() {
            Some(node.into())
        } else {
            None
        };
        Ok(Query::Catalog(CatalogQuery {
            what,
            node_meta: self.node_meta_filters,
            filter,
            near,
        }))
    }
}

/// Builds the empty reply to a read of a cluster peer's data, since Tribune has no peers. A
/// blocking call still waits before it gets this reply, so that the Consul agent does not poll in a
/// busy loop.
pub(crate) async fn without_rows(context: &Context) -> Result<Reply, RpcError> {
    let nothing = context.read(query::nothing()).await?;
    Reply::with_meta(context.meta(nothing.shared()), &TextMap::new())
}
