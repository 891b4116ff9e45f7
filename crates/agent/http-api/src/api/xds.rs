//! Lists the clients that are connected to this agent's xDS server (Envoy's configuration API), for
//! the HTTP API and the metrics. Each connection owns its record through a `Presence`. The list has
//! only weak references, so a client disappears from it as soon as its `Presence` is dropped.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tribune_mesh_model::stream::XdsClient;
use tribune_metrics::{ComputedGauge, Registry, count_as_f64};

/// The xDS clients that are connected to this agent. All clones share the same list.
#[derive(Clone, Debug, Default)]
pub struct XdsClients(Arc<Mutex<Vec<WeakClient>>>);

/// A reference to a client's record, which can be upgraded only while the client is connected.
type WeakClient = Weak<Mutex<XdsClient>>;

impl XdsClients {
    /// Adds `client` to the list of connected xDS clients. It is removed when the returned guard is
    /// dropped.
    pub fn add(&self, client: XdsClient) -> Presence {
        let client = Arc::new(Mutex::new(client));
        let mut clients = lock(&self.0);
        // Remove the references to clients that have disconnected.
        clients.retain(|other| other.strong_count() > 0);
        clients.push(Arc::downgrade(&client));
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

    /// Registers two gauges: the number of clients, and of those that have rejected an update.
    pub(super) fn register(&self, registry: &Registry) {
        let clients = self.clone();
        registry.compute(move |gauges| {
            let connected = clients.status();
            let rejecting = connected
                .iter()
                .filter(|client| !client.rejections.is_empty())
                .count();
            for (name, count) in [
                ("xds.server.streams", connected.len()),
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
