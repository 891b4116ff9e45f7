//! The routes of the service mesh, and their shared code to read and write configuration entries.

pub mod ca;
pub mod chain;
pub mod config;
pub mod connection;
mod declared;
pub mod dry_run;
pub mod gateway;
pub mod intention;
mod neighbourhood;
pub mod proxy;
pub mod resource;
pub mod topology;
pub mod traffic;

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tribune_api::decode::parse::parse;
use tribune_api::decode::{Unknown, from_value};
use tribune_base::task::BoxFuture;
use tribune_cluster::server_call::{MeshCall, MeshOutcome};
use tribune_http_api::api::answer_memory::AnswerMemory;
use tribune_http_api::api::cached_reads::Cached;
use tribune_http_api::meta::Meta;
use tribune_http_api::options::Options;
use tribune_http_api::{Api, Call, HttpError, options};
use tribune_http_server::Reply;
use tribune_http_server::body::{RequestBody, too_large};
use tribune_mesh_model::{EntryRow, size};
use tribune_mesh_rules::OVER_LIMIT;
use tribune_mesh_rules::write::EntryWrite;
use tribune_state::config_entry::EntryQuery;
use tribune_state::query;

/// The start of the error message for a request body that cannot be decoded.
const DECODE_FAILED: &str = "Request decode failed";
/// The size limit of a request body: twice the largest entry, to allow for indented JSON.
const BODY_BYTES_MAX: usize = 1 << 20;
/// The most JSON values in a request body. Each may take half a kilobyte once decoded. The largest
/// valid `service-intentions` entry has fewer values than this.
const VALUES_MAX: usize = 50_000;
/// A write of a configuration entry is charged to the memory budget at this many times the size of
/// its JSON. That is how many copies exist while the write is queued.
const WRITE_COPIES: usize = 4;

/// The configuration entries that a read returned, with the metadata for the response's headers.
struct Entries {
    rows: Vec<Arc<EntryRow>>,
    meta: Meta,
    /// Whether the `X-Cache` header reports a hit or a miss, or is left out.
    cached: Cached,
    /// Accounts for the memory of the rows, and of everything that the request builds from them.
    memory: AnswerMemory,
}

impl Entries {
    fn read<'a>(
        api: &'a Api,
        call: &'a Call,
        which: EntryQuery,
    ) -> BoxFuture<'a, Result<Entries, HttpError>> {
        Box::pin(async move {
            let options = Options::parse(call, &api.config)?;
            // The response to a `?cached` request has an `X-Cache` header. `cached` only chooses
            // the value of that header, and does not affect how the entries are read. To imitate
            // Consul's cache, `note` reports a hit if it remembers an identical earlier request.
            let cached = if options.cached {
                let revalidates = false;
                api.caches.reads.note(&(&which, &call.caller), revalidates)
            } else {
                Cached::No
            };
            let rows = api
                .read(query::entries(which), &options)
                .await
                .map_err(HttpError::with_meta)?;
            let mut memory = AnswerMemory::new(api, call);
            // A server shares the rows of its own datacenter with the replicated state, so they
            // take no extra memory. A client agent, or a request for another datacenter, receives a
            // copy over the network.
            let is_copy = !api.config.role.server || api.membership.is_remote;
            let row_bytes =
                |row: &Arc<EntryRow>| size_of_val(row) + if is_copy { row.bytes() } else { 0 };
            memory.add(rows.iter().map(row_bytes).sum())?;
            let meta = api.meta(rows.shared(), &options);
            Ok(Entries {
                rows: rows.to_vec(),
                meta,
                cached,
                memory,
            })
        })
    }

    fn reply(self, value: &impl Serialize) -> Result<Reply, HttpError> {
        self.reply_with(|_, memory| memory.json(value))
    }

    /// Lets `make` build a response from the rows, and adds the query and cache headers to it.
    fn reply_with(
        self,
        make: impl FnOnce(&[Arc<EntryRow>], AnswerMemory) -> Result<Reply, HttpError>,
    ) -> Result<Reply, HttpError> {
        let reply = make(&self.rows, self.memory)?;
        let age_s = 0;
        Ok(self.cached.put(self.meta.put(reply), age_s))
    }
}

fn reply(api: &Api, call: &Call, value: &impl Serialize) -> Reply {
    Reply::json(value, api.layout(&call.params))
}

/// Writes a configuration entry, which is done by the primary datacenter. Returns false if the
/// write's `cas` index does not match.
async fn write(api: &Api, call: &Call, write: EntryWrite) -> Result<bool, HttpError> {
    options::refuse_tenancy(call)?;
    let mut memory = AnswerMemory::new(api, call);
    match &write {
        EntryWrite::Put { json, .. } => memory.add(WRITE_COPIES * json.expose().len())?,
        EntryWrite::Intention(_, json) => memory.add(WRITE_COPIES * json.len())?,
        EntryWrite::Delete { .. } | EntryWrite::Addresses(..) => {}
    }
    let MeshOutcome::Written(changed_keys) = api
        .mesh()
        .call(&call.caller, MeshCall::Write(write))
        .await?
    else {
        // The other outcome of a write is `NotNow`: its `cas` index did not match.
        return Ok(false);
    };
    for key in &changed_keys {
        call.notes
            .name("changed", &format!("{}/{}", key.kind, key.name));
    }
    Ok(true)
}

/// Reads the request body as JSON. The message of a parse error starts with `prefix`.
fn body(call: &mut Call, prefix: &'static str) -> BoxFuture<'static, Result<Value, HttpError>> {
    let empty_body = RequestBody::Whole(Default::default());
    let body = std::mem::replace(&mut call.body, empty_body);
    Box::pin(async move {
        let json = body.read(BODY_BYTES_MAX, too_large).await?;
        if size::count_values(&json) > VALUES_MAX {
            let message = format!("the body has more than {VALUES_MAX} values, {OVER_LIMIT}");
            return Err(HttpError::bad(message));
        }
        parse(&json).map_err(|error| HttpError::bad(format!("{prefix}: {error}")))
    })
}

/// Decodes the request body into a struct. Field names are case-insensitive, and unknown fields are
/// rejected.
async fn sent<T: DeserializeOwned + Default>(call: &mut Call) -> Result<T, HttpError> {
    from_value(body(call, DECODE_FAILED).await?, Unknown::Refuse)
        .map_err(|error| HttpError::bad(format!("{DECODE_FAILED}: {error}")))
}
