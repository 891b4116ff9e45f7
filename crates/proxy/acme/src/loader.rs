//! Keeps the newest certificate of each host name both in this balancer and in the cluster's KV
//! store. `differences` finds the names to look at, and `reconcile` copies the newer certificate.
//!
//! - *Held*: the certificate in this balancer's memory, which is `shared.store`.
//! - *Stored*: the certificate in the KV store.
//! - *Recorded*: the serial number in the name's `NameRecord`, a second key in the KV store.
//! - *Wanted*: a name that needs a certificate from the CA, because no file or wildcard covers it.
//!
//! Every certificate that has not expired is loaded, even if no route uses it. A client therefore
//! gets an HTTP status instead of a failed handshake while a service is being redeployed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tribune_base::clock::{now_s, wall_ms};
use tribune_base::task::join_all;
use tribune_client::txn;
use tribune_sorted::SortedMap;

use crate::ca::order;
use crate::dns::wildcards::is_certificate_name;
use crate::error::AcmeError;
use crate::kv_storage::{Consistency, RETRY_PAUSE, to_json};
use crate::records::Versioned;
use crate::renewal_schedule::NameRecord;
use crate::shared::Shared;
use crate::snapshot::Snapshot;
use crate::store::HeldCertificate;

/// How often to poll which names the certificate files cover, since no event announces a change.
pub(crate) const FILES_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How many certificates are read concurrently. There may be thousands to read at startup, and
/// handshakes wait for them.
const READS_AT_ONCE_MAX: usize = 16;

/// How the certificate that the KV store records for a host name differs from the one that this
/// load balancer holds in memory.
#[derive(PartialEq, Eq)]
struct Difference {
    recorded_serial: Option<String>,
    held_serial: Option<String>,
    /// True if this balancer may write its own certificate to the KV store, should the stored one
    /// be missing, damaged or older. A balancer does that only for host names for which it needs an
    /// ACME certificate, and only while it can write to the store.
    may_repair: bool,
}

/// The host names whose certificates this load balancer has already synchronised with the KV store.
/// Each value says how the balancer's certificate differed from the one recorded in the store.
///
/// A difference can persist, as when a balancer has a newer certificate for a name that it has
/// stopped serving. Without this map, it would read the stored certificate again and again.
type HandledDifferences = SortedMap<String, Difference>;

/// Synchronises this balancer's certificates with those in the cluster, whenever either may have
/// changed. Never returns.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut snapshots = shared.snapshot.subscribe();
    let mut names = shared.names.subscribe();
    let mut handled = HandledDifferences::new();
    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        let mut pause = FILES_POLL_INTERVAL;
        if let Some(snapshot) = snapshot {
            let outcome = reconcile_all(&shared, &snapshot, &mut handled).await;
            // At startup, TLS handshakes wait for the certificates to be loaded. Keep them waiting
            // only while the cluster is unreachable. Any other error, such as a missing permission,
            // is not solved by waiting.
            if !matches!(outcome, Err(AcmeError::Cluster(_))) {
                shared.store.end_loading();
            }
            if let Err(error) = outcome {
                tracing::debug!(%error, "a load balancer cannot read or store a certificate");
                pause = RETRY_PAUSE;
            }
        }
        tokio::select! {
            () = sleep(pause) => {}
            _ = snapshots.changed() => {}
            _ = names.changed() => {}
        }
    }
}

/// Finds the host names whose certificate may differ between this balancer and the KV store, and
/// synchronises them in batches. Skips the differences that `handled` lists as already dealt with.
async fn reconcile_all(
    shared: &Shared,
    snapshot: &Snapshot,
    handled: &mut HandledDifferences,
) -> Result<(), AcmeError> {
    // This is `None` until the balancer's host names have been set.
    let wanted = shared.wanted();
    if let Some(wanted) = &wanted {
        drop_expired(shared, wanted);
    }
    // If the KV store has lost a certificate, this balancer may write its own copy back. It does so
    // only for the host names for which it needs an ACME certificate. Without a working session it
    // is assumed to be unable to write, so it only reads certificates.
    let can_write = shared.presence.status().borrow().session().is_some();
    let repairable = match wanted {
        Some(wanted) if can_write => wanted,
        _ => BTreeSet::new(),
    };
    let mut pending = differences(shared, snapshot, &repairable);
    // `pending` lists the host names whose certificate may differ between this balancer and the KV
    // store. `handled` lists the differences that earlier calls have dealt with. Forget those that
    // have since changed or ended, and skip the host names of the others.
    handled.retain(|name, difference| pending.get(name) == Some(difference));
    pending.retain(|name, _| !handled.contains_key(name));

    let mut pending = pending.into_iter().peekable();
    let mut outcome = Ok(());
    while pending.peek().is_some() {
        let batch = pending
            .by_ref()
            .take(READS_AT_ONCE_MAX)
            .map(|(name, difference)| async move {
                let record = snapshot.names.get(&name).cloned().unwrap_or_default();
                reconcile(shared, &name, record, difference.may_repair)
                    .await
                    .map(|()| (name, difference))
            });
        for result in join_all(batch).await {
            match result {
                Ok((name, difference)) => {
                    handled.insert(name, difference);
                }
                Err(error) => outcome = Err(error),
            }
        }
        // Stop only if the batch's last error says that the cluster is unreachable. Any other error
        // may concern only a single name, and must not block the remaining names.
        if matches!(outcome, Err(AcmeError::Cluster(_))) {
            break;
        }
    }
    outcome
}

