//! Serves the RPC methods `Catalog.*` that Consul's agents call, except for
//! `Catalog.GatewayServices`, which is in the `gateway` module.
//!
//! An agent calls the write methods for two reasons: to sync its own services and checks to the
//! catalog (anti-entropy), and to pass on a request from its HTTP API. Only the latter is audited.

pub(super) mod request;
pub(super) mod rows;

use std::sync::Arc;

use serde::Serialize;
use tribune_api::catalog::{
    CatalogDeregistration, CatalogRegistration, Node, NodeService, NodeServiceList, NodeServices,
};
use tribune_cluster::Write;
use tribune_consul_wire::reply::{field, list_field};
use tribune_consul_wire::{Reply, RpcError};
use tribune_gossip::Member;
use tribune_operations::catalog::{agent_registration, checked_registration, deregistration};
use tribune_ordering::CollectOrdered as _;
use tribune_state::catalog::{CatalogCommand, ServiceRow, VIRTUAL_TAG, service_node};
use tribune_state::filter::{NODE, NODE_SERVICE, SERVICE_NODE};
use tribune_state::{Command, Outcome, Source, query};

use self::request::{CatalogRequest, without_rows};
use crate::Context;
use crate::audit::Audit;
use crate::table::{Method, method};

pub(super) static METHODS: &[Method] = &[
    method!(Write, "Catalog.Register", register),
    method!(Write, "Catalog.Deregister", deregister),
    method!(Read, "Catalog.ListDatacenters", datacenters),
    method!(LongRead, "Catalog.ListNodes", nodes),
    method!(LongRead, "Catalog.ListServices", services_with_tags),
    method!(LongRead, "Catalog.ServiceList", service_names),
    method!(Read, "Catalog.ServiceNodes", instances),
    method!(Read, "Catalog.NodeServices", services_by_id),
    method!(Read, "Catalog.NodeServiceList", services_of_node),
];

/// Registers a node, a service or checks. An agent's own anti-entropy sync is recognised by the
/// agent's node id. Other calls forward a user's `PUT /v1/catalog/register`, and are audited.
async fn register(context: Context, request: CatalogRegistration) -> Result<Reply, RpcError> {
    let api = &context.api;
    let has_requested_id = |member: Member| member.tags.get("id") == Some(&request.id);
    let is_anti_entropy = calling_member(&context, &request.node).is_some_and(has_requested_id);
    if is_anti_entropy {
        let command = agent_registration(request, &api.config.node.datacenter)?;
        let options = anti_entropy_write(&context);
        let command = CatalogCommand::Register(Box::new(command));
        return propose(&context, command, options).await;
    }

    let audit = Audit::begin(&context).await?;
    audit.notes.name("node", &request.node);
    if let Some(service) = &request.service {
        audit.notes.name("service", &service.service);
    }
    let write = async {
        let command = checked_registration(api, &context.caller, request).await?;
        propose(
            &context,
            CatalogCommand::Register(Box::new(command)),
            context.write(),
        )
        .await
    };
    audit.run(write).await
}

async fn deregister(context: Context, request: CatalogDeregistration) -> Result<Reply, RpcError> {
    // Unlike a registration, this request has no node id, so an agent's anti-entropy sync is
    // recognised by the node name. That sync removes only services and checks, so a request that
    // removes a whole node must come from a user.
    let removes_node = request.service_id.is_empty() && request.check_id.is_empty();
    let is_anti_entropy = !removes_node && calling_member(&context, &request.node).is_some();
    let (audit, options) = if is_anti_entropy {
        let options = anti_entropy_write(&context);
        // No user asked for this write, so it is not audited.
        (Audit::default(), options)
    } else {
        // Deregistering can end sessions, which releases or deletes their locked KV keys. Tribune's
        // history of KV changes records where each change came from, so `write_of_keys` adds the
        // agent's address to the write.
        (Audit::begin(&context).await?, context.write_of_keys())
    };
    audit.notes.name("node", &request.node);
    audit.notes.name("service", &request.service_id);
    audit.notes.name("check", &request.check_id);
    let write = async {
        let command = CatalogCommand::Deregister(deregistration(request)?);
        propose(&context, command, options).await
    };
    audit.run(write).await
}

/// Returns the options for a write with which an agent syncs its own node to the catalog. An
/// overloaded server gives these writes priority, so that the catalog stays correct. They need the
/// same permissions as any other call.
fn anti_entropy_write(context: &Context) -> Write {
    Write {
        source: Source::Agent,
        ..context.write()
    }
}

/// Writes a command to the cluster's log, and turns its outcome into a reply.
async fn propose(
    context: &Context,
    command: CatalogCommand,
    options: Write,
) -> Result<Reply, RpcError> {
    match context
        .api
        .cluster
        .propose(Command::Catalog(command), options)
        .await?
    {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Ok(Reply::empty()),
    }
}

