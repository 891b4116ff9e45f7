//! Scheduled backups, and restores into a cluster.

mod cluster;
mod refused;
mod scheduled;
