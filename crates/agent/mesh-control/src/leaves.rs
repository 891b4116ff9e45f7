//! The leaf certificates of this agent's services. A certificate is renewed only while somebody
//! asks or waits for it. A *leaf* is the certificate with which a service identifies itself in the
//! mesh, and a `Trust` is the set of CA roots that verify leaves.
//!
//! Each certificate is cached in a `Slot`. Requests for it take turns at the slot's `renewal` lock,
//! so only one of them has a new certificate signed. The others learn of it from a watch channel.
//!
//! Invariants: the agent makes the key, and no server sees it. A certificate that is not valid
//! by the agent's clock never replaces one that has not expired.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tribune_base::clock::{now_s, sleep_during, wall_ms, whole_ms};
use tribune_base::entropy::random_u64;
use tribune_base::task::{BoxFuture, Task, boxed};
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::{LeafRequest, MeshCall, MeshOutcome};
use tribune_cluster::shared_answer::Rows;
use tribune_mesh_control_core::Renewal;
use tribune_pki::{CertificateInfo, EarlyCertificate, Validity, WrongDate, built_in, keys};
use tribune_state::acl::Resource;
use tribune_state::cache::Cache;
use tribune_state::mesh_ca::Trust;
use tribune_state::{Caller, Index, Permissions, Query, Secret, query};

use crate::{ControlError, MeshControl};

/// How long a signing request is retried while the server is at its rate limit.
const BUSY_TIME_MAX: Duration = Duration::from_secs(60);
/// The maximum number of leaf certificates in the cache. When the cache is full, it evicts up to
/// half of them at once. The remaining half is still enough for all services of one machine.
const LEAVES_MAX: usize = 8192;
/// Certificate renewals are normally spread over a random delay. With this value as the longest
/// delay, a certificate is renewed at once.
const RENEW_AT_ONCE_MS: u64 = 0;

/// The certificate that a service should use now, and the CA roots that it should trust.
pub struct CurrentLeaf {
    pub leaf: Arc<Leaf>,
    /// True if this call has replaced the service's certificate, with a freshly signed one or with
    /// one that was held back until it became valid.
    pub is_new: bool,
    pub trust: Trust,
    /// Why `leaf` has not been renewed, although that is due.
    pub renewal_error: Option<ControlError>,
    /// Completes when the leaf certificate or the CA roots may have changed.
    pub change: Task,
}

pub struct Leaf {
    /// The certificate and the intermediate certificates above it, in PEM.
    pub chain: String,
    pub key: Secret<String>,
    pub info: CertificateInfo,
    /// The index for blocking queries. It rises with each renewal.
    pub index: u64,
    /// When the certificate can be used. Unlike the dates in `info`, this starts no earlier than
    /// the validity of the intermediate signer.
    validity: Validity,
    /// The CA roots at the time of signing.
    signed_under: Trust,
    /// The Raft index at the time of signing.
    signed_at: Index,
}

