//! Waits for something that takes a moment, such as the start of an agent.

use std::time::{Duration, Instant};

use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Repeats `attempt` until it succeeds. After `time_max`, returns its last error.
pub(super) async fn until_ok<T, E>(
    time_max: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let began = Instant::now();
    loop {
        let result = attempt().await;
        if result.is_ok() || began.elapsed() > time_max {
            return result;
        }
        sleep(POLL_INTERVAL).await;
    }
}
