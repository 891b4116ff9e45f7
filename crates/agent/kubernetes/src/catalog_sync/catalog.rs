//! Reads and writes the service instances that the Kubernetes sync keeps in the catalog. They are
//! all registered on one node, which has no agent.

use futures_util::future::join_all;
use tribune_api::catalog::{CatalogDeregistration, CatalogRegistration, TextMap};
use tribune_client::{Client, Error};
use tribune_sorted::SortedMap;

use super::changes::{Change, Changes};
use super::instance::Instance;
use super::problem::Problem;
use super::wanted::DesiredCatalog;

/// The number of catalog writes that run concurrently, so that they share a disk flush on the
/// servers.
const WRITES_AT_ONCE: usize = 16;

pub(super) struct Catalog<'a> {
    client: &'a Client,
    node: &'a str,
    /// A cache of the node's instances, by id. `None` means that the catalog must be read again.
    registered: Option<SortedMap<String, Instance>>,
}

impl<'a> Catalog<'a> {
    pub fn new(client: &'a Client, node: &'a str) -> Catalog<'a> {
        Catalog {
            client,
            node,
            registered: None,
        }
    }

    /// Makes the next update read the catalog again.
    pub fn forget(&mut self) {
        self.registered = None;
    }

    /// Makes the catalog match `wanted`, and registers new instances before it removes old ones. A
    /// refused write does not stop the others, but a write that gets no response ends the update.
    pub async fn update(&mut self, wanted: &DesiredCatalog<'_>) -> Vec<Problem> {
        let mut registered = match self.take_or_read().await {
            Ok(registered) => registered,
            Err(problem) => return vec![problem],
        };
        let Changes {
            registrations,
            removals,
            mut problems,
        } = Changes::between(&registered, wanted);

        let mut added = 0;
        let mut removed = 0;
        let batches = registrations
            .chunks(WRITES_AT_ONCE)
            .chain(removals.chunks(WRITES_AT_ONCE));
        for batch in batches {
            let writes: Vec<_> = batch.iter().map(|change| self.write(change)).collect();
            for (change, result) in batch.iter().zip(join_all(writes).await) {
                match (change, result) {
                    (Change::Register(instance), Ok(())) => {
                        registered.insert(instance.id.clone(), instance.clone());
                        added += 1;
                    }
                    (Change::Remove(instance), Ok(())) => {
                        registered.remove(&instance.id);
                        removed += 1;
                    }
                    (_, Err(error)) => {
                        let is_unanswered = error.status().is_none();
                        let service = change.instance().service.clone();
                        problems.push(Problem::WriteFailed {
                            service,
                            why: error,
                        });
                        if is_unanswered {
                            return problems;
                        }
                    }
                }
            }
        }

        if added + removed > 0 {
            tracing::info!(registered = added, removed, "updated the catalog");
        }
        self.registered = Some(registered);
        problems
    }

    /// Takes the cached instances, or reads them from the catalog. The cache is left empty, so that
    /// an update that ends early is followed by a fresh read.
    async fn take_or_read(&mut self) -> Result<SortedMap<String, Instance>, Problem> {
        if let Some(registered) = self.registered.take() {
            return Ok(registered);
        }

        // Refuse to register services on a node that has an agent, which its `serfHealth` check
        // reveals. The agent's anti-entropy would remove any service that the agent does not know.
        let checks = self.client.health().node(self.node).await?;
        if checks.iter().any(|check| check.check_id == "serfHealth") {
            return Err(Problem::NodeHasAgent {
                node: self.node.to_owned(),
            });
        }
        let services = self
            .client
            .catalog()
            .node(self.node)
            .await?
            .services
            .unwrap_or_default();
        Ok(services
            .into_iter()
            .map(|service| (service.id.clone(), Instance::from(service)))
            .collect())
    }

    async fn write(&self, change: &Change) -> Result<(), Error> {
        let node = self.node.to_owned();
        match change {
            Change::Register(instance) => {
                let source = ("external-source".to_owned(), "kubernetes".to_owned());
                let registration = CatalogRegistration {
                    node,
                    // This node address is a placeholder. It is never used, because each service
                    // instance has its own address.
                    address: "127.0.0.1".to_owned(),
                    node_meta: Some(TextMap::from([source])),
                    skip_node_update: true,
                    service: Some(instance.clone().into()),
                    ..CatalogRegistration::default()
                };
                self.client.catalog().register(&registration).await
            }
            Change::Remove(instance) => {
                let service_id = instance.id.clone();
                let deregistration = CatalogDeregistration {
                    node,
                    service_id,
                    ..CatalogDeregistration::default()
                };
                self.client.catalog().deregister(&deregistration).await
            }
        }
    }
}
