//! Writes the difference between the wanted instances and those on the sync's node.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use serde_json::{Value, json};
use tribune_client::{Client, Error, raw};
use tribune_mesh::Fields;

use super::instances::{NAMESPACE_KEY, OWNER_KEY, Options};

/// So many writes share a flush of the servers' disks.
const WRITES_AT_ONCE: usize = 16;

pub(super) struct Catalog<'a> {
    client: &'a Client,
    pub options: &'a Options,
    pub owner: &'a str,
    /// The instances of the node by their ids; none if they must be read.
    known: Option<BTreeMap<String, Value>>,
}

impl<'a> Catalog<'a> {
    pub fn new(client: &'a Client, options: &'a Options, owner: &'a str) -> Catalog<'a> {
        Catalog { client, options, owner, known: None }
    }

    pub fn forget(&mut self) {
        self.known = None;
    }

    /// New instances come before old ones go. One that is refused holds up no other. An old one
    /// also stays if `stays` is true for its id and its row.
    pub async fn update(
        &mut self,
        wanted: &BTreeMap<String, Value>,
        stays: &(dyn Fn(&str, &Value) -> bool + Sync),
        problems: &mut BTreeSet<String>,
    ) {
        let read = match self.known.take() {
            Some(known) => Ok(known),
            None => self.read().await,
        };
        let Ok(mut known) =
            read.map_err(|why| problems.insert(format!("cannot use Tribune's catalog: {why}")))
        else {
            return;
        };
        let is_current = |id, new: &Value| {
            known
                .get(id)
                .is_some_and(|old: &Value| new.pairs("").iter().all(|(key, it)| old.at(key) == *it))
        };
        let mut changes = Vec::from_iter(
            wanted
                .iter()
                .filter(|(id, it)| !is_current(*id, it))
                .map(|(id, it)| (id.clone(), Some(it))),
        );
        let registrations = changes.len();
        for (id, old) in known
            .iter()
            .filter(|(id, it)| !wanted.contains_key(*id) && it.at("Meta").has(OWNER_KEY))
        {
            if stays(id, old) {
                continue;
            }
            if self.is_own(old.at("Meta")) {
                changes.push((id.clone(), None));
            } else {
                problems.insert(format!(
                    "{:?} has instances from another cluster or namespace, which stay: give each \
                     sync its own -node-name, or deregister them",
                    old.text("Service")
                ));
            }
        }
        let (mut registered, mut removed) = (0, 0);
        let (additions, removals) = changes.split_at(registrations);
        for batch in additions.chunks(WRITES_AT_ONCE).chain(removals.chunks(WRITES_AT_ONCE)) {
            let results =
                join_all(Vec::from_iter(batch.iter().map(|(id, new)| self.write(id, *new)))).await;
            for ((id, new), result) in batch.iter().zip(results) {
                match (result, new) {
                    (Ok(_), Some(new)) => {
                        known.insert(id.clone(), (*new).clone());
                        registered += 1;
                    }
                    (Ok(_), None) => {
                        known.remove(id);
                        removed += 1;
                    }
                    (Err(why), _) => {
                        let service = new.or(known.get(id)).map_or("", |it| it.text("Service"));
                        problems.insert(format!("cannot update {service:?}: {why}"));
                        if why.status().is_none() {
                            return;
                        }
                    }
                }
            }
        }
        if registered + removed > 0 {
            tracing::info!(registered, removed, "updated the catalog");
        }
        self.known = Some(known);
    }

    fn is_own(&self, meta: &Value) -> bool {
        let namespaces = &self.options.namespaces;
        meta.text(OWNER_KEY) == self.owner
            && (namespaces.is_empty() || namespaces.iter().any(|it| it == meta.text(NAMESPACE_KEY)))
    }

    async fn read(&self) -> Result<BTreeMap<String, Value>, Error> {
        let node = &self.options.node;
        let checks = raw::get(self.client, "/v1/health/node/", node, &[]).await?;
        if checks.list("").iter().any(|it| it.text("CheckID") == "serfHealth") {
            return Err(Error::Invalid(format!(
                "the agent of {node:?} would remove the instances: choose another -node-name"
            )));
        }
        let found = raw::get(self.client, "/v1/catalog/node/", node, &[]).await?;
        Ok(found
            .pairs("Services")
            .into_iter()
            .map(|(id, it)| (id.to_owned(), it.clone()))
            .collect())
    }

    /// Without a registration, it removes the instance.
    async fn write(&self, id: &str, new: Option<&Value>) -> Result<Value, Error> {
        let node = &self.options.node;
        let Some(service) = new else {
            return raw::send(
                self.client,
                "PUT",
                "/v1/catalog/deregister",
                "",
                &json!({ "Node": node, "ServiceID": id }),
            )
            .await;
        };
        // Each instance has its own address, so the node's is never used.
        let body = json!({
            "Node": node,
            "Address": "127.0.0.1",
            "NodeMeta": { "external-source": "kubernetes" },
            "SkipNodeUpdate": true,
            "Service": service,
        });
        raw::send(self.client, "PUT", "/v1/catalog/register", "", &body).await
    }
}
