//! `/v1/dry-run/config`: reports what a write to `/v1/config` would do. It needs the same
//! permissions as the write. A server validates the entry, because the entry may depend on other
//! entries that the token cannot read.

use std::sync::Arc;

use hyper::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;
use tribune_cluster::server_call::{MeshCall, MeshOutcome};
use tribune_http_api::api::answer_memory::AnswerMemory;
use tribune_http_api::{Api, Call, HttpError, access, options};
use tribune_http_server::Reply;
use tribune_mesh_control::ControlError;
use tribune_mesh_rules::warnings;
use tribune_mesh_rules::write::EntryWrite;

use super::config::{cas, sent_entry, warnings_of};
use super::{WRITE_COPIES, reply};

/// The reason for refusing a write whose check-and-set (`cas`) index is out of date.
const CAS_FAILED: &str = "the entry does not have the index that cas names";

/// The body of the response.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct EntryDryRun {
    /// Why the write would fail; empty if it would succeed.
    refused: String,
    /// The entry as the servers would store it, with its defaults filled in.
    entry: Option<Box<RawValue>>,
    warnings: Vec<String>,
}

/// Reports whether writing the configuration entry in the request's body would succeed, without
/// storing the entry. If the servers would reject the entry, the status is still 200, and the
/// response's `Refused` field gives the reason.
pub async fn run(api: Arc<Api>, mut call: Call) -> Result<Reply, HttpError> {
    access::refuse_blocked(&api, "/v1/config")?;
    options::refuse_tenancy(&call)?;
    // `related_kind` is the kind of the other entries that must be read to find warnings.
    let (json, related_kind) = match sent_entry(&mut call).await {
        Ok(entry) => (entry.to_row().json, warnings::related_kind(&entry)),
        Err(error) if error.status == StatusCode::BAD_REQUEST => {
            return Ok(refusal(&api, &call, error.text.to_string()));
        }
        Err(error) => return Err(error),
    };
    // Charge as much to the memory budget as the real write would.
    let mut memory = AnswerMemory::new(&api, &call);
    memory.add(WRITE_COPIES * json.expose().len())?;
    let write = EntryWrite::Put {
        json: json.clone(),
        cas: cas(&call)?,
    };
    match api.mesh().call(&call.caller, MeshCall::DryRun(write)).await {
        Ok(MeshOutcome::Written(_)) => {}
        Ok(_) => return Ok(refusal(&api, &call, CAS_FAILED.to_owned())),
        Err(ControlError::Failed(message) | ControlError::OverLimit(message)) => {
            return Ok(refusal(&api, &call, message));
        }
        Err(ControlError::OldServers) => {
            let message =
                "the servers run an earlier version, which checks an entry only in a write";
            return Err(HttpError::new(StatusCode::NOT_IMPLEMENTED, message));
        }
        Err(error) => return Err(error.into()),
    }
    memory.json(&EntryDryRun {
        refused: String::new(),
        warnings: warnings_of(&api, &call, json.expose(), related_kind).await,
        entry: RawValue::from_string(json.expose().clone()).ok(),
    })
}

/// Builds the response of a dry run whose write would fail for the given reason.
fn refusal(api: &Api, call: &Call, reason: String) -> Reply {
    let dry_run = EntryDryRun {
        refused: reason,
        ..EntryDryRun::default()
    };
    reply(api, call, &dry_run)
}
