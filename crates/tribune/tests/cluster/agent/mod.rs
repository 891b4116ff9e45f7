//! One agent: how it starts, how an operator works with it, and how it stops.

mod metrics;
mod operation;
pub mod shutdown;
mod startup;