#[derive(Default)]
pub(crate) struct Leaves(Mutex<Cache<CacheKey, Arc<Slot>, LEAVES_MAX>>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct CacheKey {
    service: String,
    host_names: Vec<String>,
    /// A hash of the caller's ACL token, set only if ACLs are disabled on this agent. The servers
    /// may still enforce ACLs, so one token must not get a certificate that was signed for another.
    token_digest: Option<[u8; 32]>,
}

#[derive(Default)]
struct Slot {
    leaf: watch::Sender<Option<Arc<Leaf>>>,
    /// The renewal schedule. Only the holder of this lock may renew the certificate.
    renewal: tokio::sync::Mutex<Renewal>,
    /// Stores a newly signed certificate that is not valid yet by this machine's clock. If the
    /// clock is behind, each fresh certificate seems to start in the future. A later renewal can
    /// then use the stored one, which has become valid in the meantime.
    early: Mutex<EarlyCertificate<Arc<Leaf>>>,
    /// The error of the last attempt to renew the certificate, or `None` if that succeeded.
    renewal_error: watch::Sender<Option<ControlError>>,
}

/// Returns the certificate of a service, and first has a new one signed if that is due.
///
/// # Errors
/// Fails if the caller may not act for the service, or if signing fails and there is no valid
/// certificate to fall back on.
pub fn current<'a>(
    control: &'a MeshControl,
    caller: &'a Caller,
    service: &'a str,
    host_names: &'a [String],
) -> BoxFuture<'a, Result<CurrentLeaf, ControlError>> {
    Box::pin(async move {
        let may_act =
            |permissions: &Permissions| permissions.allows(Resource::Service.write(service));
        let permissions = control.permissions_renewed_unless(caller, may_act).await?;
        permissions.require(Resource::Service.write(service))?;
        let are_acls_off = permissions == Permissions::All;
        let token_digest = are_acls_off.then(|| caller.digest());
        let cache_key = CacheKey {
            service: service.to_owned(),
            host_names: host_names.to_vec(),
            token_digest,
        };
        let slot = control.memory.leaves.slot(&cache_key);
        let roots = control.read(&Caller::Anonymous, query::trust()).await?;

        let mut renewal = slot.renewal.lock().await;
        let old = slot.leaf.borrow().clone().filter(|old| !old.has_expired());
        if let Some(old) = &old {
            follow_root(&mut renewal, control, old, &old.newest_trust(&roots)).await;
        }
        let (leaf, is_new) = match old {
            Some(old) if !renewal.is_due(wall_ms()) => (old, false),
            old => match sign_and_adopt(control, caller, &cache_key, &slot).await {
                Ok(leaf) => {
                    schedule_next_renewal(&mut renewal, service, &leaf);
                    slot.renewal_error.send_replace(None);
                    (leaf, true)
                }
                Err(error) => {
                    let kept = keep_old_leaf(&mut renewal, service, old, error.clone())?;
                    slot.renewal_error.send_replace(Some(error));
                    (kept, false)
                }
            },
        };

        let change = next_change(control, &roots, &renewal, &slot);
        let renewal_error = slot.renewal_error.borrow().clone();
        Ok(CurrentLeaf {
            renewal_error,
            trust: leaf.newest_trust(&roots),
            leaf,
            is_new,
            change,
        })
    })
}

/// Returns a task that completes when the CA roots change, the certificate's renewal is due, or
/// another request has renewed it.
fn next_change(control: &MeshControl, roots: &Rows<Trust>, renewal: &Renewal, slot: &Slot) -> Task {
    let new_roots = control.change(&Caller::Anonymous, Query::Trust, roots.shared());
    let renewal_due = sleep_during(renewal.waiting_period_ms());
    let mut renewed_by_others = slot.leaf.subscribe();
    boxed(async move {
        tokio::select! {
            () = new_roots => {}
            () = renewal_due => {}
            Ok(()) = renewed_by_others.changed() => {}
        }
    })
}

/// Brings the renewal forward if the active CA root has changed. If the root that signed the
/// certificate is no longer trusted at all, the certificate is renewed at once.
async fn follow_root(renewal: &mut Renewal, control: &MeshControl, leaf: &Leaf, trust: &Trust) {
    if !renewal.knows_root(active_root_id(trust)) {
        let is_still_trusted = trust
            .roots
            .iter()
            .any(|root| root.id == active_root_id(&leaf.signed_under));
        // Renew at a random time within the servers' `rotation_spread`, so that they do not get all
        // signing requests at once. There is no delay if peers already reject the certificate, or
        // if the length of the spread is unknown because no server answers.
        let spread_ms = match control.server_status().await {
            Ok(status) if is_still_trusted => whole_ms(status.rotation_spread),
            Ok(_) | Err(_) => RENEW_AT_ONCE_MS,
        };
        renewal.follow_root(active_root_id(trust), spread_ms, wall_ms(), random_u64());
    }
}

/// Starts a fresh renewal schedule for a certificate that has just come into use.
fn schedule_next_renewal(renewal: &mut Renewal, service: &str, new_leaf: &Leaf) {
    let root_id = active_root_id(&new_leaf.signed_under);
    *renewal = Renewal::after_signing(root_id, new_leaf.end_s(), wall_ms(), random_u64());
    if !new_leaf.validity.contains(now_s()) {
        retry_for_early_leaf(renewal, service);
    }
}

/// Schedules another signing after a short pause, instead of at the usual renewal time, because the
/// service's certificate is not valid yet by this machine's clock.
fn retry_for_early_leaf(renewal: &mut Renewal, service: &str) {
    renewal.postpone(wall_ms(), random_u64());
    tracing::warn!(
        service,
        "a service's certificate is not valid yet by this machine's clock: check the time here and \
         on the servers, and see `tribune status`"
    );
}

