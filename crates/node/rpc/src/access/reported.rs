//! Remembers which refusals are in the log, so that a peer that keeps trying cannot fill it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// A refused address is reported again after this time.
const REPORT_AGAIN_AFTER: Duration = Duration::from_secs(600);
/// The maximum number of refusals that are remembered as reported.
const REPORTED_MAX: usize = 256;

/// The addresses that the log has named, with the reason and the time.
#[derive(Debug, Default)]
pub struct ReportedAddresses(HashMap<(IpAddr, String), Instant>);

impl ReportedAddresses {
    /// True if the log must name an address now, and not again for a while for this reason.
    pub fn claim_report(&mut self, address: IpAddr, why: &str) -> bool {
        self.0.retain(|_, at| at.elapsed() < REPORT_AGAIN_AFTER);
        let key = (address, why.to_owned());
        self.0.len() < REPORTED_MAX
            && !self.0.contains_key(&key)
            && self.0.insert(key, Instant::now()).is_none()
    }
}