/// Removes the expired certificates that no route needs. A name that still needs an ACME
/// certificate (`wanted`) keeps its expired one. Clients then see the clear error "certificate has
/// expired", instead of a handshake that fails without explanation.
fn drop_expired(shared: &Shared, wanted: &BTreeSet<String>) {
    let now_s = now_s();
    let stays = |name: &String, held: &HeldCertificate| {
        now_s <= held.info().not_after_s || wanted.contains(name)
    };
    let all_stay = shared
        .store
        .certificates
        .load()
        .iter()
        .all(|(name, held)| stays(name, held));
    if !all_stay {
        shared.store.change_certificates(&|certificates| {
            certificates.retain(|name, held| stays(name, held))
        });
    }
}

/// Finds the host names for which this balancer's certificate may differ from the stored one.
/// `repairable` holds the names for which this balancer may write to the KV store.
fn differences(
    shared: &Shared,
    snapshot: &Snapshot,
    repairable: &BTreeSet<String>,
) -> SortedMap<String, Difference> {
    let now_ms = wall_ms();
    let unrecorded = repairable
        .iter()
        .filter(|name| !snapshot.names.contains_key(*name));
    let mut differences = SortedMap::new();
    for name in snapshot.names.keys().chain(unrecorded) {
        let record = snapshot.names.get(name);
        let may_repair = repairable.contains(name);
        let recorded = record.and_then(|record| record.value.certificate.as_ref());
        let held = shared.store.held(name, &shared.config.directory);
        let recorded_serial = recorded.map(|recorded| &recorded.serial);
        let held_serial = held.as_ref().map(|held| &held.info().serial);
        // Do not load an expired certificate unless this balancer needs one for the name, because
        // `drop_expired` would remove it right away. For a name that is in use, an expired
        // certificate gives clients a clearer error than none.
        let is_expired_and_not_needed =
            !may_repair && recorded.is_some_and(|recorded| recorded.not_after_ms < now_ms);
        if is_expired_and_not_needed || !is_certificate_name(name) {
            continue;
        }

        // A certificate may be stored although the name's record lists none. If an operator deletes
        // the record to force a renewal, the new order creates a record without a certificate. The
        // old certificate should be served until the new one arrives.
        let may_be_stored_unrecorded = record.is_some() && held.is_none();
        if recorded_serial != held_serial || may_be_stored_unrecorded {
            let difference = Difference {
                recorded_serial: recorded_serial.cloned(),
                held_serial: held_serial.cloned(),
                may_repair,
            };
            differences.insert(name.clone(), difference);
        }
    }
    differences
}

/// Synchronises the certificate of one host name between this balancer and the KV store, by copying
/// the newer one to the other side.
///
/// If `record` refers to a certificate that both sides have lost, this removes the reference, so
/// that a new certificate is ordered.
async fn reconcile(
    shared: &Shared,
    name: &str,
    Versioned {
        value: record,
        index,
    }: Versioned<NameRecord>,
    may_repair: bool,
) -> Result<(), AcmeError> {
    let recorded_serial = record.certificate.as_ref().map(|recorded| &recorded.serial);
    // Try a stale read first. If it does not return the certificate whose serial number is in
    // `record`, read again from the leader.
    let mut stored = read_stored(shared, name, Consistency::Any).await?.value;
    if recorded_serial.is_some()
        && stored.as_ref().map(|stored| &stored.info().serial) != recorded_serial
    {
        stored = read_stored(shared, name, Consistency::Newest).await?.value;
    }

    let held = shared.store.held(name, &shared.config.directory);
    if let Some(stored) = &stored
        && !held.is_some_and(|held| held.is_newer_than(stored))
    {
        shared.store.change_certificates(&|certificates| {
            certificates.insert(name.to_owned(), stored.clone());
        });
        return Ok(());
    }
    // The stored certificate is missing, damaged or older than this balancer's own copy.
    if !may_repair {
        return Ok(());
    }
    let current = Versioned {
        value: &record,
        index,
    };
    let was_written_back = write_back(shared, name, current).await?;
    if was_written_back {
        return Ok(());
    }

    // This balancer had no suitable certificate to write to the KV store. If `record` lists a
    // certificate that we did not find in the store, then its private key is lost too, because both
    // are stored together. Record the loss, so that a new certificate is ordered.
    let is_key_lost = stored.is_none() && recorded_serial.is_some();
    if is_key_lost {
        let outdated = Versioned {
            value: record,
            index,
        };
        record_lost_key(shared, name, outdated).await?;
    }
    Ok(())
}

