//! The routes of the service mesh, and the reads and writes of entries that they share.

pub mod ca;
pub mod chain;
pub mod config;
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

/// The start of the error for a body that cannot be read.
const DECODE_FAILED: &str = "Request decode failed";
/// Twice the largest entry, which may be sent with indentation.
const BODY_BYTES_MAX: usize = 1 << 20;
/// More than the largest entry of intentions has. Each value may take half a kilobyte once decoded.
const VALUES_MAX: usize = 50_000;
/// A write waits for its turn with so many copies of its JSON.
const WRITE_COPIES: usize = 4;

/// The entries of an answer, and its headers.
struct Entries {
    rows: Vec<Arc<EntryRow>>,
    meta: Meta,
    cached: Cached,
    /// For all that the request makes of them.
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
            let cached = if options.cached {
                api.caches.reads.note(&(&which, &call.caller), false)
            } else {
                Cached::No
            };
            let rows = api
                .read(query::entries(which), &options)
                .await
                .map_err(HttpError::with_meta)?;
            let mut memory = AnswerMemory::new(api, call);
            // A server shares the rows with its state.
            let is_copy = !api.config.role.server || api.membership.is_remote;
            let bytes =
                |row: &Arc<EntryRow>| size_of_val(row) + if is_copy { row.bytes() } else { 0 };
            memory.add(rows.iter().map(bytes).sum())?;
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

    /// Adds the headers to a response that is made of the rows.
    fn reply_with(
        self,
        make: impl FnOnce(&[Arc<EntryRow>], AnswerMemory) -> Result<Reply, HttpError>,
    ) -> Result<Reply, HttpError> {
        Ok(self
            .cached
            .put(self.meta.put(make(&self.rows, self.memory)?), 0))
    }
}

fn reply(api: &Api, call: &Call, value: &impl Serialize) -> Reply {
    Reply::json(value, api.layout(&call.params))
}

/// False if the `cas` of the write does not hold. The primary datacenter carries it out.
async fn write(api: &Api, call: &Call, write: EntryWrite) -> Result<bool, HttpError> {
    options::refuse_tenancy(call)?;
    let mut memory = AnswerMemory::new(api, call);
    match &write {
        EntryWrite::Put { json, .. } => memory.add(WRITE_COPIES * json.expose().len())?,
        EntryWrite::Intention(_, json) => memory.add(WRITE_COPIES * json.len())?,
        EntryWrite::Delete { .. } | EntryWrite::Addresses(..) => {}
    }
    let MeshOutcome::Written(keys) = api
        .mesh()
        .call(&call.caller, MeshCall::Write(write))
        .await?
    else {
        return Ok(false);
    };
    keys.iter().for_each(|key| {
        call.notes
            .name("changed", &format!("{}/{}", key.kind, key.name))
    });
    Ok(true)
}

/// The JSON of a request. An error begins with `prefix`.
fn body(call: &mut Call, prefix: &'static str) -> BoxFuture<'static, Result<Value, HttpError>> {
    let body = std::mem::replace(&mut call.body, RequestBody::Whole(Default::default()));
    Box::pin(async move {
        let json = body.read(BODY_BYTES_MAX, too_large).await?;
        if size::count_values(&json) > VALUES_MAX {
            let why = format!("the body has more than {VALUES_MAX} values, {OVER_LIMIT}");
            return Err(HttpError::bad(why));
        }
        parse(&json).map_err(|why| HttpError::bad(format!("{prefix}: {why}")))
    })
}

/// The body as a struct, whose names match in any case. It may have no others.
async fn sent<T: DeserializeOwned + Default>(call: &mut Call) -> Result<T, HttpError> {
    from_value(body(call, DECODE_FAILED).await?, Unknown::Refuse)
        .map_err(|why| HttpError::bad(format!("{DECODE_FAILED}: {why}")))
}
