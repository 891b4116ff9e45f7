//! Tests in simulated time: small worlds, and scripted situations of bare replicas. The long ones
//! need the simulator's own profile.

#![allow(clippy::print_stdout, reason = "a failed test shows its seed")]
#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "helpers of tests count as tests"
)]

mod clocks;
mod replicas;
mod seeds;
mod worlds;
