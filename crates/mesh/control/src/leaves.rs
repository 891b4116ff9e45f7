//! The certificates of this agent's services. One is renewed while somebody asks or waits for it.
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
use tribune_state::connect::Trust;
use tribune_state::{Caller, Index, Query, Rights, Secret, query};

use crate::{ControlError, MeshControl};

/// While a server is at its limit, a request is repeated for this long.
const BUSY_TIME_MAX: Duration = Duration::from_secs(60);
/// The cache keeps at least half of these: more services than one machine has.
const LEAVES_MAX: usize = 8192;

pub struct CurrentLeaf {
    pub leaf: Arc<Leaf>,
    pub is_new: bool,
    pub trust: Trust,
    /// Ends when there may be another leaf, or other roots.
    pub change: Task,
}

pub struct Leaf {
    pub chain: String,
    pub key: Secret<String>,
    pub info: CertificateInfo,
    pub index: u64,
    validity: Validity,
    /// The roots when it was signed, and the index of that moment.
    signed_under: Trust,
    signed_at: Index,
}

#[derive(Default)]
pub(crate) struct Leaves(Mutex<Cache<LeafKey, Arc<Slot>, LEAVES_MAX>>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct LeafKey {
    service: String,
    host_names: Vec<String>,
    /// An agent without access control cannot tell which tokens the servers would refuse, so each
    /// has its own certificate.
    token: Option<[u8; 32]>,
}

#[derive(Default)]
struct Slot {
    leaf: watch::Sender<Option<Arc<Leaf>>>,
    /// Whoever holds it may renew.
    renewal: tokio::sync::Mutex<Renewal>,
    early: Mutex<EarlyCertificate<Arc<Leaf>>>,
}

/// # Errors
/// If the caller may not act for the service, or there is no valid certificate and none is signed.
pub fn current<'a>(
    control: &'a MeshControl,
    caller: &'a Caller,
    service: &'a str,
    host_names: &'a [String],
) -> BoxFuture<'a, Result<CurrentLeaf, ControlError>> {
    Box::pin(async move {
        let may_act = |rights: &Rights| rights.allows(Resource::Service.write(service));
        let rights = control.rights_renewed_unless(caller, may_act).await?;
        rights.require(Resource::Service.write(service))?;
        let token = (rights == Rights::All).then(|| caller.digest());
        let key = LeafKey {
            service: service.to_owned(),
            host_names: host_names.to_vec(),
            token,
        };
        let slot = control.memory.leaves.slot(&key);
        let roots = control.read(&Caller::Anonymous, query::trust()).await?;
        let mut renewal = slot.renewal.lock().await;
        let old = slot.leaf.borrow().clone().filter(|old| !old.has_expired());
        if let Some(old) = &old {
            follow_root(&mut renewal, control, old, &old.newest_trust(&roots)).await;
        }
        let (leaf, is_new) = match old {
            Some(old) if !renewal.is_due(wall_ms()) => (old, false),
            old => match sign(control, caller, &key, &slot).await {
                Ok(leaf) => {
                    let root = active_id(&leaf.signed_under);
                    *renewal = Renewal::after_signing(root, leaf.end_s(), wall_ms(), random_u64());
                    if !leaf.validity.contains(now_s()) {
                        ask_again_soon(&mut renewal, service);
                    }
                    (leaf, true)
                }
                Err(error) => (keep(&mut renewal, service, old, error)?, false),
            },
        };
        let new_roots = control.change(&Caller::Anonymous, Query::Trust, roots.shared());
        let due = sleep_during(renewal.waiting_period_ms());
        let mut renewed_by_others = slot.leaf.subscribe();
        let change = boxed(async move {
            tokio::select! {
                () = new_roots => {}
                () = due => {}
                Ok(()) = renewed_by_others.changed() => {}
            }
        });
        Ok(CurrentLeaf {
            trust: leaf.newest_trust(&roots),
            leaf,
            is_new,
            change,
        })
    })
}

/// A certificate whose root is gone is renewed at once.
async fn follow_root(renewal: &mut Renewal, control: &MeshControl, leaf: &Leaf, trust: &Trust) {
    if !renewal.knows_root(active_id(trust)) {
        let is_trusted = trust
            .roots
            .iter()
            .any(|root| root.id == active_id(&leaf.signed_under));
        let status = control.server_status().await.ok().filter(|_| is_trusted);
        let spread_ms = status.map_or(0, |status| whole_ms(status.rotation_spread));
        renewal.follow_root(active_id(trust), spread_ms, wall_ms(), random_u64());
    }
}

