//! Creates, loads and deletes the single ACME account that all balancers share at a CA.
//!
//! The account and its private key are stored in the KV store. A local mutex lets one task of this
//! balancer read or create it at a time, and a lock in the KV store lets only one balancer create
//! it.

use std::time::Duration;

use instant_acme::{Account, NewAccount};
use rcgen::KeyPair;
use tokio::time::sleep;
use tribune_client::txn;

use super::Transport;
use crate::error::AcmeError;
use crate::kv_storage::{Consistency, lock, read_secret, to_json};
use crate::records::{AccountSecret, Versioned};
use crate::shared::Shared;

/// How long to wait before reading the account again while another balancer is creating it.
const LOCK_PAUSE: Duration = Duration::from_millis(250);
/// The check-and-set index with which a write succeeds only if its key does not exist yet.
const ONLY_IF_ABSENT: u64 = 0;

/// Reads the ACME account, or creates it if there is none. The caller must apply a timeout.
pub(crate) async fn open(
    shared: &Shared,
    transport: &Transport,
    session: &str,
) -> Result<Versioned<Account>, AcmeError> {
    let config = &shared.config;
    let kv_key = shared.config.keys.account();
    let Versioned {
        value: mut secret,
        index,
    } = {
        let _guard = shared.account_mutex.lock().await;
        loop {
            match read_secret::<AccountSecret>(&shared.cluster, &kv_key, Consistency::Newest)
                .await?
            {
                Some(found) => break found,
                // The KV store has no ACME account yet. Create one, or pause briefly if another
                // load balancer is already creating it. Either way, the next iteration reads the KV
                // store again.
                None => create_or_pause(shared, transport, session).await?,
            }
        }
    };

    let damaged = |_| AcmeError::Damaged(kv_key.clone());
    let private_key = KeyPair::from_pem(&secret.key)
        .map_err(damaged)?
        .serialize_der();
    let url = secret.url.clone();
    let directory = config.directory.clone();
    let account = transport
        .builder()
        .from_parts(url, private_key.into(), directory)
        .await;
    let account = account.map_err(|error| transport.explain(error))?;

    if secret.email != config.email {
        let contact = contact(shared);
        match account.update_contacts(contact.as_deref().as_slice()).await {
            Ok(()) => {
                secret.email.clone_from(&config.email);
                shared.require_no_history(&kv_key).await?;
                // Store the changed email address. A failure is ignored, because a concurrent
                // certificate order may have stored it first.
                let ops = [txn::cas(&kv_key, to_json(&secret), index)];
                drop(shared.cluster.commit(&ops).await);
            }
            // The order continues, because an outdated contact address is not a reason to let a
            // certificate expire.
            Err(error) => {
                tracing::warn!(error = %transport.explain(error), "cannot change acme.email");
            }
        }
    }
    // Return the modify index of the account's KV key too. If the CA turns out not to know the
    // account, the caller deletes that key with a check-and-set on this index. Storing a new email
    // address above changes the key's index, so the deletion then does nothing. That is harmless,
    // because the next attempt to order a certificate reads the current index.
    Ok(Versioned {
        value: account,
        index,
    })
}

/// Deletes the shared ACME account from the KV store. Does nothing if the key's modify index is no
/// longer `index`, because the account may then have been replaced.
pub(crate) async fn forget(shared: &Shared, index: u64) -> Result<(), AcmeError> {
    let key = shared.config.keys.account();
    shared.require_no_history(&key).await?;
    match shared
        .cluster
        .commit(&[txn::check_index(&key, index), txn::delete(&key)])
        .await
    {
        Err(AcmeError::Conflict(_)) => Ok(()),
        outcome => outcome,
    }
}

/// Creates the account under a lock, or pauses briefly if another balancer holds the lock. The lock
/// is needed because the key for external account binding may work only once.
async fn create_or_pause(
    shared: &Shared,
    transport: &Transport,
    session: &str,
) -> Result<(), AcmeError> {
    let keys = &shared.config.keys;
    let cluster = &shared.cluster;
    shared.require_no_history(&keys.account()).await?;
    match cluster
        .commit(&[lock(&keys.account_lock(), Vec::new(), session)])
        .await
    {
        Err(AcmeError::Conflict(_)) => {
            sleep(LOCK_PAUSE).await;
            return Ok(());
        }
        outcome => outcome?,
    }

    // The block catches errors, so that the lock is released even if the creation fails.
    let created = async {
        let existing = cluster.read(&keys.account(), Consistency::Newest).await?;
        if existing.is_none() {
            let secret = create(shared, transport).await?;
            cluster
                .commit(&[txn::cas(keys.account(), to_json(&secret), ONLY_IF_ABSENT)])
                .await?;
            tracing::info!(account = secret.url, "created an account at the CA");
        }
        Ok(())
    }
    .await;

    let unlock = [
        txn::check_session(keys.account_lock(), session),
        txn::delete(keys.account_lock()),
    ];
    let unlocked = cluster.commit(&unlock).await;
    created.and(unlocked)
}

/// Registers a new account at the CA, and returns what must be stored in order to use it.
async fn create(shared: &Shared, transport: &Transport) -> Result<AccountSecret, AcmeError> {
    let config = &shared.config;
    let contact = contact(shared);
    let contact = contact.as_deref();
    let request = NewAccount {
        contact: contact.as_slice(),
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let external = config.external_account.as_ref();
    let created = transport
        .builder()
        .create(&request, config.directory.clone(), external)
        .await;
    let (account, credentials) = created.map_err(|error| transport.explain(error))?;
    let key = KeyPair::try_from(credentials.private_key())
        .map_err(|error| AcmeError::Outage(error.to_string()))?;
    let url = account.id().to_owned();
    let email = config.email.clone();
    Ok(AccountSecret {
        url,
        email,
        key: key.serialize_pem(),
    })
}

fn contact(shared: &Shared) -> Option<String> {
    shared
        .config
        .email
        .as_ref()
        .map(|email| format!("mailto:{email}"))
}
