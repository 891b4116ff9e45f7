//! Tables of the settings and requests that the CA accepts, and the roots that they need.

#![allow(clippy::unwrap_used, reason = "helpers of tests count as tests")]

mod settings;
mod signing;

use std::time::Duration;

use tribune_pki::{CertificateInfo, built_in};
use tribune_state::mesh_ca::CaRoot;

const HOUR: Duration = Duration::from_hours(1);
const CLUSTER: &str = "11111111-2222-3333-4444-555555555555";
const OTHER_CLUSTER: &str = "99999999-2222-3333-4444-555555555555";

/// A value must equal the expected one, and an error must contain the expected text.
#[track_caller]
fn assert_outcome(case: &str, found: Result<String, String>, expected: Result<&str, &str>) {
    let is_expected = match (&found, expected) {
        (Ok(value), Ok(expected_value)) => value == expected_value,
        (Err(error), Err(part)) => error.contains(part),
        _ => false,
    };
    assert!(
        is_expected,
        "{case}: expected {expected:?}, found {found:?}"
    );
}

fn root_of(cluster: &str) -> CaRoot {
    built_in::new_root(cluster.parse().unwrap(), 24 * HOUR).unwrap()
}

fn info(pem: &str) -> CertificateInfo {
    CertificateInfo::parse_pem(pem.as_bytes()).remove(0)
}
