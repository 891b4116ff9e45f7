//! Tracks which process is accepted as the sender for each server's Raft id.
//!
//! A server that restarts is a new process at the same address, and is accepted at once. A new
//! process at another address may be a server that has moved, or one that runs with a copy of the
//! data directory. So it has to wait until the earlier process is silent.
//! Invariant: of two processes with one Raft id, at most one is accepted at any time.

use std::time::Duration;

use tribune_sorted::SortedMap;

use crate::known_servers::GONE_AFTER;
use crate::message::Hello;

/// The maximum number of servers to remember. At the limit, the server that has been silent for the
/// longest time is forgotten.
const SERVERS_MAX: usize = 256;

/// Used when a second process appears with the Raft id of a known server. If the first process
/// still sends messages this long afterwards, both are running. Messages that were in flight from
/// an exited process would have arrived sooner.
const DUPLICATE_AFTER: Duration = Duration::from_secs(1);

/// Stands for the address of a process whose `Hello` message has not arrived yet.
const UNKNOWN_ADDRESS: &str = "";

/// Records, for each Raft id, the one server process whose messages are accepted.
#[derive(Debug, Default)]
pub(crate) struct Processes {
    accepted: SortedMap<u64, Process>,
}

#[derive(Debug)]
struct Process {
    /// The random id that the process chose at startup.
    id: u64,
    /// The address of this server process, or empty until its `Hello` message has arrived.
    address: String,
    /// When the last message from this process arrived.
    heard_at: Duration,
    duplicate: Option<Duplicate>,
}

impl Process {
    /// True if this remote server process is presumed dead, because no message has arrived from it
    /// for `GONE_AFTER`.
    fn is_gone(&self, now: Duration) -> bool {
        now >= self.heard_at + GONE_AFTER
    }
}

/// This server accepts messages from only one process for each Raft id. A `Duplicate` is a second
/// process that uses the same Raft id from another address.
#[derive(Debug)]
struct Duplicate {
    /// When `hello` arrived from a process that uses the Raft id of an already known server. If the
    /// known server's process keeps sending messages well after this time, both are running, so one
    /// of them uses a copied data directory.
    since: Duration,
    hello: Hello,
}

/// Two processes at different addresses have used the same Raft id. This enum says why: either the
/// server has moved, or its data directory was copied.
#[derive(Debug, PartialEq)]
pub(crate) enum DuplicateVerdict {
    /// The server has moved. Messages with its Raft id arrive from a new address, and no more
    /// arrive from the old one.
    Moved(Hello),
    /// Two processes with the same Raft id are running at once, so the newer one must be using a
    /// copy of the original's data directory. The string is the address of the original.
    Copy(Hello, String),
}

impl Processes {
    /// Records that a message has arrived from the server with the Raft id `server`. `process` is
    /// the random id that the sender chose at startup.
    ///
    /// Two processes can use the same Raft id, for example if a data directory was copied. The
    /// process that was heard first normally keeps the id for as long as it sends messages. Returns
    /// false if the sender is the other process, whose message must be ignored.
    pub fn hear(&mut self, server: u64, process: u64, now: Duration) -> bool {
        match self.accepted.get_mut(&server) {
            Some(current) if current.id == process => current.heard_at = now,
            // The sender uses a Raft id that belongs to a different process, `current`. Ignore the
            // sender as long as `current` is still sending messages.
            //
            // `current.duplicate` is set if this Raft id has been claimed from a second address,
            // usually by the sender. Keep ignoring the sender in that case, until
            // `Processes::decide` has worked out whether the server has moved or its data directory
            // was copied.
            Some(current) if !current.is_gone(now) || current.duplicate.is_some() => {
                return false;
            }
            _ => self.accept(server, process, UNKNOWN_ADDRESS, now),
        }
        true
    }

    /// When a server was last heard.
    pub fn heard_at(&self, server: u64) -> Option<Duration> {
        self.accepted.get(&server).map(|current| current.heard_at)
    }

    /// Returns the id of the process that currently runs the server with this Raft id, if that
    /// process has sent a message recently. If several processes claim the Raft id, this is the one
    /// whose messages are not being ignored.
    pub fn heard(&self, server: u64, now: Duration) -> Option<u64> {
        let current = self.accepted.get(&server);
        current
            .filter(|current| !current.is_gone(now))
            .map(|current| current.id)
    }

    /// Handles a `Hello` message, in which a server process describes itself. `is_direct` is false
    /// if another server has relayed the message. Returns false if the process is not accepted yet,
    /// because a different process with the same Raft id has sent messages recently.
    pub fn introduce(&mut self, hello: &Hello, is_direct: bool, now: Duration) -> bool {
        let server = hello.server.raft_id;
        let address = hello.server.address.as_str();
        match self.accepted.get_mut(&server) {
            Some(current) if current.id == hello.process => {
                current.address = address.to_owned();
                current.heard_at = now;
                return true;
            }
            Some(current) if !current.is_gone(now) => {
                // The process `current` is actively using this Raft id, and `hello` comes from a
                // different process. If a third server has relayed `hello`, the message may be an
                // old one from a process that has since been restarted. So ignore a relayed
                // message.
                if !is_direct {
                    return false;
                }
                // Two processes claim the same Raft id: `current`, and the sender of `hello`. If
                // both have the same address, the server has simply restarted, and the sender
                // replaces `current` below. Assume the same if the address of `current` is unknown,
                // because it has never sent a `Hello`.
                let is_restart = current.address == UNKNOWN_ADDRESS || current.address == address;
                if !is_restart {
                    current.duplicate = Some(Duplicate {
                        since: now,
                        hello: hello.clone(),
                    });
                    return false;
                }
            }
            // Either no process has used this Raft id yet, or the process that used it has stopped
            // sending messages.
            _ => {}
        }
        self.accept(server, hello.process, address, now);
        true
    }

