//! Marks Consul's servers as those that got Tribune's data, until `migrate back` (the return from
//! Tribune to Consul) is complete. The journal is the file that records that command's progress.
//!
//! Their Raft ids do not show that they got the data, since a configured `node_id` survives a wipe.
//! Neither does their Raft index, which empty servers soon reach. The marker is a prepared query
//! whose name contains the journal's random id. We rejected a KV key, because it would wake
//! watches, and a tool that synchronizes keys might delete it.

use serde::{Deserialize, Serialize};
use tribune_cli_base::{Failure, failed};
use tribune_client::{Client, raw};
use tribune_state::catalog::SERVER_SERVICE;

use crate::consul::{self, ANSWER_TIME_MAX};

const PATH: &str = "/v1/query";
/// After restoring Tribune's data into Consul, `migrate back` records that fact by creating a
/// prepared query there. This is the ACL permission that it needs to do so, as worded in the error
/// message.
const PERMISSION: &str = "query:write for the prefix tribune-migrate-back-";

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NewQuery {
    name: String,
    service: QueriedService,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct QueriedService {
    service: &'static str,
}

#[derive(Deserialize)]
struct StoredQuery {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "Name")]
    name: String,
}

/// Records in Consul that its servers have received Tribune's data, so that a later run of `migrate
/// back` can recognize them. The record is a prepared query with a unique name. A KV key is not
/// used, because writing one would wake the applications' watches.
///
/// A restore deletes the query, so call this again after each restore.
pub(super) async fn create(consul: &Client, journal_id: &str) -> Result<(), Failure> {
    let problem = "Cannot create a prepared query that marks Consul's servers";
    let query = NewQuery {
        name: name(journal_id),
        service: QueriedService {
            service: SERVER_SERVICE,
        },
    };
    let body = serde_json::to_value(query).map_err(failed(problem))?;
    let path_suffix = "";
    let created = raw::send(consul, "POST", PATH, path_suffix, &body).await;
    created
        .map(drop)
        .map_err(consul::failed_without(problem, PERMISSION))
}

/// Tests that the operator's token may create and delete a prepared query in Consul.
///
/// `migrate back` will need that permission. After restoring Tribune's final snapshot, it creates a
/// query with a known name, whose existence shows that the restore is complete. The test uses a
/// different name, so that a leftover test query cannot be mistaken for that proof.
pub(super) async fn rehearse(consul: &Client, journal_id: &str) -> Result<(), Failure> {
    let id = format!("{journal_id}-rehearsal");
    create(consul, &id).await?;
    remove(consul, &id).await.map(drop)
}

pub(super) async fn exists(consul: &Client, journal_id: &str) -> Result<bool, Failure> {
    Ok(find(consul, journal_id).await?.is_some())
}

/// Deletes the marker that `migrate back` leaves in Consul after restoring Tribune's data there.
/// The marker is a prepared query whose name contains `journal_id`. Returns whether it existed.
pub(super) async fn remove(consul: &Client, journal_id: &str) -> Result<bool, Failure> {
    let Some(query) = find(consul, journal_id).await? else {
        return Ok(false);
    };
    let removed = consul
        .delete(&format!("{PATH}/{}", query.id))
        .timeout(ANSWER_TIME_MAX)
        .await;
    removed.map_err(failed(format!(
        "Cannot delete the prepared query {}",
        query.name
    )))?;
    Ok(true)
}

/// Looks up the marker that `migrate back` leaves in Consul after restoring Tribune's data there.
/// The marker is a prepared query that is never executed, and whose name contains `journal_id`.
///
/// The read is consistent, because a new leader may not have applied the query's creation yet.
async fn find(consul: &Client, journal_id: &str) -> Result<Option<StoredQuery>, Failure> {
    let body = consul.get(PATH).consistent().timeout(ANSWER_TIME_MAX).await;
    // Consul may send `null` in place of an empty list.
    let decoded = body.and_then(|body| consul::decode::<Option<Vec<StoredQuery>>>(PATH, &body));
    let queries = decoded.map_err(failed("Cannot list Consul's prepared queries"))?;
    Ok(queries
        .unwrap_or_default()
        .into_iter()
        .find(|query| query.name == name(journal_id)))
}

pub(super) fn name(journal_id: &str) -> String {
    format!("tribune-migrate-back-{journal_id}")
}
