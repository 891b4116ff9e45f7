//! Reports that no address in `retry_join` answers, for as long as the agent is alone.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tribune_membership::LanPool;
use tribune_reporting::{Activity, Cause, Outcomes, Part};

/// How often the agent looks at the last error of its attempts to join.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// Returns once a join is answered or the pool has another member, which ends the failure.
pub async fn report(pool: Arc<LanPool>, outcomes: Outcomes) {
    let tracker = outcomes.tracker(Activity::of(Part::Join));
    let mut members = pool.watch();
    let failures = async {
        loop {
            // Gossip passes on its errors only as text, so they prove no cause.
            if let Some(reason) = pool.why_alone() {
                tracker.failed(Cause::Unknown, &reason);
            }
            sleep(RECORD_INTERVAL).await;
        }
    };
    tokio::select! {
        () = failures => {}
        () = pool.answered() => {}
        _ = members.wait_for(|members| members.len() > 1) => {}
    }
}
