//! Scheduled backups. Every server runs this task, but only the leader makes backups.
//!
//! The cluster stores a `Schedule` with the backup interval and the time of the last backup, so
//! that the next leader can continue it. `run` drives three loops: `make_backups` makes the backups
//! and updates that schedule, while `warn_if_late` and `warn_if_none` only read it.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tribune_base::clock::{wall_ms, whole_ms};
use tribune_cluster::{Cluster as _, ClusterStatus as _, Write};
use tribune_config::RuntimeConfig;
use tribune_config::runtime::BackupConfig;
use tribune_metrics::{ComputedGauge, Registry, count_as_f64};
use tribune_server::Server;
use tribune_state::backup::{BackupCommand, Schedule};
use tribune_state::{Command, Outcome};

use super::{destination, save};

type Configs = watch::Receiver<Arc<RuntimeConfig>>;

/// How often a server checks whether it leads, and whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the leader checks whether a backup is late. It warns if the backup is late twice in a
/// row. The interval is longer than `CHECK_INTERVAL`, so that a new leader has time to start an
/// overdue backup before it would warn.
const LATE_CHECK_INTERVAL: Duration = CHECK_INTERVAL.saturating_mul(2);
/// The longest time from a backup that failed to the next attempt.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How often the log says that backups are late.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Makes scheduled backups, reports their metrics, and warns when they are late or none has ever
/// been recorded. Never returns.
pub async fn run(server: Server, configs: Configs, registry: Registry, long_work: Handle) {
    let server_for_gauges = server.clone();
    registry.compute(move |gauges| add_gauges(&server_for_gauges, gauges));
    tokio::join!(
        make_backups(&server, &configs, &registry, &long_work),
        warn_if_late(&server, &configs),
        warn_if_none(&server, &configs)
    );
}

/// Adds the gauges about scheduled backups. Does nothing if the cluster has no backup schedule.
fn add_gauges(server: &Server, gauges: &mut Vec<ComputedGauge>) {
    let Some(schedule) = server.view().backup_schedule() else {
        return;
    };
    let mut add = |name, value| {
        gauges.push(ComputedGauge {
            name,
            labels: Vec::new(),
            value,
        })
    };
    let has_succeeded = schedule.last.is_some();
    let last_success_s = if has_succeeded {
        schedule.since_ms / 1000
    } else {
        0
    };
    let age_s = wall_ms().saturating_sub(schedule.since_ms) / 1000;
    add("backup.last_success", count_as_f64(last_success_s));
    add("backup.age", count_as_f64(age_s));
    add(
        "backup.interval",
        count_as_f64(schedule.interval_ms) / 1000.0,
    );
    add("backup.late", schedule.is_late(wall_ms()).into());
}

