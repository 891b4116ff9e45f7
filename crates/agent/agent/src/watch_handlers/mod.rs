//! The watches of the configuration. Each queries this agent's own API like any client, and runs
//! its program or calls its URL when the answer changes.
//! Invariants: a watch handles one change at a time, so a slow handler misses intermediate values
//! but never the last; everything that a watch started ends with it.
//!
//! Source: Consul 2.1 documentation, "Watches".

mod handler;
mod refusals;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use hyper::Method;
use tokio::task::JoinSet;
use tribune_base::task::boxed;
use tribune_client::Error;
use tribune_config::RuntimeConfig;
use tribune_http_api::{ApiHandle, Call, FILTERED, INDEX};
use tribune_http_server::Reply;
use tribune_local_services::Prober;
use tribune_reporting::{Activity, Part, Tracker};
use tribune_watch::{ConfiguredWatch, Fetched, PlanError, Runner};

use self::refusals::Refusals;

/// The running watches. Dropping this value stops them.
pub struct Watches {
    handle: Arc<ApiHandle>,
    prober: Arc<dyn Prober>,
    running: JoinSet<()>,
}

impl Watches {
    /// Creates an empty set of watches. Watches that are added later query the API of `handle`, and
    /// send the requests of their HTTP handlers through `prober`.
    pub fn new(handle: Arc<ApiHandle>, prober: Arc<dyn Prober>) -> Watches {
        Watches {
            handle,
            prober,
            running: JoinSet::new(),
        }
    }

    /// Replaces the running watches. Each new watch first calls its handler with the current value.
    pub async fn replace(&mut self, watches: Vec<ConfiguredWatch>) {
        self.running.shutdown().await;
        let outcomes = self.handle.api().monitoring.outcomes.clone();
        for (number, watch) in (1..).zip(watches) {
            let handle = self.handle.clone();
            let prober = self.prober.clone();
            let name = format!("watch {number}");
            let runs = outcomes.tracker(Activity::of(Part::Watch).named(&name));
            let refusals = Refusals::new(&outcomes, name);
            self.running
                .spawn(boxed(run(watch, handle, prober, runs, refusals)));
        }
    }
}

/// The watches that a configuration describes.
///
/// # Errors
/// If a watch is invalid. Validation of the configuration normally reports that earlier.
pub fn of(config: &RuntimeConfig) -> Result<Vec<ConfiguredWatch>, PlanError> {
    config
        .watches
        .expose()
        .iter()
        .map(ConfiguredWatch::parse)
        .collect()
}

/// Runs one watch: waits for each change, and calls the handler. Never returns.
async fn run(
    watch: ConfiguredWatch,
    handle: Arc<ApiHandle>,
    prober: Arc<dyn Prober>,
    runs: Tracker,
    refusals: Refusals,
) {
    let ConfiguredWatch {
        plan,
        handler,
        token,
    } = watch;
    let mut runner = Runner::new(plan);
    let read = |target| {
        let reply = refusals.count(answer(&handle, token.secret().into(), target));
        async { Ok(fetched(reply.await)) }
    };
    loop {
        match runner.next(&read).await {
            Ok(change) => handler::call(&handler, &change, prober.as_ref(), &runs).await,
            // No pause is needed here, because the runner delays its next query after an error.
            Err(error) => tracing::warn!(
                watch = runner.plan().target, %error,
                "a watch cannot read its data: the agent will retry"
            ),
        }
    }
}

/// Reads `target`, a path with an optional query, from this agent's API within the process.
pub async fn fetch(
    handle: &ApiHandle,
    caller: tribune_state::Caller,
    target: String,
) -> Result<Fetched, Error> {
    Ok(fetched(answer(handle, caller, target).await))
}

async fn answer(handle: &ApiHandle, caller: tribune_state::Caller, target: String) -> Reply {
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    let mut call = Call {
        caller,
        ..Call::in_process(Method::GET, query, Bytes::new())
    };
    // With `cached`, a client agent answers from its own cache, even if no server is reachable.
    if !handle.api().config.role.server && !call.params.has("consistent") {
        call.params.push("cached", String::new());
    }
    handle.answer(path, call).await
}

/// Converts a reply of the API to the form that a watch reads. A missing index counts as 0.
pub fn fetched(reply: Reply) -> Fetched {
    let index_header = reply
        .headers
        .get(INDEX)
        .and_then(|value| value.to_str().ok());
    let index = index_header.and_then(|text| text.parse().ok()).unwrap_or(0);
    let is_filtered = reply.headers.contains_key(FILTERED);
    Fetched {
        status: reply.status.as_u16(),
        index,
        is_filtered,
        body: reply.body,
    }
}
