//! Follows the instances that have routing tags, with one request however many services there are.
//! Invariant: a failure sends no update, so routes stay while the agent or the servers are down.

mod feed;
mod lists;
pub(crate) mod mirror;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tribune_routes::settings::Settings;

use self::feed::CatalogFeed;
use self::mirror::Update;
use crate::agent_api::{AgentApi, Denial};

/// Before the whole catalog is read again after a failure.
const RESTART_PAUSE: Duration = Duration::from_millis(500);

/// Reads the catalog for one front door.
pub(crate) struct Reader {
    pub api: Arc<dyn AgentApi>,
    pub settings: Arc<Settings>,
    /// Empty for the agent's own.
    pub datacenter: String,
    pub news: mpsc::Sender<News>,
    /// Why the routes may be outdated or incomplete.
    pub problem: watch::Sender<Option<Arc<CatalogError>>>,
}

#[derive(Debug)]
pub(crate) enum News {
    Update(Update),
    /// The agent answers 403. A snapshot follows once that ends.
    Refused,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CatalogError {
    #[error(transparent)]
    Request(#[from] tribune_client::Error),
    #[error("the agent's response is not valid: {0}")]
    Decode(#[from] serde_json::Error),
    #[error("the agent has no contact with a leader")]
    CutOff,
    #[error("its token can read no instance: it needs service:read and node:read")]
    SeesNothing,
}

impl Reader {
    /// Never returns.
    pub async fn run(self) {
        let mut feed = CatalogFeed::default();
        let mut tokens = self.api.tokens();
        loop {
            tokio::select! {
                () = self.read(&mut feed) => {}
                Ok(()) = tokens.changed() => feed.close(),
            }
        }
    }

    /// Follows one stream until it fails, or reads one round of lists if the agent has no feed.
    async fn read(&self, feed: &mut CatalogFeed) {
        let mut error = feed.follow(self).await;
        let has_feed = error.status() != Some(404);
        // The feed has its own pause after a request that fails.
        let must_pause = !has_feed || !matches!(error, CatalogError::Request(_));
        if !has_feed {
            *feed = CatalogFeed::default();
            let Err(failure) = lists::round(self).await else {
                return;
            };
            error = failure;
        }
        if error.denial().is_some() {
            let _ = self.news.send(News::Refused).await;
        }
        self.report(Some(error));
        if must_pause {
            sleep(RESTART_PAUSE).await;
        }
    }

    /// Logs a problem when it begins and when it ends.
    fn report(&self, problem: Option<CatalogError>) {
        let class = |error: &CatalogError| {
            (
                matches!(error, CatalogError::SeesNothing),
                error.status(),
                error.denial(),
            )
        };
        let is_new = self.problem.borrow().as_deref().map(class) != problem.as_ref().map(class);
        match problem.as_ref().filter(|_| is_new) {
            None if is_new => tracing::info!("a load balancer is reading the catalog again"),
            None => {}
            Some(CatalogError::SeesNothing) => tracing::warn!(
                "a load balancer has no routes from tags: its token needs to read the services and \
                 their nodes (on an agent, the dns token)"
            ),
            Some(error) => match error.denial() {
                Some(denial) => {
                    tracing::error!(%error, "a load balancer cannot read the catalog: {denial}");
                }
                None => tracing::warn!(
                    %error,
                    "a load balancer cannot read the catalog; it keeps the routes that it knows"
                ),
            },
        }
        self.problem.send_replace(problem.map(Arc::new));
    }
}

impl CatalogError {
    fn status(&self) -> Option<u16> {
        match self {
            CatalogError::Request(error) => error.status(),
            _ => None,
        }
    }

    pub fn denial(&self) -> Option<Denial> {
        match self {
            CatalogError::Request(error) => Denial::of(error),
            _ => None,
        }
    }
}
