//! Reads the catalog from an agent that cannot stream its changes, such as Consul's. Two blocking
//! queries, on the services and on the health checks, notice a change. Then every service whose
//! tags declare routes is read again, and the result replaces the previous snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::de::DeserializeOwned;
use tokio::time::sleep;
use tribune_api::catalog::Node;
use tribune_api::health::CheckServiceNode;
use tribune_client::raw::{Call, Fetched};
use tribune_routes::tags::has_routing_tags;

use super::mirror::{ResetCause, Row, RowId, Update};
use super::{CatalogError, CatalogEvent, Reader};

const READS_AT_ONCE_MAX: usize = 8;
/// The pause before the catalog is read again. It limits the load, because every change causes the
/// whole catalog to be read.
const ROUND_PAUSE: Duration = Duration::from_millis(500);

const SERVICES: &str = "/v1/catalog/services";
const CHECKS: &str = "/v1/health/state/any";

/// Reads and sends one snapshot of the catalog, and then waits until the catalog changes or the
/// agent's blocking query times out.
pub(super) async fn round(reader: &Reader) -> Result<(), CatalogError> {
    // Get the index of the checks before reading the instances. A check that changes during those
    // reads then ends the wait below, and is not missed.
    let checks_index = fetch(reader, Call::new("GET", CHECKS, "")).await?.index;
    let services = fetch(reader, Call::new("GET", SERVICES, "")).await?;
    let tags_by_service: BTreeMap<String, Option<Vec<String>>> =
        serde_json::from_slice(&services.body)?;
    let mut reads = Vec::new();
    for (name, tags) in &tags_by_service {
        if tags
            .as_deref()
            .is_some_and(|tags| has_routing_tags(tags, &reader.settings))
        {
            let call = Call::new("GET", "/v1/health/service/", name);
            reads.push(list::<CheckServiceNode>(reader, call));
        }
    }
    let instances = stream::iter(reads)
        .buffered(READS_AT_ONCE_MAX)
        .try_concat()
        .await?;
    let rows = instances
        .into_iter()
        .map(|instance| keyed_row(instance, reader))
        .collect();
    let nodes = list::<Node>(reader, Call::new("GET", "/v1/catalog/nodes", "")).await?;
    let exists = true;
    let nodes: Vec<_> = nodes
        .into_iter()
        .map(|node| (node.node.to_lowercase(), exists))
        .collect();
    // A catalog normally contains at least its own servers, so an empty list suggests that ACLs
    // hide the rows.
    let sees_nothing = tags_by_service.is_empty() || nodes.is_empty();
    reader.report(sees_nothing.then_some(CatalogError::SeesNothing));

    // If ACLs have filtered the list, a missing node may only be hidden from the token. The cause
    // `Permissions` tells the receiver not to assume that such a node has left.
    let cause = if services.is_filtered {
        ResetCause::Permissions
    } else {
        ResetCause::Other
    };
    let snapshot = Update {
        reset: Some(cause),
        rows,
        nodes,
    };
    // A closed channel needs no handling, because the receiver stops this task when it goes away.
    let _ = reader.sender.send(CatalogEvent::Update(snapshot)).await;

    sleep(ROUND_PAUSE).await;
    // An index of 0 would not block, so the queries use at least 1.
    let wait_for_change =
        |path, index: u64| fetch(reader, Call::new("GET", path, "").with("index", index));
    tokio::select! {
        answer = wait_for_change(SERVICES, services.index.max(1)) => answer.map(drop),
        answer = wait_for_change(CHECKS, checks_index.max(1)) => answer.map(drop),
    }
}

/// Returns the id of an instance and its row, which is `None` if the instance declares no route.
fn keyed_row(instance: CheckServiceNode, reader: &Reader) -> (RowId, Option<Row>) {
    let id = RowId {
        node: instance.node.node.to_lowercase(),
        id: instance.service.id.clone(),
    };
    (id, Row::of(instance, &reader.settings))
}

/// Fetches a JSON array. A response of `null` counts as an empty one.
async fn list<T: DeserializeOwned>(reader: &Reader, call: Call) -> Result<Vec<T>, CatalogError> {
    let rows: Option<Vec<T>> = serde_json::from_slice(&fetch(reader, call).await?.body)?;
    Ok(rows.unwrap_or_default())
}

async fn fetch(reader: &Reader, call: Call) -> Result<Fetched, CatalogError> {
    let call = if reader.datacenter.is_empty() {
        call
    } else {
        call.with("dc", &reader.datacenter)
    };
    let answer = reader.api.fetch(call.path_and_query()).await?;
    if answer.status == 200 {
        return Ok(answer);
    }
    Err(tribune_client::Error::refusal(answer.status, &answer.body).into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt as _;
    use serde_json::json;
    use tokio::sync::{mpsc, watch};

    use super::*;
    use crate::fake_agent::{FakeAgent, found};

    /// The index is also the port of the only tagged instance.
    async fn answer(mut indexes: watch::Receiver<u64>, target: String) -> Fetched {
        let (path, query) = target.split_once('?').unwrap();
        let after = query
            .strip_suffix("dc=west")
            .unwrap()
            .trim_matches(|sign: char| !sign.is_numeric());
        let after = after.parse().unwrap_or(0);
        let index = *indexes.wait_for(|index| *index > after).await.unwrap();
        let tags = ["urlprefix-/"];
        let body = match path {
            SERVICES => json!({ "web": tags, "db": null }),
            CHECKS => json!([]),
            "/v1/catalog/nodes" => json!([{ "Node": "N" }]),
            "/v1/health/service/web" => {
                let service = json!({ "ID": "w", "Service": "web", "Tags": tags, "Port": index });
                json!([{ "Node": { "Node": "N" }, "Service": service }])
            }
            other => panic!("{other}"),
        };
        found(index, &body)
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_feed_the_tagged_services_are_read_after_each_change() {
        let index = watch::Sender::new(1);
        let (sender, mut received) = mpsc::channel(1);
        let indexes = index.subscribe();
        let agent = FakeAgent::reading(move |target| answer(indexes.clone(), target).map(Ok));
        let api = Arc::new(agent);
        let datacenter = "west".to_owned();
        let (settings, problem) = Default::default();
        let _reader = tokio::spawn(
            Reader {
                api,
                settings,
                datacenter,
                sender,
                problem,
            }
            .run(),
        );
        let mut mirror = super::super::mirror::Mirror::default();
        for port in [1, 2] {
            let Some(CatalogEvent::Update(update)) = received.recv().await else {
                panic!("no update")
            };
            mirror.apply(update, &mut Default::default());
            assert_eq!(mirror.rows("web")[0].row().service.port, port);
            assert!(
                tokio::time::timeout(ROUND_PAUSE * 10, received.recv())
                    .await
                    .is_err()
            );
            index.send_modify(|index| *index += 1);
        }
    }
}