/// Handles a failed renewal. Returns the old certificate and schedules a retry. Fails instead if
/// there is no old certificate, or if the caller's token was denied.
fn keep_old_leaf(
    renewal: &mut Renewal,
    service: &str,
    old: Option<Arc<Leaf>>,
    error: ControlError,
) -> Result<Arc<Leaf>, ControlError> {
    if error.is_denial() {
        return Err(error);
    }
    let Some(old) = old else {
        return Err(error);
    };
    let is_first_failure = renewal.postpone(wall_ms(), random_u64());
    if is_first_failure {
        let why = error.to_string();
        tracing::warn!(
            service,
            why,
            "cannot renew a service's certificate: the agent will retry"
        );
    }
    Ok(old)
}

/// Creates a private key, has a server sign a certificate for it, and updates `slot`, the cache
/// entry for the service's certificate. Returns the certificate that the service should use from
/// now on.
///
/// On an error, `slot` keeps its current certificate. Besides a failed signing, the cause may be
/// that the new certificate is not valid by this machine's clock.
async fn sign_and_adopt(
    control: &MeshControl,
    caller: &Caller,
    cache_key: &CacheKey,
    slot: &Slot,
) -> Result<Arc<Leaf>, ControlError> {
    let (private_key, signing_request) = built_in::new_key().map_err(ControlError::failed)?;
    let request = LeafRequest {
        service: cache_key.service.clone(),
        host_names: cache_key.host_names.clone(),
        signing_request,
    };
    let Signature { pem, trust, index } = sign_request(control, caller, &request).await?;
    let info = CertificateInfo::parse_pem(pem.as_bytes()).pop();
    // Treat a certificate that cannot be parsed like any other answer of a server that this agent
    // does not understand. `UnknownRequest` is the error for such answers.
    let info = info.ok_or(ClusterError::UnknownRequest)?;
    // Give the new certificate a higher index than the old one, so that blocking queries for it
    // return. The Raft index alone may not have changed, because signing is not a write.
    let old_index = slot.leaf.borrow().as_ref().map_or(0, |old| old.index);
    let leaf_index = 1 + old_index.max(index.0);
    let leaf = Arc::new(Leaf {
        validity: validity_of(&info, &trust),
        info,
        chain: pem + &trust.chain.concat(),
        // Hand out the key as an `EC PRIVATE KEY` (SEC 1). If the conversion fails, the key stays
        // in its PKCS #8 form.
        key: Secret::new(keys::sec1(&private_key).unwrap_or(private_key)),
        index: leaf_index,
        signed_under: trust,
        signed_at: index,
    });
    slot.adopt(leaf)
        .map_err(|error| wrong_date_error(control, &error))
}

/// Builds the error for a new certificate whose dates do not fit this machine's clock. It names the
/// agent's current server, because the clock of either machine may be the wrong one.
fn wrong_date_error(control: &MeshControl, error: &WrongDate) -> ControlError {
    match control.cluster.current_server() {
        Some(server) => ControlError::WrongDate(format!("cannot use the server {server}: {error}")),
        None => ControlError::WrongDate(error.to_string()),
    }
}

/// Returns the validity of `leaf`, which starts no earlier than that of its intermediate signer.
fn validity_of(leaf: &CertificateInfo, trust: &Trust) -> Validity {
    let signer = trust
        .chain
        .first()
        .and_then(|pem| CertificateInfo::parse_pem(pem.as_bytes()).pop());
    match signer {
        Some(signer) => Validity::of(leaf).below(&signer),
        None => Validity::of(leaf),
    }
}

/// A newly signed certificate, with the CA roots and the Raft index that the server had when it
/// signed.
pub struct Signature {
    pub pem: String,
    pub trust: Trust,
    pub index: Index,
}

/// Asks a server to sign the certificate of a service.
///
/// # Errors
/// Fails if the server refuses the request, or stays at its rate limit.
pub async fn sign_request(
    control: &MeshControl,
    caller: &Caller,
    request: &LeafRequest,
) -> Result<Signature, ControlError> {
    await_signature(|| control.call(caller, MeshCall::SignLeaf(request.clone()))).await
}

