//! Takes a server's measurements once per metrics interval: the points for the plots of the last
//! hour, and the gauges that need the disk or the leader. A request for metrics therefore never
//! waits for the disk or the leader.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tribune_api::operator::trends::ClusterPoint;
use tribune_base::task::spawn_blocking;
use tribune_cluster::{Cluster as _, ClusterStatus as _, Signal, SignalOutcome};
use tribune_http_endpoints::operator::autopilot::failure_tolerance;
use tribune_metrics::{INTERVAL, Registry, count_as_f64};
use tribune_os::clock::unix_time;
use tribune_server::{Server, keep_diagnosing, trends_of};
use tribune_state::Caller;

/// How often to ask the leader for the servers' autopilot health while any server is unhealthy. The
/// interval is short because a server that has just started always counts as unhealthy at first.
const UNHEALTHY_INTERVAL: Duration = Duration::from_secs(2);

/// Periodically measures this server, its cluster and the health of services, and records the
/// results as metrics. Runs until the future is dropped. `data_dir` is `None` if the server stores
/// nothing on disk.
pub async fn run(server: Server, registry: Registry, data_dir: Option<PathBuf>) {
    tokio::join!(
        sample_cluster(&server, &registry, data_dir),
        sample_services(&server, &registry),
        sample_autopilot(&server, &registry),
        keep_diagnosing(&server, &registry),
    );
}

/// Records the write rate, the commit time, the elections and the disk usage in each interval.
async fn sample_cluster(server: &Server, registry: &Registry, data_dir: Option<PathBuf>) {
    const NO_BASELINE: u64 = 0;
    let mut intervals = registry.intervals();
    let mut disk_gauge = None;
    // Each sample records how many writes and elections there have been since the previous sample.
    let mut previous_term = server.status().term;
    let mut previous_applied = NO_BASELINE;
    let mut previous_sample_at = Instant::now();
    while intervals.changed().await.is_ok() {
        let path = data_dir.clone();
        let disk = spawn_blocking(move || tribune_os::machine::disk(&path?).ok())
            .await
            .ok()
            .flatten();
        if let Some(disk) = &disk {
            let gauge = || registry.gauge("server.disk.used_percent", Vec::new());
            disk_gauge.get_or_insert_with(gauge).set(disk.used_percent);
        }
        let status = server.status();
        let commits = registry.last_interval("raft.commitTime");
        // Without an earlier sample to compare with, writes and elections are reported as 0.
        let has_baseline = previous_applied != NO_BASELINE;
        let mut writes = 0;
        let mut elections = 0;
        if has_baseline {
            writes = status.applied.saturating_sub(previous_applied);
            elections = status.term.saturating_sub(previous_term);
        }
        let seconds = previous_sample_at.elapsed().as_secs_f64().max(1.0);
        trends_of(server).record_cluster(ClusterPoint {
            time: unix_time().as_secs(),
            writes_per_second: rounded(count_as_f64(writes) / seconds),
            commit_ms: (commits.count > 0).then(|| rounded(commits.mean())),
            elections,
            has_leader: status.leader.is_some(),
            disk_used_percent: disk.map(|disk| rounded(disk.used_percent)),
        });
        // Take the first baseline only once a leader is known. Until then, the server may still be
        // replaying old log entries, which must not count as new writes.
        if has_baseline || status.leader.is_some() {
            previous_term = status.term;
            previous_applied = status.applied;
            previous_sample_at = Instant::now();
        }
    }
}

/// Records the health counts of the services in each interval in which the catalog has changed.
async fn sample_services(server: &Server, registry: &Registry) {
    let mut intervals = registry.intervals();
    let mut counted_index = None;
    while intervals.changed().await.is_ok() {
        let view = server.view();
        let trends = trends_of(server).clone();
        let index = view.catalog_index();
        // Record the service counts only while a leader is known. A server that has not joined the
        // cluster yet would otherwise record that all services are gone.
        if server.contact().known_leader && counted_index != Some(index) {
            counted_index = Some(index);
            let count =
                move || trends.record_services(unix_time().as_secs(), &view.health_counts());
            let _ = spawn_blocking(count).await;
        }
    }
}

/// Updates the autopilot gauges. They agree with `operator/autopilot/health`, and are 0 while there
/// is no leader.
async fn sample_autopilot(server: &Server, registry: &Registry) {
    let healthy = registry.gauge("autopilot.healthy", Vec::new());
    let tolerance = registry.gauge("autopilot.failure_tolerance", Vec::new());
    loop {
        let mut members = Vec::new();
        if server.contact().known_leader
            && let Ok(SignalOutcome::Members(reported)) = server
                .signal(Signal::Members { is_stale: false }, Caller::Server)
                .await
        {
            members = reported;
        }
        // The cluster is healthy if all of its servers are. `stable_ms` says how long a server has
        // been healthy, and is `None` for an unhealthy server.
        let is_healthy =
            !members.is_empty() && members.iter().all(|member| member.stable_ms.is_some());
        healthy.set(is_healthy.into());
        tolerance.set(count_as_f64(failure_tolerance(&members)));
        let pause = if is_healthy {
            INTERVAL
        } else {
            UNHEALTHY_INTERVAL
        };
        sleep(pause).await;
    }
}

/// Rounds to two decimal places.
fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}
