//! The task that samples a process's outcomes and sends its reports.

use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tribune_base::task::BoxFuture;
use tribune_outcomes::{Delivery, REPORT_INTERVAL, Report, Reporter, SAMPLE_INTERVAL, Schedule};

use crate::registry::Outcomes;

/// How long to wait before trying again, if the servers are too old for reports or have no room.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

/// Samples `outcomes` and sends their reports with `send`, until the future is dropped.
pub async fn keep_reporting<'a>(
    outcomes: &Outcomes,
    reporter: &Reporter,
    send: &(dyn Fn(Report) -> BoxFuture<'a, Delivery> + Sync),
) {
    tokio::join!(
        keep_sampling(outcomes),
        keep_sending(outcomes, reporter, send)
    );
}

async fn keep_sampling(outcomes: &Outcomes) {
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        outcomes.sample();
    }
}

async fn keep_sending<'a>(
    outcomes: &Outcomes,
    reporter: &Reporter,
    send: &(dyn Fn(Report) -> BoxFuture<'a, Delivery> + Sync),
) {
    let mut schedule = Schedule::default();
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        let now = outcomes.now();
        let report = outcomes.report(reporter.clone());
        if !schedule.is_due(now, &report) {
            continue;
        }
        // Stop waiting once the next report is due, because that one makes this report useless.
        let delivery = timeout(REPORT_INTERVAL, send(report.clone())).await;
        let delivery = delivery.unwrap_or(Delivery::Failed);
        let failing = report.failing().count();
        tracing::debug!(failing, ?delivery, "sent a report of outcomes");
        if delivery != Delivery::Failed {
            outcomes.set_reports_refused(delivery == Delivery::Refused);
        }
        match delivery {
            Delivery::Accepted => schedule.record_delivery(now, &report),
            Delivery::Failed => {}
            // An empty report only clears an earlier one, so it is not retried.
            Delivery::Refused if !report.promises_another() => {
                schedule.record_delivery(now, &report);
            }
            // A `tribune lb` process gets the questions of `tribune why url` in the responses to
            // its reports. So keep reporting at the usual interval if there is a balancer.
            Delivery::Refused if !report.balancers.is_empty() => sleep(REPORT_INTERVAL).await,
            Delivery::Refused => sleep(REFUSAL_PAUSE).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tribune_outcomes::balancer::BalancerState;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_balancer_keeps_its_pace_while_its_reports_are_refused() {
        let outcomes = Outcomes::default();
        outcomes.set_balancer(BalancerState::default());
        let sent = AtomicUsize::new(0);
        let refuse = |_| -> BoxFuture<'static, Delivery> {
            sent.fetch_add(1, Ordering::Relaxed);
            Box::pin(async { Delivery::Refused })
        };
        let reporter = Reporter::default();
        let reporting = keep_reporting(&outcomes, &reporter, &refuse);
        let _ = timeout(REPORT_INTERVAL * 3 + SAMPLE_INTERVAL, reporting).await;
        assert_eq!(sent.load(Ordering::Relaxed), 4);
    }
}
