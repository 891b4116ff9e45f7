//! Locks and semaphores, through the commands and through the Rust client.

mod failover;
pub mod lock_and_run;
mod semaphore;
