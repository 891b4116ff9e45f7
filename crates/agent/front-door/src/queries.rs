//! Keeps the queries for instances within the connections that an agent accepts from one address.
//! The first services get a blocking query each, and further ones take turns to poll.
//! Invariant: a service keeps its blocking query for as long as it is followed.

use std::sync::{Once, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until};
use tribune_client::Error;
use tribune_client::raw::Fetched;

use crate::agent_api::AgentApi;

/// Each holds a connection. By default an agent accepts 200 from one address, and the other
/// programs on its machine need some too.
const BLOCKING_SERVICES_MAX: usize = 128;
/// The requests of all other services at a time.
const POLLS_AT_ONCE_MAX: usize = 8;
/// It bounds the work that polling causes in the agent and the servers.
const POLLS_PER_SECOND_MAX: u32 = 100;
/// The shortest time between two polls of one service.
const POLL_PAUSE: Duration = Duration::from_secs(1);

/// Shared by all balancers of a process.
pub struct QueryLimit {
    blocking: Semaphore,
    polls: Semaphore,
    /// When the next service may poll. Turns are fixed in advance, so delays do not add up.
    next_turn: Mutex<Instant>,
    warning: Once,
}

/// Sends the requests for one service.
pub(crate) struct Queries<'a> {
    api: &'a dyn AgentApi,
    /// The request for the instances that does not wait for a change.
    target: String,
    blocking: OnceLock<SemaphorePermit<'a>>,
}

impl Default for QueryLimit {
    fn default() -> QueryLimit {
        QueryLimit {
            blocking: Semaphore::new(BLOCKING_SERVICES_MAX),
            polls: Semaphore::new(POLLS_AT_ONCE_MAX),
            next_turn: Mutex::new(Instant::now()),
            warning: Once::new(),
        }
    }
}

impl QueryLimit {
    async fn wait_for_turn(&self) {
        sleep(POLL_PAUSE).await;
        // Not before the pause: during a reload, a service can have two followers for a moment.
        if self.blocking.available_permits() == 0 {
            self.warning.call_once(|| {
                tracing::warn!(
                    "this load balancer follows more than {BLOCKING_SERVICES_MAX} services in \
                     routes or in the mesh. To save the agent's connections, it polls the others, \
                     so their changes take a second or more. A balancer in an agent has no such \
                     limit"
                );
            });
        }
        let mut next_turn = self.next_turn.lock().await;
        let turn = Instant::now().max(*next_turn);
        *next_turn = turn + Duration::from_secs(1) / POLLS_PER_SECOND_MAX;
        drop(next_turn);
        sleep_until(turn).await;
    }
}

impl<'a> Queries<'a> {
    pub fn new(api: &'a dyn AgentApi, target: String) -> Queries<'a> {
        Queries {
            api,
            target,
            blocking: OnceLock::new(),
        }
    }

    /// Reads the instances. If `target` would wait for a change and may not, this polls instead.
    pub async fn instances(&self, target: String) -> Result<Fetched, Error> {
        let Some(limit) = self.limit() else {
            return self.api.fetch(target).await;
        };
        if target != self.target {
            limit.wait_for_turn().await;
        }
        self.read(self.target.clone()).await
    }

    /// For any request that does not wait for a change.
    pub async fn read(&self, target: String) -> Result<Fetched, Error> {
        let _poll = match self.limit() {
            Some(limit) => limit.polls.acquire().await.ok(),
            None => None,
        };
        self.api.fetch(target).await
    }

    /// None if this service may hold a connection of its own.
    fn limit(&self) -> Option<&'a QueryLimit> {
        let limit = self
            .api
            .query_limit()
            .filter(|_| self.blocking.get().is_none())?;
        let Ok(permit) = limit.blocking.try_acquire() else {
            return Some(limit);
        };
        self.blocking.get_or_init(|| permit);
        None
    }
}
