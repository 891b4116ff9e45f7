//! How a load balancer reaches an agent: within the agent's process, or over HTTP.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::watch;
use tribune_client::raw::{self, Fetched};
use tribune_client::{Client, Error};
use tribune_state::acl::AgentTokens;

/// After a time without an agent, a balancer reads the catalog within this time.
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

impl AgentApi for Client {
    fn fetch(&self, target: String) -> BoxFuture<'_, Result<Fetched, Error>> {
        raw::fetch(self, target).boxed()
    }

    fn stream(
        &self,
        route: &'static str,
        params: Vec<(&'static str, String)>,
    ) -> BoxFuture<'_, Result<Parts, Error>> {
        Box::pin(async move {
            let params = Vec::from_iter(params.iter().map(|(name, value)| (*name, value.as_str())));
            let download = raw::stream(self, route, &params).await?;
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
        tribune_acme::Cluster::of_client(self.clone())
    }
}
