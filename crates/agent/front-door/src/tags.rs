//! Gives the edge each service whose routing tags or instances have changed.
//! Invariant: the table counts as complete only after the first whole snapshot.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tribune_base::task::boxed;
use tribune_edge::Edge;
use tribune_routes::settings::Settings;

use crate::agent_api::AgentApi;
use crate::catalog::mirror::{Changed, Mirror, ResetCause, Update};
use crate::catalog::{CatalogError, News, Reader};

/// The reader of the catalog pauses while this many updates are waiting.
const NEWS_MAX: usize = 256;
/// Other tasks can run after this much work.
const TURN_TIME_MAX: Duration = Duration::from_millis(2);
/// After each batch, the task rests for as long as the batch took, up to this time. That way, a
/// catalog that changes all the time leaves the processor to requests.
const REST_MAX: Duration = Duration::from_millis(50);

/// Which catalog is read, and which tags count.
#[derive(Clone)]
pub(crate) struct Interest {
    pub settings: Arc<Settings>,
    /// Empty for the agent's own.
    pub datacenter: String,
}

/// How far the catalog is read.
#[derive(Default)]
pub(crate) struct Progress {
    pub is_complete: watch::Sender<bool>,
    pub problem: watch::Sender<Option<Arc<CatalogError>>>,
}

struct Follower {
    edge: Edge,
    progress: Arc<Progress>,
    mirror: Mirror,
    /// When the services whose agents are away must be looked at again.
    away_until: HashMap<String, Instant>,
    /// True while the edge has no instances, because the agent refuses to show them.
    is_hidden: bool,
}

impl Interest {
    /// True if both read the same instances.
    pub fn is_like(&self, other: &Interest) -> bool {
        let own = &self.settings;
        let others = &other.settings;
        (&self.datacenter, own.routes_from_tags) == (&other.datacenter, others.routes_from_tags)
            && own.tags == others.tags
    }
}

/// Never returns.
pub(crate) async fn follow(
    edge: Edge,
    api: Arc<dyn AgentApi>,
    mut interests: watch::Receiver<Interest>,
    progress: Arc<Progress>,
) {
    let (mirror, away_until) = Default::default();
    let mut follower = Follower {
        edge,
        progress,
        mirror,
        away_until,
        is_hidden: false,
    };
    loop {
        let Interest {
            settings,
            datacenter,
        } = interests.borrow_and_update().clone();
        let (news, mut received) = mpsc::channel(NEWS_MAX);
        let mut reader = JoinSet::new();
        if settings.routes_from_tags {
            let api = api.clone();
            let problem = follower.progress.problem.clone();
            reader.spawn(boxed(
                Reader {
                    api,
                    settings,
                    datacenter,
                    news,
                    problem,
                }
                .run(),
            ));
        } else {
            follower.progress.problem.send_replace(None);
            let nothing = Update {
                reset: Some(ResetCause::Rights),
                ..Update::default()
            };
            follower.take(vec![News::Update(nothing)]).await;
        }
        loop {
            let mut batch = Vec::new();
            let due = follower.away_until.values().min().copied();
            tokio::select! {
                1.. = received.recv_many(&mut batch, NEWS_MAX) => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                changed = interests.changed() => match changed {
                    Ok(()) => break,
                    Err(_) => return,
                },
            }
            let began = Instant::now();
            follower.take(batch).await;
            if began.elapsed() >= TURN_TIME_MAX {
                sleep(began.elapsed().min(REST_MAX)).await;
            }
        }
    }
}

impl Follower {
    async fn take(&mut self, batch: Vec<News>) {
        let mut changed = Changed::new();
        let mut has_snapshot = false;
        let is_refused = matches!(batch.last(), Some(News::Refused));
        for news in batch {
            if let News::Update(update) = news {
                has_snapshot |= update.reset.is_some();
                self.mirror.apply(update, &mut changed);
            }
        }
        let now = Instant::now();
        let due = self
            .away_until
            .iter()
            .filter(|(_, until)| **until <= now)
            .map(|(name, _)| name);
        let shown_again = self
            .mirror
            .names()
            .take_while(|_| self.is_hidden && has_snapshot);
        for name in due.chain(shown_again) {
            changed.entry(name.clone()).or_default();
        }
        self.is_hidden &= !has_snapshot;
        self.publish(changed).await;
        if has_snapshot && !*self.progress.is_complete.borrow() {
            self.edge.set_complete();
            self.progress.is_complete.send_replace(true);
        }
        if is_refused && !self.is_hidden {
            self.edge.hide_services();
            self.is_hidden = true;
        }
    }

    /// A route that moves to another service must never be missing, so services that are gone
    /// come last.
    async fn publish(&mut self, changed: Changed) {
        let (present, gone): (Vec<_>, Vec<_>) = changed
            .into_iter()
            .partition(|(name, _)| self.mirror.has(name));
        let mut turn_began = Instant::now();
        for (name, left) in present.into_iter().chain(gone) {
            match self.edge.set_service(&name, self.mirror.rows(&name), &left) {
                Some(time) => self.away_until.insert(name, Instant::now() + time),
                None => self.away_until.remove(&name),
            };
            if turn_began.elapsed() >= TURN_TIME_MAX {
                tokio::task::yield_now().await;
                turn_began = Instant::now();
            }
        }
    }
}