fn ask_again_soon(renewal: &mut Renewal, service: &str) {
    renewal.postpone(wall_ms(), random_u64());
    tracing::warn!(
        service,
        "a service's certificate is not valid yet by this machine's clock: check the time here and \
         on the servers, and see `tribune status`"
    );
}

/// The old certificate stays in use after a failure, unless that is a denial.
fn keep(
    renewal: &mut Renewal,
    service: &str,
    old: Option<Arc<Leaf>>,
    error: ControlError,
) -> Result<Arc<Leaf>, ControlError> {
    let Some(old) = old.filter(|_| !error.is_denial()) else {
        return Err(error);
    };
    if renewal.postpone(wall_ms(), random_u64()) {
        let why = error.to_string();
        tracing::warn!(
            service,
            why,
            "cannot renew a service's certificate: the agent will retry"
        );
    }
    Ok(old)
}

async fn sign(
    control: &MeshControl,
    caller: &Caller,
    LeafKey {
        service,
        host_names,
        ..
    }: &LeafKey,
    slot: &Slot,
) -> Result<Arc<Leaf>, ControlError> {
    let (key, signing_request) = built_in::new_key().map_err(ControlError::failed)?;
    let request = LeafRequest {
        service: service.clone(),
        host_names: host_names.clone(),
        signing_request,
    };
    let Signature { pem, trust, index } = sign_request(control, caller, &request).await?;
    let info = CertificateInfo::parse_pem(pem.as_bytes()).pop();
    let info = info.ok_or(ClusterError::UnknownRequest)?;
    let leaf = Arc::new(Leaf {
        validity: validity_of(&info, &trust),
        info,
        chain: pem + &trust.chain.concat(),
        key: Secret::new(keys::sec1(&key).unwrap_or(key)),
        // A signature is not a write, but a client that waits needs a higher index.
        index: 1 + slot
            .leaf
            .borrow()
            .as_ref()
            .map_or(0, |old| old.index)
            .max(index.0),
        signed_under: trust,
        signed_at: index,
    });
    slot.adopt(leaf)
        .map_err(|why| match control.cluster.current_server() {
            Some(server) => ControlError::failed(format!("cannot use the server {server}: {why}")),
            None => ControlError::failed(why),
        })
}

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

/// A certificate, with the roots and the index at its signing.
pub struct Signature {
    pub pem: String,
    pub trust: Trust,
    pub index: Index,
}

/// The certificate of a service.
///
/// # Errors
/// As [`await_signature`].
pub async fn sign_request(
    control: &MeshControl,
    caller: &Caller,
    request: &LeafRequest,
) -> Result<Signature, ControlError> {
    await_signature(|| control.call(caller, MeshCall::SignLeaf(request.clone()))).await
}

/// Repeats a request while the server signs as fast as it may.
///
/// # Errors
/// If the server refuses it, or stays at its limit.
pub async fn await_signature<F: Future<Output = Result<MeshOutcome, ControlError>>>(
    request: impl Fn() -> F,
) -> Result<Signature, ControlError> {
    let began = Instant::now();
    while began.elapsed() < BUSY_TIME_MAX {
        if let MeshOutcome::Signed { pem, trust, index } = request().await? {
            return Ok(Signature { pem, trust, index });
        }
        let pause_ms = Renewal::busy_pause_ms(whole_ms(began.elapsed()), random_u64());
        sleep(Duration::from_millis(pause_ms)).await;
    }
    Err(ControlError::SigningLimit)
}

fn active_id(trust: &Trust) -> &str {
    trust.active().map_or("", |root| &root.id)
}

impl Leaf {
    fn has_expired(&self) -> bool {
        wall_ms() / 1000 >= self.end_s()
    }

    pub(crate) fn end_s(&self) -> u64 {
        self.info.not_after_s.unsigned_abs()
    }

    /// A stale read may be older than the signature.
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
    /// Switches to the certificate that [`EarlyCertificate::choose`] picks, unless it has expired:
    /// the agent never hands out an expired one.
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
    fn slot(&self, key: &LeafKey) -> Arc<Slot> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.find(key, |slot| Some(slot.clone())).unwrap_or_else(|| {
            let slot = Arc::<Slot>::default();
            // A gateway with many hosts has a large certificate, and a new one after each change.
            let host_bytes: usize = key.host_names.iter().map(String::len).sum();
            all.insert(key.clone(), slot.clone(), 1 + (host_bytes >> 10));
            slot
        })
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