/// While this server leads, makes each backup that is due, and updates the stored schedule.
async fn make_backups(server: &Server, configs: &Configs, registry: &Registry, long_work: &Handle) {
    // The metric `backup.failed`. It is created at the first failure, so a server on which no
    // backup has failed does not report it.
    let mut failure_counter = None;
    let mut leader_changes = server.watch_leader();
    let mut prepared_config = None::<BackupConfig>;
    let mut next_attempt_at = Instant::now();
    loop {
        let runtime_config = configs.borrow().clone();
        let config = &runtime_config.backup;
        if prepared_config.as_ref() != Some(config) {
            destination::prepare(config).await;
            prepared_config = Some(config.clone());
            next_attempt_at = Instant::now();
        }
        let stored = server.view().backup_schedule();
        let interval_ms = whole_ms(config.interval);
        // Only an explicit interval of "0s" deletes the cluster's stored backup schedule. A missing
        // `backup` block does not, because it may have been forgotten on this one server. The
        // server then needs the schedule in order to warn about overdue backups while it leads.
        let has_zero_interval = interval_ms == 0;
        let has_schedule_to_delete = has_zero_interval && is_leader_with_schedule(server);
        if !needs_timer(config, has_schedule_to_delete) {
            await_config_or_leader_change(configs, config, &mut leader_changes).await;
            continue;
        }

        // The new value of the stored schedule. `None` deletes it.
        let updated = match next_action(server, stored.as_deref(), interval_ms, next_attempt_at) {
            Action::Wait => {
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            Action::DeleteSchedule => None,
            Action::CopyInterval => stored.as_deref().map(|schedule| {
                Arc::new(Schedule {
                    interval_ms,
                    ..schedule.clone()
                })
            }),
            Action::BackUp => {
                let began = Instant::now();
                let schedule = tokio::select! {
                    schedule = attempt(server, &runtime_config, long_work, stored.as_deref()) => {
                        schedule
                    }
                    () = config_changed(configs, config) => continue,
                };
                if has_failed(&schedule) {
                    let register = || registry.counter("backup.failed", Vec::new());
                    failure_counter.get_or_insert_with(register).incr();
                }
                // Also remember locally when the next backup may start. Otherwise, if the cluster
                // failed to record this attempt, the next one would start immediately.
                next_attempt_at = began + pause_after(&schedule, config);
                Some(Arc::new(schedule))
            }
        };

        if updated != stored {
            store_schedule(server, updated).await;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// What one round of `make_backups` does.
enum Action {
    /// Do nothing, because this server does not lead, or its last attempt was too recent.
    Wait,
    /// Delete the stored schedule, because the operator has set the interval to zero.
    DeleteSchedule,
    /// Make a backup, and record the result in the stored schedule.
    BackUp,
    /// No backup is due. Copy the configured interval into the stored schedule, in case the
    /// operator has changed it.
    CopyInterval,
}

fn next_action(
    server: &Server,
    stored: Option<&Schedule>,
    interval_ms: u64,
    next_attempt_at: Instant,
) -> Action {
    let is_due = stored.is_none_or(|schedule| schedule.is_due(wall_ms(), interval_ms));
    if !server.status().is_leader {
        Action::Wait
    } else if interval_ms == 0 {
        Action::DeleteSchedule
    } else if Instant::now() < next_attempt_at {
        Action::Wait
    } else if is_due {
        Action::BackUp
    } else {
        Action::CopyInterval
    }
}

/// Whether the backup attempt that resulted in `schedule` has failed.
fn has_failed(schedule: &Schedule) -> bool {
    !schedule.error.is_empty()
}

/// Returns the time from the start of the backup attempt that resulted in `schedule` to the next.
fn pause_after(schedule: &Schedule, config: &BackupConfig) -> Duration {
    if has_failed(schedule) {
        config.interval.min(RETRY_PAUSE_MAX)
    } else {
        config.interval
    }
}

/// Replaces the stored schedule, or deletes it if `schedule` is `None`. Only logs a failure.
async fn store_schedule(server: &Server, schedule: Option<Arc<Schedule>>) {
    let command = Command::Backup(BackupCommand::Schedule(schedule));
    let error = match server.propose(command, Write::of_server()).await {
        Ok(Outcome::Refused(_)) => "a server runs an older version".to_owned(),
        Ok(_) => return,
        Err(error) => error.to_string(),
    };
    tracing::warn!(
        error,
        "cannot record the last backup: the next one may come early"
    );
}

/// Waits until the backup configuration differs from `config`.
async fn config_changed(configs: &Configs, config: &BackupConfig) {
    let mut configs = configs.clone();
    let is_closed = configs
        .wait_for(|current| current.backup != *config)
        .await
        .is_err();
    if is_closed {
        std::future::pending().await
    }
}

/// Waits until the backup configuration or the cluster's leader changes. Even with backups
/// disabled, a new leader may have to delete the stored schedule, or warn that a backup is overdue.
async fn await_config_or_leader_change(
    configs: &Configs,
    config: &BackupConfig,
    leader_changes: &mut watch::Receiver<()>,
) {
    tokio::select! {
        () = config_changed(configs, config) => {}
        Ok(()) = leader_changes.changed() => {}
    }
}

fn is_leader_with_schedule(server: &Server) -> bool {
    server.status().is_leader && server.view().backup_schedule().is_some()
}

/// Returns true if a backup loop must keep waking up on a timer: while backups are enabled, or
/// while `has_work_left` is true.
///
/// Work can be left with backups disabled, because the cluster may still store a backup schedule.
/// `make_backups` must delete that schedule if the operator has set the interval to zero, and
/// `warn_if_late` must warn if a scheduled backup is overdue.
fn needs_timer(config: &BackupConfig, has_work_left: bool) -> bool {
    is_on(config) || has_work_left
}

/// Warns if this server has backups enabled, but the cluster has never recorded one. This happens,
/// for example, if the leader's configuration has no `backup` block. The usual warning about an
/// overdue backup cannot cover this case, because it needs the time of a previous backup.
async fn warn_if_none(server: &Server, configs: &Configs) {
    loop {
        let config = configs.borrow().backup.clone();
        let change = config_changed(configs, &config);
        if !is_on(&config) {
            change.await;
            continue;
        }
        let has_timed_out = timeout(WARNING_INTERVAL, change).await.is_err();
        if has_timed_out && server.view().backup_schedule().is_none() {
            tracing::warn!("no backup is recorded: give all servers a `backup` block");
        }
    }
}

fn is_on(config: &BackupConfig) -> bool {
    (config.directory.is_some() || !config.command.is_empty()) && !config.interval.is_zero()
}

/// Tries to make one backup, and returns the schedule updated with the result.
async fn attempt(
    server: &Server,
    runtime_config: &RuntimeConfig,
    long_work: &Handle,
    previous: Option<&Schedule>,
) -> Schedule {
    let config = &runtime_config.backup;
    let interval_ms = whole_ms(config.interval);
    // The next interval is counted from `since_ms`: the start of the last successful backup or, if
    // none has succeeded yet, of the first attempt.
    let since_ms = wall_ms();
    let fresh = Schedule {
        interval_ms,
        since_ms,
        ..Schedule::default()
    };
    let saved = match timeout(config.timeout, save(server, config, long_work.clone())).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err(format!(
            "not finished within backup.timeout, {:?}",
            config.timeout
        )),
    };
    match saved {
        Ok(name) => {
            tracing::info!(name, "saved a backup");
            Schedule {
                last: Some((runtime_config.node.name.clone(), name)),
                ..fresh
            }
        }
        Err(error) => {
            tracing::error!(error, "a backup failed; trying again within a minute");

            Schedule {
                interval_ms,
                error,
                ..previous.cloned().unwrap_or(fresh)
            }
        }
    }
}

/// While this server leads, warns at intervals if the next backup is long overdue.
async fn warn_if_late(server: &Server, configs: &Configs) {
    let mut was_late = false;
    let mut leader_changes = server.watch_leader();
    loop {
        let config = configs.borrow().backup.clone();
        if !needs_timer(&config, is_leader_with_schedule(server)) {
            was_late = false;
            await_config_or_leader_change(configs, &config, &mut leader_changes).await;
            continue;
        }

        let late_schedule = server
            .view()
            .backup_schedule()
            .filter(|schedule| schedule.is_late(wall_ms()));
        let is_late = late_schedule.is_some() && server.status().is_leader;
        // Warn that a backup is overdue only if the previous iteration also found it overdue. That
        // gives a newly elected leader time to make the backup first.
        let is_still_late = was_late && is_late;
        was_late = is_late;
        if is_still_late && let Some(schedule) = late_schedule {
            tracing::warn!(
                last = schedule.last.as_ref().map(|(_, name)| name),
                error = schedule.error,
                "the backup is late: check the `backup` block of this server, or set its interval \
                 to \"0s\" to disable scheduled backups"
            );
            sleep(WARNING_INTERVAL).await;
        }
        sleep(LATE_CHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_timer_runs_while_backups_are_off() {
        for (seconds, directory, has_earlier_schedule, expected) in [
            (3600, None, false, false),
            (0, None, false, false),
            (0, Some("backups"), false, false),
            (3600, Some("backups"), false, true),
            (3600, None, true, true),
        ] {
            let interval = Duration::from_secs(seconds);
            let directory = directory.map(Into::into);
            let config = BackupConfig {
                interval,
                directory,
                command: Vec::new(),
                keep: 0,
                keep_for: Duration::ZERO,
                timeout: Duration::ZERO,
            };
            assert_eq!(
                needs_timer(&config, has_earlier_schedule),
                expected,
                "{config:?}"
            );
        }
    }
}
