//! Keeps the queries for instances within the number of connections that an agent accepts from one
//! address. The first services get a blocking query each, and further ones take turns polling.
//!
//! Invariant: a service keeps its blocking query for as long as it is followed.

use std::sync::{Once, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until};
use tribune_client::Error;
use tribune_client::raw::Fetched;

use crate::agent_api::AgentApi;

/// The maximum number of services that are watched with blocking queries. Each query occupies one
/// connection to the agent. By default, an agent accepts 200 connections per client address, and
/// other programs on this machine need some of them.
const BLOCKING_SERVICES_MAX: usize = 128;
/// The maximum number of concurrent polling requests to the agent. The first
/// `BLOCKING_SERVICES_MAX` services are watched with blocking queries, and all further services are
/// polled.
const POLLS_AT_ONCE_MAX: usize = 8;
/// How often per second the agent may be polled for service instances, across all services. This
/// bounds the load on the agent and the servers.
const POLLS_PER_SECOND_MAX: u32 = 100;
/// The shortest time between two polls of one service.
const POLL_PAUSE: Duration = Duration::from_secs(1);

/// Limits the number and rate of queries to an agent that runs in another process. All load
/// balancers in this process share these limits.
pub struct QueryLimit {
    /// Limits how many services are watched with a blocking query. Each blocking query occupies a
    /// connection, and the agent accepts only so many. A service that gets no permit is polled
    /// instead.
    blocking: Semaphore,
    /// Limits the concurrent requests for services that are polled instead of watched with a
    /// blocking query.
    polls: Semaphore,
    /// The earliest time at which the agent may next be polled for the instances of a service.
    /// Polls are spaced out to limit the load on the agent.
    ///
    /// Each poll reserves its time here and then sleeps until then, so one late wake-up does not
    /// delay later polls.
    next_turn: Mutex<Instant>,
    /// Ensures that the warning about too many services is logged only once.
    warning: Once,
}

/// Queries the agent for the instances of one service, within the limits of `QueryLimit`.
pub(crate) struct Queries<'a> {
    api: &'a dyn AgentApi,
    /// The path and query that read the instances at once, without waiting for a change.
    poll_target: String,
    /// A permit from `QueryLimit::blocking`, which lets this service use blocking queries instead
    /// of polling. Once acquired, it is held until this value is dropped.
    blocking_permit: OnceLock<SemaphorePermit<'a>>,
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
    /// Waits until the load balancer may ask the agent again for the instances of one service. This
    /// is for services that the balancer polls, because it has no connection to spare for a
    /// blocking query.
    ///
    /// The function sleeps for `POLL_PAUSE`. It then waits longer if necessary, so that all
    /// services together stay within `POLLS_PER_SECOND_MAX`.
    async fn wait_for_turn(&self) {
        sleep(POLL_PAUSE).await;
        // The load balancer can watch only a limited number of services with blocking queries. It
        // polls any further services, and so sees their changes later. Warn once if the limit has
        // been reached.
        //
        // During a reload, the old and the new task for one service can briefly both count against
        // the limit. The sleep above gives the old tasks time to end, which avoids a false warning.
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
    pub fn new(api: &'a dyn AgentApi, poll_target: String) -> Queries<'a> {
        Queries {
            api,
            poll_target,
            blocking_permit: OnceLock::new(),
        }
    }

    /// Fetches the instances of this service from the agent. `target` is the path and query string
    /// of the request.
    ///
    /// The agent accepts only a limited number of connections, so only the first services to ask
    /// may keep a blocking query open. For any further service, a blocking query is replaced by a
    /// pause and a non-blocking request.
    pub async fn instances(&self, target: String) -> Result<Fetched, Error> {
        let Some(limit) = self.claim_blocking_or_poll() else {
            return self.api.fetch(target).await;
        };
        // `poll_target` is the URL for this service without the `index` parameter. So a `target`
        // that differs from it has an index, and is a blocking query.
        let is_blocking_query = target != self.poll_target;
        if is_blocking_query {
            limit.wait_for_turn().await;
        }
        self.read(self.poll_target.clone()).await
    }

    /// Sends a non-blocking request to the agent.
    ///
    /// If this service has no connection reserved for blocking queries, it shares a few connections
    /// with other services. The request then waits until one of those is free.
    pub async fn read(&self, target: String) -> Result<Fetched, Error> {
        let _poll_permit = match self.claim_blocking_or_poll() {
            Some(limit) => limit.polls.acquire().await.ok(),
            None => None,
        };
        self.api.fetch(target).await
    }

    /// Decides how the load balancer keeps this service's instances up to date. Returns `None` if
    /// it may use blocking queries. Otherwise it must poll the agent, and this returns the limits
    /// for polling.
    ///
    /// Each blocking query occupies a connection, and the agent accepts only so many. So a service
    /// needs a permit from `limit.blocking`, which it then keeps, so repeated calls take no
    /// second one. A balancer inside the agent's process uses no connections, and needs no permit.
    fn claim_blocking_or_poll(&self) -> Option<&'a QueryLimit> {
        let limit = self.api.query_limit()?;
        if self.blocking_permit.get().is_some() {
            return None;
        }
        let Ok(permit) = limit.blocking.try_acquire() else {
            return Some(limit);
        };
        self.blocking_permit.get_or_init(|| permit);
        None
    }
}
