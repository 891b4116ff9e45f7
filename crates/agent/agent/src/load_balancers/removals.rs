//! Notices when a reload or a restart removes a load balancer that was in use.
//!
//! The clients of such a balancer are refused by the operating system, so no part can count their
//! failures. An agent saves the addresses of its busy balancers, to know them after a restart.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tribune_base::task::spawn_blocking;
use tribune_disk::private_file;
use tribune_reporting::{Activity, Cause, Outcomes, Part, Tracker};

const FILE_NAME: &str = "balancers-in-use.json";
/// A balancer is in use for this long after a request.
const IN_USE_TIME: Duration = Duration::from_secs(60);
/// For how long a removal is reported, unless the balancer comes back.
const REPORT_TIME: Duration = Duration::from_secs(3600);

/// The addresses of one balancer, which identify it.
type Listeners = Vec<SocketAddr>;

pub(super) struct Removals {
    outcomes: Outcomes,
    /// Has an entry for each balancer that is in use.
    last_request_at: BTreeMap<Listeners, Instant>,
    /// The balancers that are in use, for [`keep_saving`].
    in_use: watch::Sender<Vec<Listeners>>,
    removed: BTreeMap<Listeners, Removal>,
}

struct Removal {
    at: Instant,
    /// Dropping the tracker ends the report.
    _tracker: Tracker,
}

impl Removals {
    /// Takes the balancers that were in use at the end of the process's previous run.
    pub fn new(outcomes: Outcomes, in_use: Vec<Listeners>) -> Removals {
        let now = Instant::now();
        Removals {
            outcomes,
            last_request_at: in_use.iter().map(|known| (known.clone(), now)).collect(),
            in_use: watch::Sender::new(in_use),
            removed: BTreeMap::new(),
        }
    }

    pub fn watch_in_use(&self) -> watch::Receiver<Vec<Listeners>> {
        self.in_use.subscribe()
    }

    pub fn note_request(&mut self, listeners: &[SocketAddr]) {
        let now = Instant::now();
        self.last_request_at.insert(listeners.to_vec(), now);
    }

    /// Takes the ports of all running balancers. A balancer counts as removed once none of its
    /// ports is among them.
    pub fn update(&mut self, open_ports: &[u16]) {
        let is_open = |listeners: &Listeners| {
            let mut ports = listeners.iter().map(SocketAddr::port);
            ports.any(|port| open_ports.contains(&port))
        };
        self.removed
            .retain(|listeners, removal| !is_open(listeners) && removal.at.elapsed() < REPORT_TIME);
        self.last_request_at
            .retain(|_, at| at.elapsed() < IN_USE_TIME);

        let closed = self
            .last_request_at
            .extract_if(.., |listeners, _| !is_open(listeners));
        for (listeners, _) in closed {
            let removal = Removal::report(&self.outcomes, &listeners);
            self.removed.insert(listeners, removal);
        }

        if !self.last_request_at.keys().eq(self.in_use.borrow().iter()) {
            let in_use = self.last_request_at.keys().cloned().collect();
            self.in_use.send_replace(in_use);
        }
    }
}

impl Removal {
    fn report(outcomes: &Outcomes, listeners: &[SocketAddr]) -> Removal {
        let first = listeners.first().map(ToString::to_string);
        let address = first.unwrap_or_default();
        tracing::warn!(
            address,
            "a load balancer that was in use is no longer in the configuration"
        );
        let tracker = outcomes.tracker(Activity::of(Part::RemovedBalancer).named(&address));
        let error = format!("no load balancer listens on {address}");
        tracker.failed(Cause::NotConfigured, &error);
        Removal {
            at: Instant::now(),
            _tracker: tracker,
        }
    }
}

/// Returns the balancers that were last saved. A missing or damaged file has none.
pub(super) fn load(data_dir: &Path) -> Vec<Listeners> {
    let content = private_file::read(&data_dir.join(FILE_NAME)).ok().flatten();
    let saved = content.and_then(|json| serde_json::from_slice(&json).ok());
    saved.unwrap_or_default()
}

/// Saves each change of `in_use`. This is a task of its own, because the disk may stall.
pub(super) async fn keep_saving(data_dir: PathBuf, mut in_use: watch::Receiver<Vec<Listeners>>) {
    while in_use.changed().await.is_ok() {
        let listeners = in_use.borrow_and_update().clone();
        let file = data_dir.join(FILE_NAME);
        let write = move || private_file::write(&file, &serde_json::to_vec(&listeners)?);
        if let Ok(Err(error)) = spawn_blocking(write).await {
            tracing::debug!(%error, "cannot save which load balancers are in use");
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn door() -> Listeners {
        vec![([10, 0, 0, 1], 80).into(), ([10, 0, 0, 1], 443).into()]
    }

    fn reported(outcomes: &Outcomes) -> Vec<String> {
        outcomes.sample();
        let activities = outcomes.activities().into_iter();
        activities.map(|row| row.activity.name).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_balancer_is_missed_until_one_of_its_ports_is_open_again() {
        let outcomes = Outcomes::default();
        let mut removals = Removals::new(outcomes.clone(), Vec::new());
        removals.note_request(&door());
        removals.update(&[443]);
        assert!(reported(&outcomes).is_empty());

        removals.update(&[8080]);
        assert_eq!(reported(&outcomes), ["10.0.0.1:80"]);
        removals.update(&[80]);
        assert!(reported(&outcomes).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_balancer_is_not_missed() {
        let outcomes = Outcomes::default();
        let mut removals = Removals::new(outcomes.clone(), vec![door()]);
        advance(IN_USE_TIME).await;
        removals.update(&[]);
        assert!(reported(&outcomes).is_empty());
        assert!(removals.watch_in_use().borrow().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_balancer_of_the_previous_run_is_missed_for_an_hour() {
        let outcomes = Outcomes::default();
        let mut removals = Removals::new(outcomes.clone(), vec![door()]);
        for expected_count in [1, 1, 0] {
            removals.update(&[]);
            assert_eq!(reported(&outcomes).len(), expected_count);
            advance(REPORT_TIME / 2).await;
        }
    }
}
