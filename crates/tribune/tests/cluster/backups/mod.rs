//! Scheduled backups, and restores into a cluster.

mod cluster;
mod scheduled;
