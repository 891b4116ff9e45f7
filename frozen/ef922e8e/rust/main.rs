//! Uses what the Rust client gained between the commits 6fa6712a and ef922e8e. Never edit this
//! program: if it fails, a change has broken the programs of users.
//!
//! `surface` is only type-checked. `live` needs a fresh `tribune agent -dev -node node1` with
//! `agent.hcl`, its address in `CONSUL_HTTP_ADDR`, and a working directory that it may write to.

mod live;
mod surface;

use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> live::Outcome {
    tokio::time::timeout(RUN_TIME_MAX, live::run()).await?
}

/// Only a program that hangs reaches this limit, even on a busy machine.
const RUN_TIME_MAX: Duration = Duration::from_secs(180);
