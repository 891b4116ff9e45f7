//! Polls `tribune status` in the background, and notes each time which clients are failing.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use super::clients::{Clients, Failing};
use super::cluster::Host;
use super::report::Report;

const PAUSE: Duration = Duration::from_millis(500);
/// More polls than fit into the longest ordinary work.
const UNREAD_POLLS_MAX: usize = 1000;

#[derive(Clone, Debug)]
pub struct Observation {
    /// When the command started, and when it ended.
    pub at: Instant,
    pub ended: Instant,
    pub report: Report,
    /// The clients that were failing when the command started.
    pub failing: Vec<Failing>,
}

/// The polls end when this is dropped.
pub struct Watch {
    agent: Host,
    started: Instant,
    unread: Receiver<Observation>,
    observations: Vec<Observation>,
    _stop: SyncSender<()>,
}

impl Watch {
    pub fn start(agent: Host, token: &str, clients: &Arc<Clients>) -> Watch {
        let (sender, unread) = mpsc::sync_channel(UNREAD_POLLS_MAX);
        let token = token.to_owned();
        // A poll that hangs must not keep the clients running into the next cluster.
        let clients = Arc::downgrade(clients);
        let (stop, stopped) = mpsc::sync_channel(0);
        thread::spawn(move || -> Option<()> {
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                let at = Instant::now();
                let failing = clients.upgrade()?.failing();
                let report = Report::fetch(agent, &token);
                let observation = Observation {
                    at,
                    ended: Instant::now(),
                    report,
                    failing,
                };
                sender.send(observation).ok()?;
            }
            None
        });
        Watch {
            agent,
            started: Instant::now(),
            unread,
            observations: Vec::new(),
            _stop: stop,
        }
    }

    /// Waits for the next observation.
    pub fn next(&mut self) -> Observation {
        let observation = self.unread.recv().expect("the polls go on");
        self.observations.push(observation.clone());
        observation
    }

    /// Describes each change in the observations so far, with the output of `status`.
    pub fn timeline(&self) -> String {
        let mut timeline = format!("`status` was asked through {}.\n", self.agent.node());
        let mut previous = None;
        for (number, observation) in self.observations.iter().enumerate() {
            let clients = observation.failing.iter().map(|failing| failing.client);
            let state = Some((observation.report.summary(), clients.collect::<Vec<_>>()));
            let is_last = number + 1 == self.observations.len();
            if state != previous || is_last {
                let _ = write!(timeline, "\nAfter {:.1?}: ", observation.at - self.started);
                timeline.push_str(&describe(observation));
            }
            previous = state;
        }
        timeline
    }
}

fn describe(observation: &Observation) -> String {
    let report = &observation.report;
    let mut text = format!("{}\n  {}\n", report.summary(), report.output.trim());
    for failing in &observation.failing {
        let _ = writeln!(
            text,
            "  {} failed {} times in {:.1?}: {}",
            failing.client.name(),
            failing.count,
            failing.duration(),
            failing.last_error
        );
    }
    text
}
