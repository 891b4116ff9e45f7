//! Orders, renews and deletes certificates, a few host names at a time.
//!
//! The load balancers share their ACME state as KV keys, and a `Snapshot` is one read of those
//! keys. From the newest snapshot, `plan` derives the *step* that is due for each host name. Each
//! step runs as a `Job` in a task of its own, and a host name has at most one job at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tribune_base::clock::{Clock, wall_ms, whole_ms};
use tribune_base::task::{TaskSet, boxed};
use tribune_client::txn;
use tribune_ordering::CollectOrdered as _;

use crate::attempt;
use crate::ca::{Transport, renewal_window};
use crate::dns::records::DnsRecords;
use crate::error::AcmeError;
use crate::kv_storage::{Consistency, RETRY_PAUSE, to_json};
use crate::loader::FILES_POLL_INTERVAL;
use crate::records::Versioned;
use crate::renewal_schedule::{EarlyRetry, NameRecord, Observations, PlanInput, Step, plan};
use crate::shared::Shared;
use crate::snapshot::Snapshot;

/// The maximum number of host names whose certificates are worked on at once. It is above 1 so that
/// one slow validation does not block the rest. It is low so that the CA gets only a few requests
/// per second.
const STEPS_AT_ONCE_MAX: usize = 4;

/// Orders, renews and deletes certificates as these steps become due. The schedule is recomputed
/// whenever the host names or the ACME state in the KV store change. Never returns.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut snapshots = shared.snapshot.subscribe();
    let mut host_names = shared.names.subscribe();
    let mut presence_status = shared.presence.status();
    let mut running = TaskSet::default();
    let mut busy_names = BTreeSet::<String>::new();
    let clock = Clock::start();
    let mut observations = Observations {
        ports: shared.config.ports.clone(),
        ..Observations::default()
    };
    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        // The session with which this load balancer takes KV locks, once it has one.
        let session = presence_status
            .borrow_and_update()
            .session()
            .map(str::to_owned);
        // Never sleep for long, because the wall clock may be changed or the machine suspended.
        let mut pause = FILES_POLL_INTERVAL;
        // Plan nothing until the KV state, the session and the wanted host names are all known.
        if let (Some(snapshot), Some(session), Some(wanted)) = (snapshot, session, shared.wanted())
        {
            let now_ms = wall_ms();
            let new_names_max = shared.config.new_names_max;
            // The KV store has a record of the certificate orders for each host name. Its
            // timestamps may come from a wrong wall clock. So also measure, on the monotonic clock,
            // how long each record has stayed unchanged.
            observations.ages.observe(&snapshot, whole_ms(clock.now()));
            shared.store.visits.set_watched(awaiting_visits(&snapshot));
            observations.visited = shared.store.visits.visited();
            let input = PlanInput {
                wanted: &wanted,
                snapshot: &snapshot,
                session: &session,
                new_names_max,
                dns: &shared.config.dns,
                observations: &observations,
            };
            let plan = plan(&input, now_ms);
            for (step, name) in plan.steps {
                if busy_names.len() >= STEPS_AT_ONCE_MAX || busy_names.contains(name) {
                    continue;
                }
                busy_names.insert(name.to_owned());
                let record = snapshot.names.get(name);
                let early_retry =
                    record.and_then(|record| observations.early_retry(name, &record.value));
                let job = Job {
                    step,
                    name: name.to_owned(),
                    snapshot: snapshot.clone(),
                    session: session.clone(),
                    early_retry,
                };
                running.spawn(boxed(job.run(shared.clone())));
            }
            if let Some(wake_ms) = plan.wake_ms {
                pause = pause.min(Duration::from_millis(wake_ms - now_ms));
            }
        }
        // Plan again when a step is due, a job has finished, or an input of the plan has changed.
        tokio::select! {
            () = sleep(pause) => {}
            // A job that panics would leave its host name in `busy_names`. That needs no handling,
            // because a panic aborts the whole process in a release build.
            Some(Ok(finished_name)) = running.join_next() => {
                busy_names.remove(&finished_name);
            }
            _ = snapshots.changed() => {}
            _ = host_names.changed() => {}
            _ = presence_status.changed() => {}
            () = shared.store.visits.first_visit() => {}
        }
    }
}

/// Returns the host names whose failed certificate order is retried early if a client connects to
/// this load balancer under that name. Such a connection suggests that the name resolves to the
/// balancer, so that the CA's validation can succeed too.
fn awaiting_visits(snapshot: &Snapshot) -> BTreeSet<&str> {
    let waiting = snapshot
        .names
        .iter()
        .filter(|(_, record)| record.value.validations.awaits_visit());
    waiting.map(|(name, _)| name.as_str()).collect_set()
}

/// Stores the error of a certificate order for the status report if only an operator can resolve
/// it, and otherwise clears the stored error. Only the first of a series of such errors is logged.
fn publish_blocking_error(shared: &Shared, outcome: &Result<(), AcmeError>) {
    let blocking_error = match outcome {
        Err(error @ (AcmeError::Denied(_) | AcmeError::History { .. })) => Some(error.clone()),
        _ => None,
    };
    let previous_error = shared.blocking_error.send_replace(blocking_error.clone());
    if previous_error.is_none()
        && let Some(error) = blocking_error
    {
        tracing::error!(%error, "a load balancer cannot order certificates");
    }
}

/// A step for one host name, such as renewing its certificate. The step was planned from
/// `snapshot`, so it uses check-and-set writes to notice if the name's KV keys have changed since.
struct Job {
    step: Step,
    name: String,
    snapshot: Arc<Snapshot>,
    session: String,
    /// Set if this is a retry before the end of the back-off. That happens when the CA could not
    /// reach the host name in the last attempt, but there are signs that it can now.
    early_retry: Option<EarlyRetry>,
}

