//! Remembers which refusals are in the log, so that a peer that keeps trying cannot fill it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// A refused address is reported again after this time.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(600);
/// The maximum number of recently logged refusals to remember. While this many are remembered,
/// further refusals are not logged.
const REPORTED_MAX: usize = 256;

/// The addresses whose refusal was logged recently, each with the reason and the time.
#[derive(Debug, Default)]
pub struct ReportedAddresses(HashMap<(IpAddr, String), Instant>);

impl ReportedAddresses {
    /// Returns true if this refusal should be logged now, and then suppresses the same address and
    /// reason for `REPORT_AGAIN_AFTER`.
    pub fn claim_report(&mut self, address: IpAddr, reason: &str) -> bool {
        self.0.retain(|_, at| at.elapsed() < REPORT_AGAIN_AFTER);
        let key = (address, reason.to_owned());
        if self.0.len() >= REPORTED_MAX || self.0.contains_key(&key) {
            return false;
        }
        self.0.insert(key, Instant::now());
        true
    }
}
