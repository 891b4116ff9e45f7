//! The arguments of reads of the catalog and of health, and the queries that they stand for.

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

/// The fields of all these reads. Each method gets only some of them.
///
/// Source: the recordings in `testdata/`, and calls of Consul 1.8.7.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct CatalogRequest {
    pub node: String,
    pub service_name: String,
    /// In place of the name, for a reverse lookup in DNS.
    pub service_address: String,
    /// The tags count only with this. Without it, DNS sends one empty tag.
    pub tag_filter: bool,
    pub service_tag: String,
    pub service_tags: Vec<String>,
    pub connect: bool,
    pub ingress: bool,
    pub health_filter_type: HealthFilter,
    pub state: String,
    pub node_meta_filters: TextMap,
    pub source: QuerySource,
    /// Agents of versions without cluster peering do not send it.
    pub peer_name: Option<String>,
    pub sameness_group: String,
}

/// Old agents do not send it, and filter the reply themselves.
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

/// The node from which distances count.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct QuerySource {
    pub datacenter: String,
    pub node: String,
    pub ip: String,
}

impl CatalogRequest {
    /// True for an agent as old as 1.8, which knows neither peers nor virtual addresses.
    pub fn is_from_old_agent(&self) -> bool {
        self.peer_name.is_none()
    }

    pub fn node_name(&self) -> Result<NodeName, RpcError> {
        if self.node.is_empty() {
            return Err(RpcError::failed(messages::MUST_PROVIDE_NODE));
        }
        Ok(self.node.as_str().into())
    }

    /// The instances with the name and the tags, whatever their health is.
    pub fn service_read(&self) -> Result<ServiceRead, RpcError> {
        if self.service_name.is_empty() {
            return Err(RpcError::failed(MUST_PROVIDE_SERVICE));
        }
        if !self.sameness_group.is_empty() {
            return Err(RpcError::failed(messages::SAMENESS_GROUPS_ENTERPRISE));
        }
        let tags = match (self.tag_filter, self.service_tag.is_empty()) {
            (false, _) => Vec::new(),
            (true, false) => vec![self.service_tag.clone()],
            (true, true) => limit_tags(self.service_tags.clone())?,
        };
        let service = self.service_name.as_str().into();
        Ok(ServiceRead {
            service,
            tags,
            passing: false,
            connect: self.connect,
        })
    }

    /// Reads `rows` with the filters and the order of the request, and replies with them. `model`
    /// has the fields that a filter may use.
    pub async fn answer<T: 'static>(
        self,
        context: &Context,
        rows: TypedQuery<T, Catalog>,
        model: &'static Model,
        encode: fn(&T) -> Result<Bytes, CodecError>,
    ) -> Result<Reply, RpcError> {
        match self.read(context, rows, model).await? {
            Some(rows) => context.shared_reply(&rows, encode).await,
            None => without_rows(context).await,
        }
    }

    /// None for the rows of a peer, since there are no peers.
    pub async fn read<T>(
        self,
        context: &Context,
        rows: TypedQuery<T, Catalog>,
        model: &'static Model,
    ) -> Result<Option<Rows<T>>, RpcError> {
        if self.peer_name.as_ref().is_some_and(|name| !name.is_empty()) {
            return Ok(None);
        }
        let mut options = context.read_options();
        if context.options.allow_stale && super::own_member(context, &self.node).is_some() {
            options.read.source = Source::Agent;
        }
        let query = self.into_query(context, rows.query, model)?;
        Ok(Some(
            context
                .api
                .read(
                    TypedQuery {
                        query,
                        rows: rows.rows,
                    },
                    &options,
                )
                .await?,
        ))
    }

    /// Drops all else, so that a blocking call does not keep it.
    fn into_query(
        self,
        context: &Context,
        what: Catalog,
        model: &'static Model,
    ) -> Result<Query, RpcError> {
        let QuerySource {
            datacenter, node, ..
        } = self.source;
        let is_here = is_same_datacenter(&datacenter, &context.api.config.node.datacenter);
        Ok(Query::Catalog(CatalogQuery {
            what,
            node_meta: self.node_meta_filters,
            filter: context.filter(model)?,
            near: (is_here && !node.is_empty()).then(|| node.into()),
        }))
    }
}

/// A reply with only an index. A blocking call waits for it.
pub(crate) async fn without_rows(context: &Context) -> Result<Reply, RpcError> {
    let nothing = context.read(query::nothing()).await?;
    Reply::with_meta(context.meta(nothing.shared()), &TextMap::new())
}
