//! The ephemeral instances that a connection holds.
//!
//! Their clients send no heartbeats, so the agent renews their leases. If one has vanished from the
//! catalog, as after an outage or a restore, the agent registers it again.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::time::sleep;
use tribune_http_api::HttpError;
use tribune_registry::{Client, Effect, instances};
use tribune_state::Caller;
use tribune_state::ids::ServiceId;

use super::session::Session;
use crate::Nacos;
use crate::instance::{Lifetime, SentInstance};
use crate::names::ServiceKey;
use crate::naming::{self, operation};

/// The pause between two renewals. Several in a row may fail before a lease ends.
const RENEWAL_PAUSE: Duration = Duration::from_secs(5);
/// The most requests that one round of renewals, or one batch of instances, has under way.
const REQUESTS_AT_ONCE_MAX: usize = 64;
/// The most instances in one renewal, which keeps that request small.
const RENEWAL_INSTANCES_MAX: usize = 1000;
/// The most instances that one connection may hold. A gateway registers those of many others.
const INSTANCES_MAX: usize = 10_000;

pub struct HeldInstances {
    lifetime: Lifetime,
    instances: Mutex<BTreeMap<ServiceId, Arc<HeldInstance>>>,
    /// Held during writes to the catalog, so that a repair cannot bring back an instance that is
    /// being deregistered.
    writing: tokio::sync::Mutex<()>,
}

struct HeldInstance {
    /// The client with whose token the instance was registered.
    client: Client,
    service: ServiceKey,
    id: ServiceId,
    sent: SentInstance,
}

impl HeldInstances {
    pub fn new(connection_id: &str) -> HeldInstances {
        HeldInstances {
            lifetime: Lifetime::Connection(connection_id.to_owned()),
            instances: Mutex::default(),
            writing: tokio::sync::Mutex::default(),
        }
    }

    /// Makes `wanted` the instances of `service` that this connection holds. The new ones are
    /// registered first, so that the service is never without instances in between.
    pub async fn replace(
        &self,
        client: &Client,
        service: &ServiceKey,
        wanted: Vec<SentInstance>,
    ) -> Result<(), HttpError> {
        let _writing = self.writing.lock().await;
        let (old, others): (Vec<_>, Vec<_>) = self
            .all()
            .into_iter()
            .partition(|held| held.service == *service);
        if others.len() + wanted.len() > INSTANCES_MAX {
            let message = format!("a connection may hold at most {INSTANCES_MAX} instances");
            return Err(HttpError::bad(message));
        }

        let mut wanted_ids = BTreeSet::new();
        let mut registrations = Vec::new();
        for sent in wanted {
            let id = sent.id(service);
            wanted_ids.insert(id.clone());
            registrations.push(self.register(HeldInstance {
                client: client.clone(),
                service: service.clone(),
                id,
                sent,
            }));
        }
        run_all(registrations).await?;

        let unwanted = old.iter().filter(|held| !wanted_ids.contains(&held.id));
        let removals = unwanted.map(|held| self.deregister(client, &held.id));
        run_all(removals.collect()).await
    }

    /// Removes all instances, because the connection has closed.
    pub async fn release(&self, nacos: &Nacos) {
        let _writing = self.writing.lock().await;
        let all = self.all();
        let removals = all.iter().map(|held| self.release_one(nacos, held));
        // The gate reports a failure, and the instance then leaves when its lease ends.
        let _ = run_all(removals.collect()).await;
    }

    /// Forgets the instances without removing them, because their client will register them through
    /// another connection.
    pub fn abandon(&self) {
        self.instances().clear();
    }

    async fn release_one(&self, nacos: &Nacos, held: &HeldInstance) -> Result<(), HttpError> {
        let operation = operation("Nacos.Disconnect", Effect::Write, Some(&held.service));
        let work = Box::pin(self.deregister(&held.client, &held.id));
        nacos.gate.run(&held.client, &operation, work).await
    }

    async fn register(&self, held: HeldInstance) -> Result<(), HttpError> {
        let result =
            naming::register(&held.client, &held.service, &held.sent, &self.lifetime).await;
        // After a failure of the cluster, the write may still have been applied. Holding the
        // instance makes sure that it is removed with the connection.
        let is_refused = result.as_ref().is_err_and(|error| !error.is_fault);
        if !is_refused {
            self.instances().insert(held.id.clone(), Arc::new(held));
        }
        result
    }

    async fn deregister(&self, client: &Client, id: &ServiceId) -> Result<(), HttpError> {
        // Even if the write fails, the lease is not renewed any more, so the instance leaves.
        self.instances().remove(id);
        naming::deregister(client, id, &self.lifetime).await
    }

    /// Registers an instance again, if this connection still holds it.
    async fn repair(&self, nacos: &Nacos, id: &ServiceId) -> Result<(), HttpError> {
        let _writing = self.writing.lock().await;
        let Some(held) = self.instances().get(id).cloned() else {
            return Ok(());
        };
        let HeldInstance {
            client,
            service,
            sent,
            ..
        } = &*held;
        let operation = operation("Nacos.Register", Effect::Write, Some(service));
        let work = naming::register_if_absent(client, service, sent, &self.lifetime);
        nacos.gate.run(client, &operation, Box::pin(work)).await
    }

    fn all(&self) -> Vec<Arc<HeldInstance>> {
        self.instances().values().cloned().collect()
    }

    fn instances(&self) -> MutexGuard<'_, BTreeMap<ServiceId, Arc<HeldInstance>>> {
        self.instances
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Instances that are renewed together, each with the session that holds it. They have the same
/// service and token.
type Renewal = [(Arc<HeldInstance>, Arc<Session>)];

/// Renews the instances of all connections. Never returns.
pub async fn keep_renewing(nacos: &Nacos) {
    loop {
        sleep(RENEWAL_PAUSE).await;
        let mut groups: HashMap<(Caller, ServiceKey), Vec<_>> = HashMap::new();
        for session in nacos.sessions.all() {
            for held in session.held.all() {
                let key = (held.client.caller.clone(), held.service.clone());
                groups.entry(key).or_default().push((held, session.clone()));
            }
        }
        let mut renewals = Vec::new();
        for group in groups.values() {
            for renewal in group.chunks(RENEWAL_INSTANCES_MAX) {
                renewals.push(renew(nacos, renewal));
            }
        }
        // The gate reports a failure, and the next round tries again.
        let _ = run_all(renewals).await;
    }
}

async fn renew(nacos: &Nacos, renewal: &Renewal) -> Result<(), HttpError> {
    let Some((first, _)) = renewal.first() else {
        return Ok(());
    };
    let name = first.service.catalog_name();
    let ids = renewal.iter().map(|(held, _)| held.id.clone()).collect();
    let operation = operation("Nacos.Renew", Effect::Renewal, Some(&first.service));
    let work = Box::pin(instances::renew(&first.client, &name, ids));
    let missing = nacos.gate.run(&first.client, &operation, work).await?;

    let mut repairs = Vec::new();
    for (held, session) in renewal {
        if missing.contains(&held.id) {
            repairs.push(session.held.repair(nacos, &held.id));
        }
    }
    run_all(repairs).await
}

/// Runs all requests to their end, some of them at a time. Returns the first error.
async fn run_all(
    requests: Vec<impl Future<Output = Result<(), HttpError>>>,
) -> Result<(), HttpError> {
    let mut running = stream::iter(requests).buffer_unordered(REQUESTS_AT_ONCE_MAX);
    let mut outcome = Ok(());
    while let Some(result) = running.next().await {
        outcome = outcome.and(result);
    }
    outcome
}
