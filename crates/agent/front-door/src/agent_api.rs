//! How a load balancer reaches an agent: within the agent's process, or over HTTP.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;
use tribune_api::messages::ENDPOINT_BLOCKED;
use tribune_client::raw::{self, Fetched};
use tribune_client::{Client, Error};
use tribune_state::acl::AgentTokens;

use crate::queries::QueryLimit;

/// Once its agent is back, a balancer reads the catalog within this time.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The parts of a response that has no end.
pub type Parts = BoxStream<'static, Result<Bytes, Error>>;

/// The HTTP API of an agent, with the balancer's token.
pub trait AgentApi: Send + Sync {
    /// Reads a path with its query. Any status is an answer.
    fn fetch(&self, target: String) -> BoxFuture<'_, Result<Fetched, Error>>;

    /// The same with the token for the balancer's own identity in the mesh.
    fn fetch_identity(&self, target: String) -> BoxFuture<'_, Result<Fetched, Error>> {
        self.fetch(target)
    }

    /// None if requests need no connections.
    fn query_limit(&self) -> Option<&QueryLimit> {
        None
    }

    /// Opens a stream. Any status but 200 is an error.
    fn stream(
        &self,
        route: &'static str,
        params: Vec<(&'static str, String)>,
    ) -> BoxFuture<'_, Result<Parts, Error>>;

    /// Changes when requests under way have an outdated token.
    fn tokens(&self) -> watch::Receiver<AgentTokens>;

    /// Where balancers share the certificates that they order.
    fn cluster(&self) -> tribune_acme::Cluster;
}

/// An agent in another process.
pub struct RemoteAgent {
    client: Client,
    queries: QueryLimit,
}

/// Why an agent answers 403. It is shown with what the operator can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    Token,
    BlockedEndpoint,
}

impl RemoteAgent {
    pub fn new(client: Client) -> RemoteAgent {
        RemoteAgent {
            client,
            queries: QueryLimit::default(),
        }
    }
}

impl AgentApi for RemoteAgent {
    fn fetch(&self, target: String) -> BoxFuture<'_, Result<Fetched, Error>> {
        raw::fetch(&self.client, target).boxed()
    }

    fn query_limit(&self) -> Option<&QueryLimit> {
        Some(&self.queries)
    }

    fn stream(
        &self,
        route: &'static str,
        params: Vec<(&'static str, String)>,
    ) -> BoxFuture<'_, Result<Parts, Error>> {
        Box::pin(async move {
            let params: Vec<_> = params
                .iter()
                .map(|(name, value)| (*name, value.as_str()))
                .collect();
            let download = raw::stream(&self.client, route, &params).await?;
            let parts = stream::try_unfold(download, |mut download| async move {
                Ok(download.next().await?.map(|part| (part, download)))
            });
            Ok(parts.boxed())
        })
    }

    fn tokens(&self) -> watch::Receiver<AgentTokens> {
        watch::channel(AgentTokens::default()).1
    }

    fn cluster(&self) -> tribune_acme::Cluster {
        tribune_acme::Cluster::of_client(self.client.clone())
    }
}

impl Denial {
    pub fn of(error: &Error) -> Option<Denial> {
        let Error::Status { status: 403, body } = error else {
            return None;
        };
        // The feed names the setting when another route with the same data is blocked.
        let is_blocked = body.contains(ENDPOINT_BLOCKED) || body.contains("block_endpoints");
        Some(if is_blocked {
            Denial::BlockedEndpoint
        } else {
            Denial::Token
        })
    }
}

impl fmt::Display for Denial {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Denial::Token => "its token is refused. Set a valid one (on an agent, the dns token)",
            Denial::BlockedEndpoint => {
                "the agent blocks a route that it needs. Remove that route from the agent's \
                 http_config.block_endpoints"
            }
        })
    }
}
