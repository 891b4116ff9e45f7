//! The xDS clients of this agent, for the API and the metrics.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tribune_mesh_model::stream::XdsClient;
use tribune_metrics::{ComputedGauge, Registry, count_as_f64};

/// The xDS clients that are connected to this agent. All clones share the same list.
#[derive(Clone, Debug, Default)]
pub struct XdsClients(Arc<Mutex<Vec<Weak<Mutex<XdsClient>>>>>);

impl XdsClients {
    pub fn add(&self, client: XdsClient) -> Presence {
        let client = Arc::new(Mutex::new(client));
        let mut all = lock(&self.0);
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&client));
        Presence(client)
    }

    pub fn status(&self) -> Vec<XdsClient> {
        lock(&self.0)
            .iter()
            .filter_map(Weak::upgrade)
            .map(|client| lock(&client).clone())
            .collect()
    }

    pub fn has_proxy(&self) -> bool {
        lock(&self.0)
            .iter()
            .filter_map(Weak::upgrade)
            .any(|client| lock(&client).is_proxy)
    }

    pub(super) fn register(&self, registry: &Registry) {
        let clients = self.clone();
        registry.compute(move |gauges| {
            let all = clients.status();
            let rejecting = all
                .iter()
                .filter(|client| !client.rejections.is_empty())
                .count();
            for (name, count) in [
                ("xds.server.streams", all.len()),
                ("xds.server.rejecting", rejecting),
            ] {
                gauges.push(ComputedGauge {
                    name,
                    labels: Vec::new(),
                    value: count_as_f64(count),
                });
            }
        });
    }
}

/// A guard that keeps an xDS client in the list until it is dropped.
pub struct Presence(Arc<Mutex<XdsClient>>);

impl Presence {
    pub fn lock(&self) -> MutexGuard<'_, XdsClient> {
        lock(&self.0)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
