//! Spawns the tasks that end with the agent.

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tribune_base::task::{Task, boxed};

/// Spawns `work` into `tasks`, and drops it when `shutdown` is cancelled.
pub(crate) fn spawn_until(
    shutdown: &CancellationToken,
    tasks: &mut JoinSet<()>,
    work: impl Future<Output = ()> + Send + 'static,
) {
    tasks.spawn(until(shutdown.clone(), boxed(work)));
}

fn until(shutdown: CancellationToken, work: Task) -> Task {
    boxed(async { _ = shutdown.run_until_cancelled_owned(work).await })
}
