//! Follows the instances that have routing tags, with one request however many services there are.
//! Invariant: a failure sends no update, so routes stay while the agent or the servers are down.

mod feed;
mod lists;
pub(crate) mod mirror;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};
use tribune_routes::settings::Settings;

use self::mirror::Update;
use crate::agent_api::{AgentApi, PAUSE_MAX};

/// The pause after a first failure. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(100);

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
    /// The token is not valid. A snapshot follows once it is.
    Refused,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum CatalogError {
    #[error(transparent)]
    Request(#[from] tribune_client::Error),
    #[error("{message} ({status})")]
    Status { status: u16, message: String },
    #[error("the agent's response is not valid: {0}")]
    Decode(#[from] serde_json::Error),
    #[error("the agent has no contact with a leader")]
    CutOff,
    #[error("the agent is silent")]
    Silent,
    #[error("the agent has closed the connection")]
    Ended,
    #[error("the agent has sent an event that is too long")]
    EventTooLong,
    #[error("its token can read no instance: it needs service:read and node:read")]
    SeesNothing,
}

impl Reader {
    /// Never returns.
    pub async fn run(self) {
        let (mut position, mut pause) = (String::new(), PAUSE_MIN);
        let mut tokens = self.api.tokens();
        loop {
            let began = Instant::now();
            let failure = tokio::select! {
                result = self.read(&mut position) => result.err(),
                Ok(()) = tokens.changed() => None,
            };
            let Some(error) = failure else { continue };
            if error.status() == Some(403) {
                position.clear();
                let _ = self.news.send(News::Refused).await;
            }
            self.report(Some(error));
            pause = if began.elapsed() > PAUSE_MAX { PAUSE_MIN } else { PAUSE_MAX.min(pause * 2) };
            sleep(pause).await;
        }
    }

    async fn read(&self, position: &mut String) -> Result<(), CatalogError> {
        let mut error = feed::follow(self, position, false).await;
        // Without a leader, the catalog of any server is better than none.
        if position.is_empty() && error.status() == Some(500) {
            self.report(Some(error));
            error = feed::follow(self, position, true).await;
        }
        if error.status() != Some(404) {
            return Err(error);
        }
        position.clear();
        lists::round(self).await
    }

    async fn send(&self, update: Update) {
        if !update.is_empty() {
            // The receiver ends this task when it ends itself.
            let _ = self.news.send(News::Update(update)).await;
        }
    }

    fn sees_nothing(&self) -> bool {
        matches!(self.problem.borrow().as_deref(), Some(CatalogError::SeesNothing))
    }

    /// Logs a problem when it begins and when it ends.
    fn report(&self, problem: Option<CatalogError>) {
        let class =
            |error: &CatalogError| (matches!(error, CatalogError::SeesNothing), error.status());
        let is_new = self.problem.borrow().as_deref().map(class) != problem.as_ref().map(class);
        match problem.as_ref().filter(|_| is_new) {
            None if is_new => tracing::info!("a load balancer is reading the catalog again"),
            None => {}
            Some(CatalogError::SeesNothing) => tracing::warn!(
                "a load balancer has no routes from tags: its token needs to read the services and \
                 their nodes (on an agent, the dns token)"
            ),
            Some(error) if error.status() == Some(403) => tracing::error!(
                %error,
                "a load balancer cannot read the catalog: its token is refused. Set a valid one \
                 (on an agent, the dns token)"
            ),
            Some(error) => tracing::warn!(
                %error, "a load balancer cannot read the catalog; it keeps the routes that it knows"
            ),
        }
        self.problem.send_replace(problem.map(Arc::new));
    }
}

impl CatalogError {
    fn status(&self) -> Option<u16> {
        match self {
            CatalogError::Request(error) => error.status(),
            CatalogError::Status { status, .. } => Some(*status),
            _ => None,
        }
    }
}