/// Removes the certificate from the `record` of `name`, so that a new one is ordered. The write
/// fails if the record has changed meanwhile, as when another balancer has stored a certificate.
async fn record_lost_key(
    shared: &Shared,
    name: &str,
    record: Versioned<NameRecord>,
) -> Result<(), AcmeError> {
    let without_certificate = NameRecord {
        certificate: None,
        has_lost_key: true,
        ..record.value
    };
    let key = shared.config.keys.name(name);
    shared
        .cluster
        .commit(&[txn::cas(key, to_json(&without_certificate), record.index)])
        .await?;
    tracing::warn!(
        name,
        "the key of a certificate is missing or damaged: ordering it again"
    );
    Ok(())
}

/// Writes this load balancer's certificate for `name` to the KV store, if the certificate there is
/// older or missing, as after a restore. Also updates `record`, the separate KV entry that
/// describes the certificate and schedules its renewal.
///
/// Returns false, and writes nothing, if this balancer holds no unexpired certificate, or if the
/// stored one is at least as new. A missing `record` alone is not repaired, because an operator
/// deletes that entry on purpose to force a renewal.
pub(crate) async fn write_back(
    shared: &Shared,
    name: &str,
    record: Versioned<&NameRecord>,
) -> Result<bool, AcmeError> {
    let held = shared.store.held(name, &shared.config.directory);
    let Some(held) = held.filter(|held| now_s() < held.info().not_after_s) else {
        return Ok(false);
    };
    let stored = read_stored(shared, name, Consistency::Newest).await?;
    if stored
        .value
        .is_some_and(|stored| !held.is_newer_than(&stored))
    {
        return Ok(false);
    }
    // Schedule the renewal from the start of the certificate's validity. Using the current time
    // would treat this old certificate as newly issued, and could delay its renewal.
    let start_ms = u64::try_from(held.info().not_before_s)
        .unwrap_or_default()
        .saturating_mul(1000);
    let mut new_record = record.value.clone();
    new_record.succeed(order::describe(&held.secret, start_ms)?);
    let keys = &shared.config.keys;
    // Overwriting the stored certificate must not copy its private key to the KV history.
    shared.require_no_history(&keys.certificate(name)).await?;
    let ops = [
        txn::cas(keys.certificate(name), to_json(&held.secret), stored.index),
        txn::cas(keys.name(name), to_json(&new_record), record.index),
    ];
    shared.cluster.commit(&ops).await?;
    tracing::info!(
        name,
        "stored a certificate again, since the cluster had an older one or none"
    );
    Ok(true)
}

/// Reads the certificate of a name from the cluster. The value is `None` if the KV key is missing
/// or damaged.
async fn read_stored(
    shared: &Shared,
    name: &str,
    consistency: Consistency,
) -> Result<Versioned<Option<Arc<HeldCertificate>>>, AcmeError> {
    let pair = shared
        .cluster
        .read(&shared.config.keys.certificate(name), consistency)
        .await?;
    Ok(pair.map_or_else(Versioned::default, |pair| Versioned {
        value: HeldCertificate::parse(&pair.value.0, &shared.config.directory),
        index: pair.modify_index,
    }))
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use tribune_cert_store::Issuer as _;
    use tribune_client::raw::Fetched;

    use super::*;
    use crate::config::Config;
    use crate::dns::solver::tests::UnusedSolver;
    use crate::kv_storage::Cluster;
    use crate::store::Store;

    #[tokio::test(start_paused = true)]
    async fn a_handshake_waits_for_a_cluster_that_fails_but_not_for_one_that_refuses() {
        for (status, expected_s) in [(500, 10), (403, 0)] {
            let cluster = Cluster::new(move |_| async move {
                Ok(Fetched {
                    status,
                    index: 0,
                    is_filtered: false,
                    body: "".into(),
                })
            });
            let store = Store::attach(&Arc::default());
            store.begin_loading();
            let shared = Arc::new(Shared::start(
                Config::example(),
                store.clone(),
                cluster,
                Arc::new(UnusedSolver),
            ));
            let names = [("a.test".to_owned(), Versioned::default())]
                .into_iter()
                .collect();
            shared.snapshot.send_replace(Some(Arc::new(Snapshot {
                names,
                ..Snapshot::default()
            })));
            let began = Instant::now();
            tokio::select! {
                () = run(shared) => {}
                () = store.wait_for("b.test") => {}
            }
            assert_eq!(began.elapsed().as_secs(), expected_s, "{status}");
        }
    }
}
