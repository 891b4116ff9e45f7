//! What every kind of world offers to the code that runs it.

use std::time::Duration;

use crate::stats::Stats;
use crate::trace::Trace;
use crate::violation::RuleResult;

/// A world of any kind.
pub trait Simulated {
    /// Runs the world to its end.
    ///
    /// # Errors
    /// The first broken rule.
    fn run(&mut self) -> RuleResult;
    /// The virtual time.
    fn now(&self) -> Duration;
    fn stats(&mut self) -> &mut Stats;
    fn trace(&mut self) -> &mut Trace;
    /// The names and lengths of the files on its disk.
    fn files(&self) -> Vec<(String, u64)>;
}
