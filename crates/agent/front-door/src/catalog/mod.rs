//! Watches the catalog for a load balancer, which takes its routes from the tags of service
//! instances. It needs one request, however many services there are.
//!
//! Invariant: a failure sends no update, so routes stay while the agent or the servers are down.

mod feed;
mod lists;
pub(crate) mod mirror;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tribune_outcomes::Cause;
use tribune_routes::settings::Settings;

use self::feed::CatalogFeed;
use self::mirror::Update;
use crate::agent_api::{AgentApi, Denial, has_new_token};
use crate::update_failures::{PERMISSION_DENIED, cause_of_request};

/// The pause after a failure, before the whole catalog is read again.
const RESTART_PAUSE: Duration = Duration::from_millis(500);

/// Watches the catalog on behalf of one load balancer, and sends the changes to `sender`.
pub(crate) struct Reader {
    pub api: Arc<dyn AgentApi>,
    pub settings: Arc<Settings>,
    /// The datacenter to read, or an empty string for the agent's own.
    pub datacenter: String,
    pub sender: mpsc::Sender<CatalogEvent>,
    /// The current error, if any, because of which the routes may be outdated or incomplete.
    pub problem: watch::Sender<Option<Arc<CatalogError>>>,
}

#[derive(Debug)]
pub(crate) enum CatalogEvent {
    Update(Update),
    /// The agent has refused to show the catalog, with status 403. Once the agent allows the read
    /// again, the receiver of these events gets an `Update` with a full copy of the catalog.
    Refused,
}

impl CatalogEvent {
    pub fn is_snapshot(&self) -> bool {
        matches!(self, CatalogEvent::Update(update) if update.reset.is_some())
    }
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
    /// Watches the catalog, and sends its changes to `self.sender`. Never returns.
    pub async fn run(self) {
        self.api.wait_for_own_services().await;
        let mut feed = CatalogFeed::default();
        let mut token_changes = self.api.tokens();
        loop {
            tokio::select! {
                () = self.read(&mut feed) => {}
                // An open stream still uses the old ACL token, so it is restarted.
                Ok(()) = token_changes.changed() => feed.close(),
            }
        }
    }

    /// Reads catalog changes from the agent's change stream (`/v1/feed`) until the stream fails. If
    /// the agent lacks that endpoint, as Consul's does, reads the whole catalog once and waits for
    /// it to change instead.
    async fn read(&self, feed: &mut CatalogFeed) {
        let token_changes = self.api.tokens();
        let mut error = feed.follow(self).await;
        let has_feed = error.status() != Some(404);
        // After a failed request, `CatalogFeed` pauses by itself before it reconnects. For any
        // other failure, this function must pause before the next attempt.
        let feed_will_pause = has_feed && matches!(error, CatalogError::Request(_));
        if !has_feed {
            // Forget the feed's position and failures, so that the next attempt starts afresh.
            *feed = CatalogFeed::default();
            // The agent has no `/v1/feed`, so fall back to `lists::round`. It reads the whole
            // catalog through the ordinary endpoints, updates the load balancer's error status, and
            // blocks until the catalog changes. If it succeeds, return without a pause, so that the
            // caller reads the changed catalog at once.
            let Err(failure) = lists::round(self).await else {
                return;
            };
            error = failure;
        }
        if error.denial().is_some() {
            if has_new_token(&*self.api, &token_changes).await {
                return;
            }
            let _ = self.sender.send(CatalogEvent::Refused).await;
        }
        self.report(Some(error));
        if !feed_will_pause {
            sleep(RESTART_PAUSE).await;
        }
    }

    /// Stores the error that keeps the load balancer from reading the catalog, or `None` if reading
    /// works. The load balancer's health report shows this value. To avoid repeated messages, this
    /// logs only when an error appears, changes its kind or goes away.
    fn report(&self, problem: Option<CatalogError>) {
        let old_class = self.problem.borrow().as_deref().map(CatalogError::class);
        let new_class = problem.as_ref().map(CatalogError::class);
        if old_class != new_class {
            log_problem(problem.as_ref());
        }
        self.problem.send_replace(problem.map(Arc::new));
    }
}

fn log_problem(problem: Option<&CatalogError>) {
    match problem {
        None => tracing::info!("a load balancer is reading the catalog again"),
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
}

/// A rough classification of a `CatalogError`. Consecutive errors of the same class are logged only
/// once.
#[derive(PartialEq, Eq)]
struct ErrorClass {
    sees_nothing: bool,
    status: Option<u16>,
    denial: Option<Denial>,
}

impl CatalogError {
    fn class(&self) -> ErrorClass {
        ErrorClass {
            sees_nothing: matches!(self, CatalogError::SeesNothing),
            status: self.status(),
            denial: self.denial(),
        }
    }

    fn status(&self) -> Option<u16> {
        match self {
            CatalogError::Request(error) => error.status(),
            _ => None,
        }
    }

    pub fn cause(&self) -> Cause {
        match self {
            CatalogError::Request(error) => cause_of_request(error),
            CatalogError::SeesNothing => PERMISSION_DENIED,
            CatalogError::Decode(_) | CatalogError::CutOff => Cause::Unknown,
        }
    }

    /// Returns the reason if the agent has refused the request with status 403.
    pub fn denial(&self) -> Option<Denial> {
        match self {
            CatalogError::Request(error) => Denial::of(error),
            _ => None,
        }
    }
}
