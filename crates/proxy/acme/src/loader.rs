//! Keeps the newest certificate of each host name both in this balancer and in the cluster's KV
//! store. The cluster has two keys for a name: the certificate itself (*stored*), and a
//! `NameRecord` with its serial number (*recorded*). The balancer's own copy is *held*. A name is
//! *wanted* if it needs a certificate from the CA, because no certificate file covers it.
//! Despite its name, `shared.store` has the held certificates, not the stored ones.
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
use tribune_routes::table::is_dns_name;
use tribune_sorted::SortedMap;

use crate::ca::order;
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

/// A mismatch, for one host name, between the certificate that the KV store lists as current and
/// the one that this load balancer has in memory.
#[derive(PartialEq, Eq)]
struct Difference {
    recorded_serial: Option<String>,
    held_serial: Option<String>,
    is_wanted: bool,
}

/// The host names for which this load balancer has already tried to reconcile its certificate with
/// the one in the KV store, each with the mismatch that it saw.
///
/// A mismatch can persist. For example, a balancer does not upload its newer certificate for a name
/// that it has stopped serving. Without this map, it would read the stored certificate again and
/// again.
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

async fn reconcile_all(
    shared: &Shared,
    snapshot: &Snapshot,
    handled: &mut HandledDifferences,
) -> Result<(), AcmeError> {
    // This is `None` until the balancer has been told its host names.
    let wanted = shared.wanted();
    if let Some(wanted) = &wanted {
        drop_expired(shared, wanted);
    }
    // `wanted` holds the host names for which this load balancer needs an ACME certificate. The
    // balancer writes certificates to the KV store only for those names. Without a working Consul
    // session, it is assumed to be unable to write, so make `wanted` empty. The balancer then still
    // reads certificates, but writes none.
    let can_write = shared.presence.status().borrow().session().is_some();
    let wanted = match wanted {
        Some(wanted) if can_write => wanted,
        _ => BTreeSet::new(),
    };
    let mut pending = differences(shared, snapshot, &wanted);
    // `pending` holds the host names whose local certificate may differ from the one in the KV
    // store. `handled` holds the names that an earlier call has already synchronised. Skip a
    // handled name unless its `Difference` has changed, for example because one side has a new
    // certificate.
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
                reconcile(shared, &name, record, difference.is_wanted)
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
        // Stop only if the cluster is unreachable. Any other error concerns a single name, and must
        // not block the remaining names.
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

/// Finds the host names for which this balancer's certificate may differ from the certificate that
/// is stored in the cluster.
fn differences(
    shared: &Shared,
    snapshot: &Snapshot,
    wanted: &BTreeSet<String>,
) -> SortedMap<String, Difference> {
    let now_ms = wall_ms();
    let unrecorded = wanted
        .iter()
        .filter(|name| !snapshot.names.contains_key(*name));
    let mut differences = SortedMap::new();
    for name in snapshot.names.keys().chain(unrecorded) {
        let record = snapshot.names.get(name);
        let is_wanted = wanted.contains(name);
        let recorded = record.and_then(|record| record.value.certificate.as_ref());
        let held = shared.store.held(name, &shared.config.directory);
        let recorded_serial = recorded.map(|recorded| &recorded.serial);
        let held_serial = held.as_ref().map(|held| &held.info().serial);
        let is_obsolete =
            !is_wanted && recorded.is_some_and(|recorded| recorded.not_after_ms < now_ms);
        if is_obsolete || !is_dns_name(name) {
            continue;
        }

        // The KV store has two entries for a host name: the certificate, and a `NameRecord` with
        // the certificate's serial number. An operator can delete the record to force a renewal,
        // and the next order then creates a record that lists no certificate. The old certificate
        // is still stored, and should be served until the new one arrives. So if there is a record
        // and this load balancer has no certificate, look in the KV store even if the record lists
        // none.
        let may_be_stored = record.is_some() && held.is_none();
        if recorded_serial != held_serial || may_be_stored {
            let difference = Difference {
                recorded_serial: recorded_serial.cloned(),
                held_serial: held_serial.cloned(),
                is_wanted,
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
    is_wanted: bool,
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
    // The certificate in the KV store is missing, damaged or older than this load balancer's own
    // copy. Repair that only if this balancer needs an ACME certificate for the host name and can
    // write to the KV store, which is what `is_wanted` means.
    if !is_wanted {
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

    // This load balancer has no copy of the certificate with which it could repair the KV store. If
    // the host name's record lists a certificate, but the KV entry with that certificate is missing
    // or damaged, the private key is lost. Remove the certificate from the record, so that a new
    // one is ordered.
    if stored.is_none() && recorded_serial.is_some() {
        let record_without_certificate = NameRecord {
            certificate: None,
            has_lost_key: true,
            ..record
        };
        let key = shared.config.keys.name(name);
        shared
            .cluster
            .commit(&[txn::cas(key, to_json(&record_without_certificate), index)])
            .await?;
        tracing::warn!(
            name,
            "the key of a certificate is missing or damaged: ordering it again"
        );
    }
    Ok(())
}

/// Writes this load balancer's unexpired certificate for `name` to the KV store, if the certificate
/// there is older or missing, as after a restore. Also updates `record`, the separate KV entry that
/// describes the certificate and schedules its renewal. Returns true if it wrote the certificate.
///
/// A missing `record` alone is not repaired, because an operator deletes that entry on purpose to
/// force a renewal.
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
    // The KV entry that is overwritten below contains a private key. Overwriting an entry normally
    // copies its old value to the KV history, so first make sure that the history is off for this
    // entry.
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
            let shared = Arc::new(Shared::start(Config::example(), store.clone(), cluster));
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
