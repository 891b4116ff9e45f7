//! Reads the Serf snapshot, a line-based log in which a Consul agent records the members of its
//! gossip pool.
//!
//! The clocks in the file are not needed: Tribune never asks other agents for past events.
//! Source: files of Consul 1.8.7, such as the one in `testdata`.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use tribune_ordering::Order as _;

use crate::read_file;
use crate::record::Digest;

pub const SNAPSHOT_FILE: &str = "serf/local.snapshot";
const BYTE_ORDER_MARK: char = '\u{feff}';

#[derive(Debug, Default)]
pub struct SerfSnapshot {
    /// The digest of the snapshot file, or `None` if there is no such file.
    pub digest: Option<Digest>,
    /// When Consul's agent last wrote the file. It does so at least once in each run.
    pub modified_unix_time: Option<Duration>,
    /// The live agents by name.
    agents: HashMap<String, LiveAgent>,
    /// True if Consul's agent left the gossip pool at the end of its last run.
    pub has_left: bool,
    /// The number of the first line that was not understood.
    pub unknown_line: Option<usize>,
}

/// An agent that the snapshot lists as alive. Agents sort in the order in which they were listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LiveAgent {
    line_number: usize,
    address: SocketAddr,
}

impl SerfSnapshot {
    pub fn read(consul_dir: &Path) -> io::Result<SerfSnapshot> {
        let file = consul_dir.join(SNAPSHOT_FILE);
        let Some(bytes) = read_file(&file)? else {
            return Ok(SerfSnapshot::default());
        };
        let modified_unix_time = file.metadata()?.modified()?.duration_since(UNIX_EPOCH).ok();
        Ok(SerfSnapshot {
            modified_unix_time,
            ..SerfSnapshot::parse(&bytes)
        })
    }

    fn parse(bytes: &[u8]) -> SerfSnapshot {
        let mut snapshot = SerfSnapshot {
            digest: Some(Digest::of(bytes)),
            ..Default::default()
        };
        let text = String::from_utf8_lossy(bytes);
        // Skip an incomplete last line, which a killed agent may have left behind.
        let lines = text
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'));
        for (line_number, line) in (1..).zip(lines) {
            let line = line.trim_start_matches(BYTE_ORDER_MARK).trim();
            let is_understood = snapshot.apply(line_number, line).is_some();
            if !is_understood {
                snapshot.unknown_line.get_or_insert(line_number);
            }
        }
        snapshot
    }

    /// Applies one line of the snapshot. Returns `None` if the line is not understood.
    fn apply(&mut self, line_number: usize, line: &str) -> Option<()> {
        match line.split_once(": ").unwrap_or((line, "")) {
            ("alive", agent) => {
                let (name, address) = agent.rsplit_once(' ')?;
                let address = address.parse().ok()?;
                if self.has_left {
                    // An `alive` line after a `leave` line means that the agent that wrote this
                    // file has joined a pool again. Forget the members that it knew before it left.
                    self.has_left = false;
                    self.agents.clear();
                }
                self.agents.insert(
                    name.to_owned(),
                    LiveAgent {
                        line_number,
                        address,
                    },
                );
            }
            ("not-alive", name) => {
                self.agents.remove(name);
            }
            ("leave", _) => self.has_left = true,
            ("" | "clock" | "event-clock" | "query-clock" | "coordinate", _) => {}
            _ if line.starts_with('#') => {}
            _ => return None,
        }
        Some(())
    }

    pub fn knows_agents(&self) -> bool {
        !self.agents.is_empty()
    }

    pub fn address_of(&self, node: &str) -> Option<SocketAddr> {
        self.agents.get(node).map(|agent| agent.address)
    }

    /// Returns the addresses of the other agents, starting with those that joined the gossip pool
    /// most recently. After a migration from Consul, Tribune's servers are among the newest
    /// members. This order keeps their addresses if the caller shortens the list.
    pub fn others(&self, own_name: &str) -> Vec<SocketAddr> {
        let mut others: Vec<_> = self
            .agents
            .iter()
            .filter(|(name, _)| *name != own_name)
            .map(|(_, agent)| *agent)
            .collect();
        others.order();
        others
            .into_iter()
            .rev()
            .map(|agent| agent.address)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn others(text: &str) -> Vec<String> {
        let others = SerfSnapshot::parse(text.as_bytes()).others("me");
        others.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn later_lines_override_earlier_ones() {
        let start = "\u{feff}alive: me 10.0.0.1:1\r\nalive: a b 10.0.0.2:1\nalive: c [::1]:1\n";
        assert_eq!(others(start), ["[::1]:1", "10.0.0.2:1"]);
        assert_eq!(others(&format!("{start}not-alive: a b\n")), ["[::1]:1"]);
        assert_eq!(
            others(&format!("{start}leave\nalive: d 10.0.0.4:1\n")),
            ["10.0.0.4:1"]
        );
        assert_eq!(
            others("alive: a 10.0.0.2:83"),
            [""; 0],
            "the line is incomplete"
        );
        assert!(SerfSnapshot::parse(b"leave\nclock: 3\n").has_left);
        assert_eq!(
            SerfSnapshot::parse(b"clock: 1\n# note\nalive: x\n?\n").unknown_line,
            Some(3)
        );
    }

    proptest! {
        #[test]
        fn damage_does_not_hide_later_agents(damage: Vec<u8>) {
            let bytes = [&damage[..], b"\nalive: a 10.0.0.2:8301\n"].concat();
            let address = SerfSnapshot::parse(&bytes).address_of("a");
            prop_assert_eq!(address, "10.0.0.2:8301".parse().ok());
        }
    }
}