/// Sends a signing request, and repeats it while the server is at its rate limit.
///
/// # Errors
/// Fails if the server refuses the request, or stays at its rate limit.
pub async fn await_signature<F: Future<Output = Result<MeshOutcome, ControlError>>>(
    request: impl Fn() -> F,
) -> Result<Signature, ControlError> {
    let began = Instant::now();
    while began.elapsed() < BUSY_TIME_MAX {
        // A server that has reached its limit on the rate of signing answers `NotNow` instead.
        if let MeshOutcome::Signed { pem, trust, index } = request().await? {
            return Ok(Signature { pem, trust, index });
        }
        let pause_ms = Renewal::busy_pause_ms(whole_ms(began.elapsed()), random_u64());
        sleep(Duration::from_millis(pause_ms)).await;
    }
    Err(ControlError::SigningLimit)
}

fn active_root_id(trust: &Trust) -> &str {
    trust.active().map_or("", |root| &root.id)
}

impl Leaf {
    fn has_expired(&self) -> bool {
        wall_ms() / 1000 >= self.end_s()
    }

    pub(crate) fn end_s(&self) -> u64 {
        self.info.not_after_s.unsigned_abs()
    }

    /// Returns the newer of two sets of CA roots: those in `read`, or those that the server sent
    /// when it signed this certificate. `read` may be the older set, because it can come from a
    /// stale read.
    fn newest_trust(&self, read: &Rows<Trust>) -> Trust {
        let is_newer = read.shared().answer().index > self.signed_at;
        if is_newer {
            Trust::clone(read)
        } else {
            self.signed_under.clone()
        }
    }
}

impl Slot {
    /// Stores the certificate that the service should use from now on, and returns it. Normally
    /// this is `new`, which a server has just signed.
    ///
    /// If `new` is not valid yet by this machine's clock, it is set aside for a later call, and
    /// this call fails so that the old certificate stays. A service without a usable certificate
    /// gets `new` at once, because that is better than none.
    ///
    /// Also fails if the certificate has expired, because the agent must not hand such a one out.
    fn adopt(&self, new: Arc<Leaf>) -> Result<Arc<Leaf>, WrongDate> {
        let has_certificate = self
            .leaf
            .borrow()
            .as_ref()
            .is_some_and(|old| !old.has_expired());
        let mut early = self.early.lock().unwrap_or_else(PoisonError::into_inner);
        let validity = new.validity.clone();
        let leaf = early.choose(new, validity, now_s(), has_certificate)?;
        if leaf.has_expired() {
            return Err(WrongDate::EXPIRED);
        }
        self.leaf.send_replace(Some(leaf.clone()));
        Ok(leaf)
    }
}

impl Leaves {
    /// Returns the cache entry that holds the certificate for `key`. Creates an empty entry if
    /// there is none.
    fn slot(&self, key: &CacheKey) -> Arc<Slot> {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(slot) = cache.find(key, |slot| Some(slot.clone())) {
            return slot;
        }
        let slot = Arc::<Slot>::default();
        // Each KiB of host names counts as one more entry of the cache, because a certificate with
        // many names, such as a gateway's, takes much more memory than others.
        let host_bytes: usize = key.host_names.iter().map(String::len).sum();
        let weight = 1 + host_bytes / 1024;
        cache.insert(key.clone(), slot.clone(), weight);
        slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_S: i64 = 3600;

    /// Offers a certificate that lives for ten hours, and returns whether the slot switches to it.
    fn adopts(slot: &Slot, starts_in_hours: i64) -> bool {
        let not_before_s = now_s() + starts_in_hours * HOUR_S;
        let info = CertificateInfo {
            subject: "web".to_owned(),
            issuer: "root".to_owned(),
            serial: "01".to_owned(),
            not_before_s,
            not_after_s: not_before_s + 10 * HOUR_S,
            uris: Vec::new(),
        };
        let leaf = Arc::new(Leaf {
            chain: String::new(),
            key: Secret::new(String::new()),
            validity: Validity::of(&info),
            info,
            index: 1,
            signed_under: Trust::default(),
            signed_at: Index(1),
        });
        slot.adopt(leaf.clone())
            .is_ok_and(|adopted| Arc::ptr_eq(&adopted, &leaf))
    }

    #[test]
    fn a_certificate_from_the_future_is_used_only_while_there_is_no_other() {
        let slot = Slot::default();
        assert!(!adopts(&slot, -20), "an expired one is useless");
        assert!(adopts(&slot, 2), "an early one is better than none");
        assert!(!adopts(&slot, 3), "a later one would never become valid");
        assert!(adopts(&slot, -1));
        assert!(!adopts(&slot, 2), "the valid one stays");
    }
}
