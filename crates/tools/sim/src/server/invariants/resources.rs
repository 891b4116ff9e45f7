//! Steps, messages, caches, blocking queries and restarts stay within their limits. The limits here
//! are far below the server's limits, because worlds are small. Something that grows without a
//! limit exceeds them within minutes.

use tribune_replica::blocking_reads::local::LocalServer;
use tribune_replica::{ENTRY_BYTES_MAX, Effect, RequestId, UNSYNCED_BYTES_MAX};
use tribune_state::Outcome;
use tribune_storage::RecoveredLog;

use super::{RuleResult, hold};

const RULE: &str = "resources are bounded";

/// The maximum bytes of entries from one step: all that may be unsynced, and one entry of the
/// server itself.
const STEP_BYTES_MAX: usize = UNSYNCED_BYTES_MAX + ENTRY_BYTES_MAX;

/// The maximum number of events per applied entry. A world has fewer keys and sessions.
const EVENTS_PER_ENTRY_MAX: usize = 256;

/// The maximum size of the answer cache.
const ANSWERS_BYTES_MAX: usize = 16 << 20;

/// The maximum size of one waiting query.
const QUERY_BYTES_MAX: usize = 512;

/// The maximum number of entries that a restart reads, as a multiple of those after which a
/// snapshot is due. The log also keeps the entries after the older snapshot.
const REPLAY_MAX: u64 = 4;

/// The maximum bytes of the entries that a restart reads. The log may hold four times the bytes
/// after which a snapshot is due.
const REPLAY_BYTES_MAX: usize = 16 << 20;

/// The maximum number of rows that a transaction returns.
const RESULTS_MAX: usize = 256;

/// The maximum bytes of the messages between two servers that have not arrived: twice the log of a
/// world, which a server may get at once if it was behind.
const ON_WAY_BYTES_MAX: usize = 16 << 20;

/// The maximum bytes of the messages that wait for a server. It may be paused for most of a minute.
const ARRIVED_BYTES_MAX: usize = 16 << 20;

/// The data that the rule remembers.
#[derive(Debug, Default)]
pub struct Resources {
    /// True if the last snapshot failed, or the process ended before it was complete.
    pub snapshot_failed: bool,
}

/// Checks the messages on the way from one server to another.
pub fn on_way(bytes: usize) -> RuleResult {
    hold(RULE, bytes <= ON_WAY_BYTES_MAX, || {
        format!("{bytes} bytes of messages are on the way to one server")
    })
}

/// Checks the messages that wait for a server.
pub fn arrived(bytes: usize) -> RuleResult {
    hold(RULE, bytes <= ARRIVED_BYTES_MAX, || {
        format!("{bytes} bytes of messages wait for one server")
    })
}

impl Resources {
    /// Checks the effects of one step. `before` is the last applied index before it.
    pub fn stepped(&self, effects: &[Effect], before: u64) -> RuleResult {
        let mut bytes = 0;
        let mut events = 0;
        let mut applied = 0;
        for effect in effects {
            match effect {
                Effect::Append(batch) => {
                    bytes += batch
                        .entries
                        .iter()
                        .map(|entry| entry.data.len())
                        .sum::<usize>();
                }
                Effect::Publish(published) => {
                    events += published.events.len();
                    applied = published.view.at().0.saturating_sub(before);
                }
                Effect::Reply {
                    result: Ok(Outcome::Txn(outcome)),
                    ..
                } => {
                    let results = outcome.results.len();
                    hold(RULE, results <= RESULTS_MAX, || {
                        format!("a write returns {results} rows")
                    })?;
                }
                _ => {}
            }
        }
        hold(RULE, bytes <= STEP_BYTES_MAX, || {
            format!("one step gives the disk {bytes} bytes")
        })?;
        let entries = usize::try_from(applied).unwrap_or(usize::MAX);
        let are_few = events <= entries * EVENTS_PER_ENTRY_MAX;
        hold(RULE, are_few, || {
            format!("{applied} entries cause {events} events")
        })
    }

    /// Checks the size of the cache and of the waiting queries.
    pub fn holds(&self, access: &LocalServer<RequestId>) -> RuleResult {
        let answers = access.answers.borrow().bytes();
        hold(RULE, answers <= ANSWERS_BYTES_MAX, || {
            format!("kept answers hold {answers} bytes")
        })?;
        let waiters = access.waiters.borrow();
        let waiting = waiters.count();
        let bytes = waiters.query_bytes();
        hold(RULE, bytes <= waiting * QUERY_BYTES_MAX, || {
            format!("{waiting} waiting queries hold {bytes} bytes")
        })
    }

    /// Checks the result of a recovery. `snapshot_entries` is the number of entries after which a
    /// snapshot is due, if they are half as large as the last one.
    pub fn recovered(&self, recovered: &RecoveredLog, snapshot_entries: u64) -> RuleResult {
        let entries = recovered.entries.len() as u64;
        let bytes: usize = recovered.entries.iter().map(|entry| entry.data.len()).sum();
        let state_bytes = recovered
            .snapshot
            .as_ref()
            .map_or(0, |(_, file)| file.file_bytes());
        let is_bounded = self.snapshot_failed
            || bytes as u64 <= state_bytes
            || entries <= REPLAY_MAX * snapshot_entries;
        hold(RULE, is_bounded, || {
            format!("a restart reads {entries} entries")
        })?;
        let is_bounded = self.snapshot_failed || bytes <= REPLAY_BYTES_MAX;
        hold(RULE, is_bounded, || {
            format!("a restart reads {bytes} bytes of entries")
        })
    }
}
