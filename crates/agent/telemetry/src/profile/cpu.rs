//! Where the process spends its processor time.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tribune_base::task::spawn_blocking;
use tribune_os::profile::Sampler;

use super::Profile;

/// How often the stack samples that the sampler has recorded are added up.
const COUNT_INTERVAL: Duration = Duration::from_millis(100);

/// Samples the call stacks of this process for `duration`, and returns the CPU profile.
///
/// # Errors
/// If another CPU profile is already being recorded.
pub async fn profile(duration: Duration) -> io::Result<Profile> {
    let mut sampler = Sampler::start()?;
    let end = Instant::now() + duration;
    while Instant::now() < end {
        sleep_until(end.min(Instant::now() + COUNT_INTERVAL)).await;
        sampler.count();
    }
    let samples = spawn_blocking(|| sampler.finish()).await?;
    Ok(Profile {
        kind: ("cpu", "nanoseconds"),
        duration,
        samples,
    })
}
