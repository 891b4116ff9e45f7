//! Lets the load balancers that run inside this agent call its HTTP API directly, without a network
//! connection. They read the catalog with the agent's `dns` token, and use its `agent` token for
//! their certificates.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyDataStream;
use hyper::Method;
use tokio::sync::watch;
use tribune_base::task::BoxFuture;
use tribune_client::Error;
use tribune_front_door::{AgentApi, Cluster, ClusterRequest, Parts};
use tribune_http_api::{ApiHandle, Call};
use tribune_state::acl::AgentTokens;
use tribune_watch::Fetched;

use crate::watch_handlers;

pub struct InProcess(pub Arc<ApiHandle>);

impl AgentApi for InProcess {
    fn fetch(&self, target: String) -> BoxFuture<'_, Result<Fetched, Error>> {
        Box::pin(watch_handlers::fetch(
            &self.0,
            self.0.api().security.access.dns_token(),
            target,
        ))
    }

    fn fetch_identity(&self, target: String) -> BoxFuture<'_, Result<Fetched, Error>> {
        let request = ClusterRequest {
            method: Method::GET,
            target,
            body: Bytes::new(),
        };
        Box::pin(send_with_agent_token(self.0.clone(), request))
    }

    fn stream(
        &self,
        route: &'static str,
        params: Vec<(&'static str, String)>,
    ) -> BoxFuture<'_, Result<Parts, Error>> {
        let caller = self.0.api().security.access.dns_token();
        let empty_query = "";
        let mut call = Call {
            caller,
            ..Call::in_process(Method::GET, empty_query, Bytes::new())
        };
        for (name, value) in params {
            call.params.push(name, value);
        }
        Box::pin(async move {
            let reply = self.0.answer(route, call).await;
            // A reply without a stream is an error response.
            let refusal = || Error::refusal(reply.status.as_u16(), &reply.body);
            let body = reply.stream.ok_or_else(refusal)?;
            let to_client_error =
                |error: std::io::Error| Error::refusal(500, error.to_string().as_bytes());
            Ok(BodyDataStream::new(body).map_err(to_client_error).boxed())
        })
    }

    fn tokens(&self) -> watch::Receiver<AgentTokens> {
        self.0.api().security.access.tokens.subscribe()
    }

    fn cluster(&self) -> Cluster {
        let handle = self.0.clone();
        let outcomes = handle.api().monitoring.outcomes.clone();
        Cluster::new(move |request| send_with_agent_token(handle.clone(), request))
            .with_report_keys_if(move || outcomes.are_reports_refused())
    }
}

async fn send_with_agent_token(
    handle: Arc<ApiHandle>,
    request: ClusterRequest,
) -> Result<Fetched, Error> {
    let (path, query) = request
        .target
        .split_once('?')
        .unwrap_or((&request.target, ""));
    let caller = handle.api().security.access.agent_token();
    let call = Call {
        caller,
        ..Call::in_process(request.method, query, request.body)
    };
    Ok(watch_handlers::fetched(handle.answer(path, call).await))
}
