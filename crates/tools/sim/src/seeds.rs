//! The seeds that once failed, each with its cause. Every run starts with them.

use std::time::Duration;

use crate::scenario::Scenario;
use crate::workload::{Scale, WorldName};

/// A seed that once failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedSeed {
    pub world: WorldName,
    pub seed: u64,
    pub minutes: u64,
    pub operations: u64,
    pub servers: Option<usize>,
    pub story: String,
}

impl FailedSeed {
    /// The size of the world.
    pub fn scale(&self) -> Scale {
        Scale {
            duration: Duration::from_secs(self.minutes * 60),
            operations: self.operations,
            scenario: Scenario {
                servers: self.servers,
                ..Scenario::default()
            },
        }
    }
}

/// The list of seeds.
pub const SEEDS: &str = include_str!("../seeds.txt");

/// Parses the list. A line contains the kind of world, the seed, the minutes, the operations and
/// the cause. The kind may be followed by a colon and the number of servers.
pub fn stories() -> Vec<FailedSeed> {
    SEEDS.lines().filter_map(parse).collect()
}

/// Parses one line of the list. Returns `None` for a comment, and for an empty or malformed line.
pub fn parse(line: &str) -> Option<FailedSeed> {
    let line = line.trim();
    if line.is_empty() || line.starts_with('#') {
        return None;
    }
    let mut words = line.splitn(5, char::is_whitespace);
    let kind = words.next()?;
    let (name, servers) = kind.split_once(':').unwrap_or((kind, ""));
    let world = WorldName::named(name)?;
    let servers = servers.parse().ok();
    let mut number = || words.next()?.parse().ok();
    let seed = number()?;
    let minutes = number()?;
    let operations = number()?;
    let story = words.next().unwrap_or_default().to_owned();
    Some(FailedSeed {
        world,
        seed,
        minutes,
        operations,
        servers,
        story,
    })
}
