//! The rules of every agent's world, one in each file. A rule checks observations and refuses some.
//! No rule reads the state of the agent's core: they see its effects, the catalog, and what is
//! restored from the disk.

pub mod converges;
pub mod critical_time;
pub mod foreign;
pub mod journal;
pub mod read_your_writes;
pub mod reboot;
pub mod removal_time;
pub mod restart;
pub mod result;
pub mod zombie;

pub use crate::violation::{RuleResult, Violation, hold};

/// The rules that keep data.
#[derive(Debug, Default)]
pub struct Rules {
    pub foreign: foreign::Foreign,
    pub zombie: zombie::Zombies,
}
