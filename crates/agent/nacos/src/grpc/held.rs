//! The ephemeral instances that a connection holds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::{StreamExt as _, stream};
use tribune_http_api::HttpError;
use tribune_registry::{Client, Effect, Gate};
use tribune_state::ids::ServiceId;

use crate::instance::{Lifetime, SentInstance};
use crate::names::ServiceKey;
use crate::naming::{self, operation};

/// The most requests that one round of renewals, or one batch of instances, has under way.
const REQUESTS_AT_ONCE_MAX: usize = 64;
/// The most instances that one connection may hold. A gateway registers those of many others.
const INSTANCES_MAX: usize = 10_000;

pub struct HeldInstances {
    lifetime: Lifetime,
    instances: Mutex<BTreeMap<ServiceId, Arc<HeldInstance>>>,
    /// Held during writes to the catalog, so that a repair cannot bring back an instance that is
    /// being deregistered.
    writing: tokio::sync::Mutex<()>,
}

pub struct HeldInstance {
    /// The client with whose token the instance was registered.
    pub client: Client,
    pub service: ServiceKey,
    pub id: ServiceId,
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
    pub async fn release(&self, gate: &Gate) {
        let _writing = self.writing.lock().await;
        let all = self.all();
        let removals = all.iter().map(|held| self.release_one(gate, held));
        // The gate reports a failure, and the instance then leaves when its lease ends.
        let _ = run_all(removals.collect()).await;
    }

    /// Forgets the instances without removing them, because their client will register them through
    /// another connection.
    pub fn abandon(&self) {
        self.instances().clear();
    }

    async fn release_one(&self, gate: &Gate, held: &HeldInstance) -> Result<(), HttpError> {
        let operation = operation("Nacos.Disconnect", Effect::Write, Some(&held.service));
        let work = Box::pin(self.deregister(&held.client, &held.id));
        gate.run(&held.client, &operation, work).await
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
    pub async fn repair(&self, gate: &Gate, id: &ServiceId) -> Result<(), HttpError> {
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
        gate.run(client, &operation, Box::pin(work)).await
    }

    pub fn all(&self) -> Vec<Arc<HeldInstance>> {
        self.instances().values().cloned().collect()
    }

    fn instances(&self) -> MutexGuard<'_, BTreeMap<ServiceId, Arc<HeldInstance>>> {
        self.instances
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs all requests to their end, some of them at a time. Returns the first error.
pub async fn run_all(
    requests: Vec<impl Future<Output = Result<(), HttpError>>>,
) -> Result<(), HttpError> {
    let mut running = stream::iter(requests).buffer_unordered(REQUESTS_AT_ONCE_MAX);
    let mut outcome = Ok(());
    while let Some(result) = running.next().await {
        outcome = outcome.and(result);
    }
    outcome
}
