//! Keeps a key with problems for `tribune status` up to date. A load balancer needs this only while
//! the servers refuse its reports of outcomes.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use tribune_base::task::boxed;
use tribune_diagnosis::balancers::RoutingReport;

use crate::kv_storage::{Cluster, HeldKey, to_json};
use crate::status::held_report;

/// How often a load balancer checks its routes for problems to show in `tribune status`.
const ROUTING_PAUSE: Duration = Duration::from_secs(3);

/// A background task that publishes a load balancer's problems in a KV key, where `tribune status`
/// finds them. Dropping this value stops the task. It contacts the cluster only while there is
/// something to report.
pub struct Reporter {
    /// The KV key that lists this load balancer's problems. It exists only while the balancer is
    /// running and has a problem.
    key: Arc<HeldKey>,
    /// Holds the one task. Unlike a `JoinHandle`, a `JoinSet` aborts it when dropped.
    task: JoinSet<()>,
}

impl Reporter {
    /// Spawns a task that reports the problems with a load balancer's routes to `tribune status`.
    /// `examine` is called every few seconds, and returns `None` if there are no problems.
    pub fn of_routing(
        cluster: Cluster,
        mut examine: impl FnMut() -> Option<RoutingReport> + Send + 'static,
    ) -> Reporter {
        let key = held_report(
            cluster,
            "report the trouble with its routes to `tribune status`",
        );
        Reporter::start(key, ROUTING_PAUSE, move |key| {
            key.set_report(|| examine().as_ref().map(to_json));
        })
    }

    /// Spawns a task that calls `update` repeatedly, with `pause` in between. `update` is expected
    /// to write the load balancer's current problems to the KV key `key`.
    pub(crate) fn start(
        key: HeldKey,
        pause: Duration,
        mut update: impl FnMut(&HeldKey) + Send + 'static,
    ) -> Reporter {
        let key = Arc::new(key);
        let mut task = JoinSet::new();
        let task_key = key.clone();
        task.spawn(boxed(async move {
            loop {
                update(&task_key);
                sleep(pause).await;
            }
        }));
        Reporter { key, task }
    }

    /// Stops the task, and removes the problems that it has reported from `tribune status`.
    pub async fn stop(mut self) {
        self.task.shutdown().await;
        self.key.release().await;
    }
}
