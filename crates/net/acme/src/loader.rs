//! Keeps the newest certificate of each wanted name in the balancer's store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tribune_client::txn;

use crate::cluster::{Consistency, RETRY_PAUSE, read_secret, to_json};
use crate::error::AcmeError;
use crate::records::{CertificateSecret, Versioned};
use crate::schedule::NameRecord;
use crate::shared::Shared;
use crate::snapshot::Snapshot;
use crate::store::Certificate;

/// Nothing announces that a file has started or stopped to cover a name.
pub(crate) const FILES_PAUSE: Duration = Duration::from_secs(5);

/// For each name that was read, the serial number that its record had then.
type Loaded = BTreeMap<String, Option<String>>;

/// Never returns.
pub(crate) async fn run(shared: Arc<Shared>) {
    let (mut snapshots, mut names) = (shared.snapshot.subscribe(), shared.names.subscribe());
    let mut loaded = Loaded::new();
    loop {
        let (snapshot, mut pause) = (snapshots.borrow_and_update().clone(), FILES_PAUSE);
        if let (Some(snapshot), Some(wanted)) = (snapshot, shared.wanted())
            && let Err(error) = load_all(&shared, &snapshot, &wanted, &mut loaded).await
        {
            tracing::debug!(%error, "a load balancer cannot read a certificate");
            pause = RETRY_PAUSE;
        }
        tokio::select! {
            () = sleep(pause) => {}
            _ = snapshots.changed() => {}
            _ = names.changed() => {}
        }
    }
}

async fn load_all(
    shared: &Shared,
    snapshot: &Snapshot,
    wanted: &BTreeSet<String>,
    loaded: &mut Loaded,
) -> Result<(), AcmeError> {
    loaded.retain(|name, _| wanted.contains(name));
    if !shared.store.certificates.load().keys().all(|name| wanted.contains(name)) {
        shared.store.change_certificates(&|all| all.retain(|name, _| wanted.contains(name)));
    }
    for name in wanted {
        // A deleted record asks for a new order, and the old certificate serves until then.
        let Some(record) = snapshot.names.get(name) else { continue };
        let serial = record.value.certificate.as_ref().map(|issued| issued.serial.clone());
        if loaded.get(name) != Some(&serial) {
            load(shared, name, record).await?;
            loaded.insert(name.clone(), serial);
        }
    }
    Ok(())
}

async fn load(
    shared: &Shared,
    name: &str,
    record: &Versioned<NameRecord>,
) -> Result<(), AcmeError> {
    let expected = record.value.certificate.as_ref().map(|issued| &issued.serial);
    let mut found = read(shared, name, Consistency::Any).await?;
    if expected.is_some() && found.as_ref().map(|found| &found.info.serial) != expected {
        found = read(shared, name, Consistency::Newest).await?;
    }
    if let Some(Certificate { key, .. }) = found {
        shared.store.change_certificates(&|all| drop(all.insert(name.to_owned(), key.clone())));
    } else if expected.is_some() {
        let lost = NameRecord { certificate: None, ..record.value.clone() };
        let key = shared.config.keys.name(name);
        shared.cluster.commit(&[txn::cas(key, to_json(&lost), record.index)]).await?;
        tracing::warn!(name, "the key of a certificate is missing or damaged: ordering it again");
    }
    Ok(())
}

async fn read(
    shared: &Shared,
    name: &str,
    consistency: Consistency,
) -> Result<Option<Certificate>, AcmeError> {
    let key = shared.config.keys.certificate(name);
    match read_secret::<CertificateSecret>(&shared.cluster, &key, consistency).await {
        Ok(Some(secret)) => Ok(Certificate::parse(&secret.value)),
        Ok(None) | Err(AcmeError::Damaged(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