impl Job {
    /// Carries out one piece of work for a host name, such as renewing its certificate. Returns the
    /// host name so that the caller can mark it as free again, because only one job may run for a
    /// name at a time.
    async fn run(self, shared: Arc<Shared>) -> String {
        let mut snapshots = shared.snapshot.subscribe();
        let record = self
            .snapshot
            .names
            .get(&self.name)
            .cloned()
            .unwrap_or_default();
        let outcome = match self.step {
            Step::Renew | Step::Order => {
                attempt::run(&shared, &self.name, record, self.early_retry, &self.session).await
            }
            Step::CleanUp => self.clean_up(&shared).await,
            Step::Ask => self.ask_when_to_renew(&shared, record).await,
            Step::Unlock => self.unlock(&shared).await,
            Step::Forget => self.forget(&shared, record).await,
        };

        if matches!(self.step, Step::Renew | Step::Order) {
            publish_blocking_error(&shared, &outcome);
        }

        match outcome {
            Ok(()) | Err(AcmeError::Conflict(_)) => {
                // Wait for a newer snapshot of the KV store. The old one does not show this job's
                // result, so the scheduler would start the same job again.
                let is_newer = |newest: &Option<Arc<Snapshot>>| {
                    newest
                        .as_ref()
                        .is_some_and(|newest| !Arc::ptr_eq(newest, &self.snapshot))
                };
                drop(timeout(RETRY_PAUSE, snapshots.wait_for(is_newer)).await);
            }
            Err(error) => {
                tracing::debug!(
                    name = self.name,
                    step = ?self.step,
                    %error,
                    "a step in managing a certificate failed; trying again"
                );
                sleep(RETRY_PAUSE).await;
            }
        }
        self.name
    }

    /// Asks the CA when to renew the certificate.
    ///
    /// All load balancers find this question due at the same time, but only one should ask. So each
    /// first tries to postpone the question's due time in the KV store, with a check-and-set. Only
    /// the balancer whose write succeeds goes on to ask.
    async fn ask_when_to_renew(
        &self,
        shared: &Shared,
        mut record: Versioned<NameRecord>,
    ) -> Result<(), AcmeError> {
        let key = shared.config.keys.name(&self.name);
        let Some(issued) = &mut record.value.certificate else {
            return Ok(());
        };
        let Some(id) = issued.renewal_id.clone() else {
            return Ok(());
        };
        let no_retry_after = None;
        issued.schedule_renewal_info(no_retry_after, wall_ms());
        shared
            .cluster
            .commit(&[txn::cas(&key, to_json(&record.value), record.index)])
            .await?;

        let transport = Transport::new(shared.config.trusted.clone());
        let directory = &shared.config.directory;
        let Some(window_ms) = renewal_window(&transport, directory, &id).await? else {
            return Ok(());
        };

        // Read the record again for its current modify index. Our own write has changed that index,
        // and another load balancer may have changed the record too.
        let pair = shared.cluster.read(&key, Consistency::Newest).await?;
        let mut newest: Versioned<NameRecord> = Versioned::or_default(pair.as_ref());
        let Some(issued) = &mut newest.value.certificate else {
            return Ok(());
        };
        if issued.renewal_id != Some(id) {
            // The certificate was replaced during the request, so the CA's renewal window does not
            // apply to the current one.
            return Ok(());
        }
        issued.follow_window(window_ms);
        issued.schedule_renewal_info(transport.last_response().retry_after_ms, wall_ms());
        shared
            .cluster
            .commit(&[txn::cas(&key, to_json(&newest.value), newest.index)])
            .await
    }

    /// Removes the TXT records that an earlier attempt for the host name has left behind.
    async fn clean_up(&self, shared: &Shared) -> Result<(), AcmeError> {
        let records = DnsRecords::of(shared, &self.name, &self.session);
        match (records, self.snapshot.dns_records.get(&self.name)) {
            (Some(records), Some(published)) => records.clean_up(published.index).await,
            _ => Ok(()),
        }
    }

    /// Releases the KV lock on the host name's order, which an interrupted attempt has left behind.
    async fn unlock(&self, shared: &Shared) -> Result<(), AcmeError> {
        let lock_key = shared.config.keys.order(&self.name);
        let index = self
            .snapshot
            .orders
            .get(&self.name)
            .map_or(0, |lock| lock.index);
        shared
            .cluster
            .commit(&[txn::check_index(&lock_key, index), txn::delete(&lock_key)])
            .await
    }

    /// Deletes the KV keys of a host name that no longer needs a certificate. This also frees its
    /// place in the quota `acme.max_new_certificates`, which limits how many host names get a first
    /// certificate per week.
    async fn forget(
        &self,
        shared: &Shared,
        record: Versioned<NameRecord>,
    ) -> Result<(), AcmeError> {
        let keys = &shared.config.keys;
        let name = &self.name;
        let index = record.index;
        let mut ops = vec![
            txn::check_index(keys.name(name), index),
            txn::delete(keys.name(name)),
        ];
        // The certificate and the unfinished order each contain a private key, which a deletion
        // would copy to the KV history.
        for key in [keys.certificate(name), keys.open_order(name)] {
            shared.require_no_history(&key).await?;
            ops.push(txn::delete(key));
        }
        shared.cluster.commit(&ops).await?;
        if self.snapshot.ledger.new_names_ms.contains_key(name) {
            shared.uncount_name(name).await
        } else {
            Ok(())
        }
    }
}
