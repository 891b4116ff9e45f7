//! The RPC methods `Health.*`, with which Consul's agents read service instances and health checks.

use std::sync::Arc;

use bytes::Bytes;
use tribune_api::health::HealthCheck;
use tribune_consul_wire::msgpack::CodecError;
use tribune_consul_wire::reply::list_field;
use tribune_consul_wire::{Reply, RpcError};
use tribune_state::acl::Resource;
use tribune_state::catalog::{CheckRow, Consumer, Instance, ServiceRead};
use tribune_state::filter::{CHECK, INSTANCE};
use tribune_state::query;

use super::catalog::request::{CatalogRequest, HealthFilter, without_rows};
use super::catalog::rows;
use crate::Context;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Read, "Health.ServiceNodes", instances),
    method!(Read, "Health.NodeChecks", checks_of_node),
    method!(Read, "Health.ServiceChecks", checks_of_service),
    method!(LongRead, "Health.ChecksInState", checks_in_state),
];

async fn instances(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    let passing = request.health_filter_type == HealthFilter::OnlyPassing;
    let read = ServiceRead {
        passing,
        ..request.service_read()?
    };
    // Without permission to read the service, the query returns an empty result. Old agents expect
    // that. Newer ones get an explicit denial when they ask for mesh or ingress instances.
    let is_mesh_read = request.connect || request.ingress;
    if is_mesh_read && !request.is_from_old_agent() {
        context
            .require(Resource::Service.read(&read.service))
            .await?;
    }

    let selection = if request.ingress {
        query::ingress(read)
    } else {
        query::instances(read)
    };
    // The caller wants only instances without a critical check. The catalog query cannot filter for
    // that, so those instances are dropped while the reply is encoded. Encoded replies are cached,
    // so this one gets its own cache key, to keep it apart from the unfiltered reply.
    if request.health_filter_type == HealthFilter::WithoutCritical {
        let Some(found) = request.read(&context, selection, &INSTANCE).await? else {
            // The request is for a cluster peer, and Tribune has none.
            return without_rows(&context).await;
        };
        let encode = |found: &Vec<Instance>| {
            let usable = found.iter().filter(|row| is_usable(row));
            Ok(list_field("Nodes", usable.map(rows::instance))?)
        };
        return context
            .variant_reply(&found, "without critical ones", encode)
            .await;
    }
    request
        .answer(&context, selection, &INSTANCE, |found| {
            list_field("Nodes", found.iter().map(rows::instance))
        })
        .await
}

/// True if no check of the instance is critical. DNS applies the same rule by default.
fn is_usable(instance: &Instance) -> bool {
    let dns = Consumer::Dns {
        only_passing: false,
    };
    !instance
        .checks
        .iter()
        .any(|check| dns.excludes(&check.status))
}

async fn checks_of_node(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    let selection = query::node_checks(request.node.as_str().into());
    request
        .answer(&context, selection, &CHECK, |found| encode_checks(found))
        .await
}

async fn checks_of_service(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    let selection = query::service_checks(request.service_read()?.service);
    request
        .answer(&context, selection, &CHECK, |found| encode_checks(found))
        .await
}

async fn checks_in_state(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    let selection = query::checks_in(request.state.clone());
    request
        .answer(&context, selection, &CHECK, |found| encode_checks(found))
        .await
}

fn encode_checks(rows: &[Arc<CheckRow>]) -> Result<Bytes, CodecError> {
    list_field(
        "HealthChecks",
        rows.iter().map(|row| HealthCheck::from(row.as_ref())),
    )
}
