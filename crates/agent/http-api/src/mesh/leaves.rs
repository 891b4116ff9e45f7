//! The certificates of this agent's services. One is renewed while somebody asks or waits for it.
//!
//! Invariant: the agent makes the key, and no server sees it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tribune_base::clock::{wall_ms, whole_ms};
use tribune_base::entropy::random_u64;
use tribune_base::task::{BoxFuture, Task, boxed};
use tribune_cluster::ClusterError;
use tribune_cluster::server_call::{LeafRequest, MeshCall, MeshOutcome};
use tribune_pki::{CertificateInfo, built_in, keys};
use tribune_state::acl::Resource;
use tribune_state::connect::Trust;
use tribune_state::{Caller, Query, Rights, Secret, query};

use super::cache::{Leaf, Renewal, Slot};
use super::{call, change, status};
use crate::{Api, HttpError, access, lookup};

/// While a server is at its limit, a request is repeated for this long.
const BUSY_TIME_MAX: Duration = Duration::from_secs(60);
/// The longest pause before a request is repeated.
const PAUSE_MS_MAX: u64 = 8000;

pub struct CurrentLeaf {
    pub leaf: Arc<Leaf>,
    pub is_new: bool,
    pub trust: Trust,
    /// Ends when there may be another leaf, or other roots.
    pub change: Task,
}

pub fn current<'a>(
    api: &'a Api,
    caller: &'a Caller,
    service: &'a str,
    host_names: &'a [String],
) -> BoxFuture<'a, Result<CurrentLeaf, HttpError>> {
    Box::pin(async move {
        let rights = access::rights(api, caller).await?;
        rights.require(Resource::Service.write(service))?;
        // An agent without access control cannot tell which tokens the servers would refuse.
        let owner =
            if rights == Rights::All { format!("{:x?}", caller.digest()) } else { String::new() };
        let slot = api.caches.mesh.leaves.slot([&[service.to_owned(), owner], host_names].concat());
        let roots = lookup::ask(api, &Caller::Anonymous, query::trust()).await?;
        // A stale read may be older than the signature.
        let newest = |leaf: &Leaf| {
            if roots.shared().answer().index > leaf.signed.1 {
                Trust::clone(&roots)
            } else {
                leaf.signed.0.clone()
            }
        };
        let mut renewal = slot.renewal.lock().await;
        let old = slot
            .leaf
            .borrow()
            .clone()
            .filter(|old| wall_ms() / 1000 < old.info.not_after_s.unsigned_abs());
        if let Some(old) = &old {
            follow_root(&mut renewal, api, old, &newest(old)).await;
        }
        let (leaf, is_new) = match old {
            Some(old) if wall_ms() < renewal.due_ms => (old, false),
            old => match sign(api, caller, (service, host_names), &slot).await {
                Ok(leaf) => {
                    *renewal = renewal_of(&leaf);
                    (leaf, true)
                }
                Err(error) => (postpone(&mut renewal, service, old, error)?, false),
            },
        };
        let new_roots = change(api, &Caller::Anonymous, Query::Trust, roots.shared());
        let (left, mut others) = (
            Duration::from_millis(renewal.due_ms.saturating_sub(wall_ms())),
            slot.leaf.subscribe(),
        );
        let change = boxed(async move {
            tokio::select! {
                () = new_roots => {}
                () = sleep(left) => {}
                Ok(()) = others.changed() => {}
            }
        });
        Ok(CurrentLeaf { trust: newest(&leaf), leaf, is_new, change })
    })
}

/// At 60 to 90 percent of the leaf's life.
fn renewal_of(leaf: &Leaf) -> Renewal {
    let life_ms = (leaf.info.not_after_s.unsigned_abs() * 1000).saturating_sub(wall_ms());
    let due_ms = wall_ms() + (life_ms * 6 / 10 + random_below(life_ms * 3 / 10)).max(1000);
    Renewal { due_ms, root: active_id(&leaf.signed.0).to_owned(), has_failed: false }
}

/// After a rotation, all agents together ask no faster than one server signs.
async fn follow_root(renewal: &mut Renewal, api: &Api, leaf: &Leaf, trust: &Trust) {
    if renewal.root != active_id(trust) {
        let is_trusted = trust.roots.iter().any(|root| root.id == active_id(&leaf.signed.0));
        let spread = status(api)
            .await
            .ok()
            .filter(|_| is_trusted)
            .map_or(0, |it| whole_ms(it.rotation_spread));
        (renewal.due_ms, renewal.root) =
            (renewal.due_ms.min(wall_ms() + random_below(spread)), active_id(trust).to_owned());
    }
}

fn postpone(
    renewal: &mut Renewal,
    service: &str,
    old: Option<Arc<Leaf>>,
    error: HttpError,
) -> Result<Arc<Leaf>, HttpError> {
    let Some(old) = old.filter(|_| error.denial.is_none()) else { return Err(error) };
    renewal.due_ms = wall_ms() + random_below(PAUSE_MS_MAX);
    if !std::mem::replace(&mut renewal.has_failed, true) {
        tracing::warn!(
            service,
            why = &*error.text,
            "cannot renew a service's certificate: the agent will retry"
        );
    }
    Ok(old)
}

async fn sign(
    api: &Api,
    caller: &Caller,
    (service, host_names): (&str, &[String]),
    slot: &Slot,
) -> Result<Arc<Leaf>, HttpError> {
    let (key, signing_request) =
        built_in::new_key().map_err(|why| HttpError::internal(why.to_string()))?;
    let request = LeafRequest {
        service: service.to_owned(),
        host_names: host_names.to_vec(),
        signing_request,
    };
    let began = Instant::now();
    while began.elapsed() < BUSY_TIME_MAX {
        let MeshOutcome::Signed { pem, trust, index } =
            call(api, caller, MeshCall::SignLeaf(request.clone())).await?
        else {
            sleep(Duration::from_millis(random_below(
                (whole_ms(began.elapsed()) + 500).min(PAUSE_MS_MAX),
            )))
            .await;
            continue;
        };
        let leaf = Arc::new(Leaf {
            info: CertificateInfo::parse_pem(pem.as_bytes())
                .pop()
                .ok_or(ClusterError::UnknownRequest)?,
            chain: pem + &trust.chain.concat(),
            key: Secret::new(keys::sec1(&key).unwrap_or(key)),
            // A signature is not a write, but a client that waits needs a higher index.
            index: 1 + slot.leaf.borrow().as_ref().map_or(0, |old| old.index).max(index.0),
            signed: (trust, index),
        });
        slot.leaf.send_replace(Some(leaf.clone()));
        return Ok(leaf);
    }
    Err(HttpError::busy(
        "the servers are signing as many certificates as CSRMaxPerSecond allows: try again later",
    ))
}

fn active_id(trust: &Trust) -> &str {
    trust.active().map_or("", |root| &root.id)
}

fn random_below(limit: u64) -> u64 {
    random_u64() % limit.max(1)
}
