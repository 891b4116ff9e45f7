//! One agent: how it starts, how an operator works with it, and how it stops.

mod jobs;
mod metrics;
mod operation;
pub mod shutdown;
mod startup;