/// Returns the gossip member called `node`, if the call comes from that member's address.
fn calling_member(context: &Context, node: &str) -> Option<Member> {
    let membership = &context.api.membership;
    if node.is_empty() || membership.is_remote {
        return None;
    }
    let member = membership.lan.watch().borrow().get(node).cloned()?;
    let address = member.address.ip().to_canonical();
    if address != context.peer.address.ip().to_canonical() {
        return None;
    }
    Some(member)
}

async fn datacenters(context: Context, (): ()) -> Result<Reply, RpcError> {
    Reply::of(&context.home.datacenter_names().await)
}

async fn nodes(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    request
        .answer(&context, query::nodes(), &NODE, |rows| {
            list_field("Nodes", rows.iter().map(|row| Node::from(row.as_ref())))
        })
        .await
}

async fn services_with_tags(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    request
        .answer(&context, query::services(), &SERVICE_NODE, |services| {
            field("Services", services)
        })
        .await
}

/// Lists the names of all services. Gateways watch this list.
async fn service_names(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct NamedService<'a> {
        name: &'a str,
    }
    request
        .answer(&context, query::services(), &SERVICE_NODE, |services| {
            list_field(
                "Services",
                services.keys().map(|name| NamedService {
                    name: name.as_str(),
                }),
            )
        })
        .await
}

async fn instances(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    if request.service_name.is_empty() && !request.service_address.is_empty() {
        return instance_at_address(context, request).await;
    }
    let wanted = query::instances(request.service_read()?);
    request
        .answer(&context, wanted, &SERVICE_NODE, |rows| {
            list_field(
                "ServiceNodes",
                rows.iter().map(|row| service_node(&row.node, &row.service)),
            )
        })
        .await
}

/// Finds the service instances at an IP address. An agent's DNS server asks for them in a reverse
/// lookup if no node has the address, and uses only the first instance.
async fn instance_at_address(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    let address = request.service_address.parse();
    let address = address.map_err(|_| RpcError::failed("ServiceAddress is not an IP address"))?;
    let rows = context.read(query::node_at(address)).await?;
    context
        .shared_reply(&rows, |found| {
            let instances = found
                .iter()
                .flat_map(|(node, services)| services.iter().map(|row| service_node(node, row)));
            list_field("ServiceNodes", instances)
        })
        .await
}

async fn services_by_id(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    let wanted = query::node(request.node_name()?);
    request
        .answer(&context, wanted, &NODE_SERVICE, |found| {
            let with_id = |row: &Arc<ServiceRow>| (row.id.to_string(), rows::service(row));
            let node_services = found.as_ref().map(|(node, services)| NodeServices {
                node: Some(node.as_ref().into()),
                services: Some(services.iter().map(with_id).collect_map()),
            });
            field("NodeServices", &node_services)
        })
        .await
}

/// Lists the services of a node, which anti-entropy compares with the agent's local services.
///
/// Virtual addresses are hidden from Consul agents that are too old to know them, such as 1.8.
/// Those agents would mistake the addresses for a difference, and register their proxies again at
/// each full sync.
async fn services_of_node(context: Context, request: CatalogRequest) -> Result<Reply, RpcError> {
    let wanted = query::node(request.node_name()?);
    let is_old_agent = request.is_from_old_agent();
    let Some(found) = request.read(&context, wanted, &NODE_SERVICE).await? else {
        // The call asks for the data of a cluster peer. Tribune has none, so the reply is empty.
        return without_rows(&context).await;
    };
    let is_filtered = !context.options.filter.is_empty();
    let encode = move |found: &query::NodeServices| {
        let Some((node, services)) = found else {
            return field("NodeServices", &NodeServiceList::default());
        };
        // As in Consul's replies, a node without services has nil as its list. If the call has a
        // filter, an empty list is sent instead.
        let is_nil = services.is_empty() && !is_filtered;
        let converted = services
            .iter()
            .map(|row| service_for_agent(row, is_old_agent));
        let list = NodeServiceList {
            node: Some(node.as_ref().into()),
            services: if is_nil {
                None
            } else {
                Some(converted.collect())
            },
        };
        field("NodeServices", &list)
    };
    context.unshared_reply(&found, encode).await
}

/// Converts a service, and removes its virtual address if the agent is too old to know it.
fn service_for_agent(row: &ServiceRow, is_old_agent: bool) -> NodeService {
    let mut service = rows::service(row);
    if is_old_agent && let Some(addresses) = &mut service.tagged_addresses {
        addresses.remove(VIRTUAL_TAG);
    }
    service
}
