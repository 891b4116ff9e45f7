//! `/v1/node/connection/`: what a mesh proxy on any node knows about its calls to one service.
//! Consul has no such route.
//!
//! `GET` only asks the proxy. `POST` also has it send probes, with its own certificate.

use std::sync::Arc;

use hyper::Method;
use tribune_cluster::relay::NodeWork;
use tribune_http_api::{Api, Call, HttpError, access};
use tribune_http_server::Reply;
use tribune_mesh_model::inspection::Inspection;
use tribune_replica::agents::INSPECTS_PROXIES;
use tribune_state::acl::Resource;

use crate::any_node;

pub async fn inspect(api: Arc<Api>, call: Call) -> Result<Reply, HttpError> {
    api.mesh().require_enabled()?;
    let required = |name: &str| {
        let value = call.params.find(name).filter(|value| !value.is_empty());
        value.ok_or_else(|| HttpError::bad(format!("the parameter {name} is missing")))
    };
    required("service-id")?;
    let destination = required("destination")?;
    // The response describes the destination's instances, as the proxy's own token sees them.
    let permissions = access::permissions(&api, &call.caller).await?;
    permissions.require(Resource::Service.read(destination))?;

    let work = NodeWork::InspectProxy {
        destination: destination.to_owned(),
        sends_probes: call.method == Method::POST,
    };
    let request = any_node::authorized_request(&api, &call, work).await?;
    if has_older_agent(&api, request.node.as_str()) {
        return Ok(Reply::json(
            &Inspection::default(),
            api.layout(&call.params),
        ));
    }
    any_node::perform(&api, &call, request).await
}

/// True if the agent of another node does not announce that it can inspect its proxies. It must not
/// be sent the request, because an older version cannot decode it.
fn has_older_agent(api: &Api, node: &str) -> bool {
    if node.eq_ignore_ascii_case(&api.config.node.name) {
        return false;
    }
    let members = api.membership.lan.watch();
    let members = members.borrow();
    let member = members
        .values()
        .find(|member| member.name.eq_ignore_ascii_case(node));
    member.is_none_or(|member| member.tags.get(INSPECTS_PROXIES).is_none())
}