    fn accept(&mut self, server: u64, id: u64, address: &str, now: Duration) {
        if self.accepted.len() >= SERVERS_MAX && !self.accepted.contains_key(&server) {
            let longest_silent = self
                .accepted
                .iter()
                .min_by_key(|(_, current)| current.heard_at);
            if let Some((&evicted, _)) = longest_silent {
                self.accepted.remove(&evicted);
            }
        }
        let address = address.to_owned();
        self.accepted.insert(
            server,
            Process {
                id,
                address,
                heard_at: now,
                duplicate: None,
            },
        );
    }

    /// Settles each case in which two processes claim one Raft id: either the server has moved to a
    /// new address, or its data directory was copied. A case that is not clear yet is left for a
    /// later call.
    ///
    /// For `Moved`, the caller passes the `Hello` to `introduce` again, which then accepts the new
    /// process.
    pub fn decide(&mut self, now: Duration) -> Vec<DuplicateVerdict> {
        let mut verdicts = Vec::new();
        for current in self.accepted.values_mut() {
            let Some(Duplicate { since, hello }) = &current.duplicate else {
                continue;
            };
            if current.is_gone(now) {
                verdicts.push(DuplicateVerdict::Moved(hello.clone()));
            } else if current.heard_at >= *since + DUPLICATE_AFTER {
                verdicts.push(DuplicateVerdict::Copy(
                    hello.clone(),
                    current.address.clone(),
                ));
            } else {
                continue;
            }
            current.duplicate = None;
        }
        verdicts
    }
}

#[cfg(test)]
mod tests {
    use tribune_state::cluster_settings::ServerRow;

    use super::*;

    const START: Duration = Duration::from_secs(100);

    fn hello(process: u64, address: &str) -> Hello {
        let server = ServerRow {
            raft_id: 1,
            address: address.to_owned(),
            ..ServerRow::default()
        };
        Hello {
            server,
            process,
            ..Hello::default()
        }
    }

    /// The process 5 runs at the address "a".
    fn running() -> Processes {
        let mut processes = Processes::default();
        assert!(processes.introduce(&hello(5, "a"), true, START));
        assert!(processes.hear(1, 5, START));
        processes
    }

    #[test]
    fn a_restarted_server_is_heard_at_once_and_its_earlier_process_no_more() {
        let mut processes = running();
        assert!(
            !processes.introduce(&hello(6, "a"), false, START),
            "it may be an old message"
        );
        assert!(processes.introduce(&hello(6, "a"), true, START));
        assert!(processes.hear(1, 6, START));
        assert!(!processes.hear(1, 5, START));
        assert_eq!(processes.decide(START + GONE_AFTER), []);
    }

    #[test]
    fn a_server_that_moved_is_heard_when_its_earlier_process_is_silent() {
        let mut processes = running();
        assert!(!processes.introduce(&hello(6, "b"), true, START));
        assert!(!processes.hear(1, 6, START));
        // The rest of what the earlier process sent.
        assert!(processes.hear(1, 5, START + DUPLICATE_AFTER / 2));
        let later = START + DUPLICATE_AFTER / 2 + GONE_AFTER;
        assert!(!processes.hear(1, 6, later), "its address would be lost");
        assert_eq!(processes.decide(later - Duration::from_millis(1)), []);
        assert_eq!(
            processes.decide(later),
            [DuplicateVerdict::Moved(hello(6, "b"))]
        );
        assert!(processes.introduce(&hello(6, "b"), true, later));
        assert!(processes.hear(1, 6, later));
    }

    #[test]
    fn a_copy_is_not_heard_while_the_first_process_runs() {
        let mut processes = running();
        assert!(!processes.introduce(&hello(6, "b"), true, START));
        for tenths in 1..100 {
            let now = START + Duration::from_millis(100 * tenths);
            assert!(processes.hear(1, 5, now));
            assert!(!processes.hear(1, 6, now));
            let expected = (now == START + DUPLICATE_AFTER)
                .then(|| DuplicateVerdict::Copy(hello(6, "b"), "a".to_owned()));
            assert_eq!(processes.decide(now), Vec::from_iter(expected));
        }
    }

    #[test]
    fn the_number_of_remembered_servers_is_limited() {
        let mut processes = running();
        for server in 2..1_000 {
            assert!(processes.hear(server, 1, START + Duration::from_secs(server)));
        }
        assert_eq!(processes.accepted.len(), SERVERS_MAX);
        assert_eq!(processes.heard_at(1), None);
        assert!(processes.heard_at(999).is_some());
    }
}
