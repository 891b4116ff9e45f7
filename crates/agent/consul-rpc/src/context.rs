//! The context that a method of Consul's RPC protocol receives with each call: who sent the call,
//! with which options, and how to reach the cluster.
//!
//! Many calls can get the same result of a query (a `SharedAnswer`). To encode its rows only once,
//! the bytes can be cached with that result. A method chooses one of three reply builders:
//! - `shared_reply` caches the bytes under the method's name.
//! - `variant_reply` adds a key, for bytes that also depend on the call's arguments.
//! - `unshared_reply` caches nothing.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tribune_cluster::shared_answer::{Rows, SharedAnswer};
use tribune_cluster::{Consistency, Read, Write, WriteNote};
use tribune_consul_wire::memory::count_shared;
use tribune_consul_wire::msgpack::CodecError;
use tribune_consul_wire::options::CallOptions;
use tribune_consul_wire::{QueryMeta, Reply, RpcError};
use tribune_http_api::Api;
use tribune_http_api::options::Options;
use tribune_pki::Purpose;
use tribune_state::acl::Need;
use tribune_state::filter::{Filter, Model};
use tribune_state::query::TypedQuery;
use tribune_state::{Caller, Permissions, Query, Source};

/// Encodes the fields of a reply. It is boxed, so that the functions that run it are compiled once.
type Encode = Box<dyn FnOnce() -> Result<Bytes, RpcError> + Send>;

/// The agent at the other end of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    pub address: SocketAddr,
    /// With `Purpose::Certificate`, the agent has presented no certificate, and may only request
    /// one.
    pub purpose: Purpose,
}

/// Everything that a method knows about a call, apart from its own arguments.
#[derive(Clone)]
pub struct Context {
    /// The API of the datacenter that the call is addressed to.
    pub api: Arc<Api>,
    /// The API of this server's own datacenter. It differs from `api` if the call is addressed to
    /// another datacenter.
    pub home: Arc<Api>,
    pub peer: Arc<Peer>,
    /// The token of the call, or the anonymous caller if the call carries no token.
    pub caller: Caller,
    pub options: CallOptions,
    /// The name of the called method, such as `KVS.Get`.
    pub method: &'static str,
}

impl Context {
    /// Returns the call's read options in the form that the functions of the HTTP API take.
    pub fn read_options(&self) -> Options {
        let read = Read {
            datacenter: None,
            caller: self.caller.clone(),
            consistency: self.options.consistency(),
            is_cached: false,
            wait: self.options.wait(&self.api.config.limits),
            source: Source::Http,
            client: Some(self.peer.address.ip()),
        };
        Options {
            read,
            stale_max: self.options.stale_max(),
            cached: false,
        }
    }

    /// Runs a query. For a blocking call, this first waits for the result to change.
    ///
    /// # Errors
    /// Fails if the cluster cannot answer.
    pub async fn read<T>(
        &self,
        query: TypedQuery<T, impl Into<Query>>,
    ) -> Result<Rows<T>, RpcError> {
        Ok(self.api.read(query, &self.read_options()).await?)
    }

    /// Returns the metadata for the reply to a read, such as the index of `answer`.
    pub fn meta(&self, answer: &SharedAnswer) -> QueryMeta {
        self.api.meta(answer, &self.read_options()).into()
    }

    /// Builds the reply to a read. `encode` serializes the rows as a struct. Its output is cached
    /// with the query result, and reused for all calls of the same RPC method that get this result.
    /// It is a function pointer rather than a closure, so that its output cannot depend on one
    /// particular call.
    ///
    /// # Errors
    /// Fails if `encode` fails.
    pub async fn shared_reply<T: 'static>(
        &self,
        rows: &Rows<T>,
        encode: fn(&T) -> Result<Bytes, CodecError>,
    ) -> Result<Reply, RpcError> {
        // The encoding closure must own its data, so give it a second handle to the query result.
        // `share` does not copy the rows.
        let shared_rows = rows.share();
        let encoder: Encode = Box::new(move || Ok(encode(&shared_rows)?));
        let fields = self
            .cached_encoding(rows.shared(), self.method, encoder)
            .await?;
        Reply::with_encoded(self.meta(rows.shared()), &fields)
    }

    /// Encodes the fields of a reply with `encode`, and caches the bytes with the query result
    /// `rows`. Other calls of the same RPC method that get the same result then reuse the bytes.
    ///
    /// The output of `encode` may also depend on other values, such as options of the request.
    /// `variant` is part of the cache key, and must identify all of those values, or a call could
    /// get bytes that were encoded for different options.
    ///
    /// # Errors
    /// Fails if `encode` fails.
    pub async fn shared_fields<T: 'static>(
        &self,
        rows: &Rows<T>,
        variant: &str,
        encode: impl FnOnce(&T) -> Result<Bytes, RpcError> + Send + 'static,
    ) -> Result<Bytes, RpcError> {
        let name = format!("{} {variant}", self.method);
        let shared_rows = rows.share();
        self.cached_encoding(rows.shared(), &name, Box::new(move || encode(&shared_rows)))
            .await
    }

    /// Builds the reply to a read, from `rows` and their query metadata. The output of `encode` is
    /// cached under the key `variant` and reused for other calls, as [`Context::shared_fields`]
    /// describes.
    ///
    /// # Errors
    /// Fails if `encode` fails.
    pub async fn variant_reply<T: 'static>(
        &self,
        rows: &Rows<T>,
        variant: &str,
        encode: impl FnOnce(&T) -> Result<Bytes, RpcError> + Send + 'static,
    ) -> Result<Reply, RpcError> {
        let fields = self.shared_fields(rows, variant, encode).await?;
        Reply::with_encoded(self.meta(rows.shared()), &fields)
    }

    /// Builds a reply without caching its encoding, because no other call is likely to need it.
    ///
    /// # Errors
    /// Fails if `encode` fails.
    pub async fn unshared_reply<T: 'static>(
        &self,
        rows: &Rows<T>,
        encode: impl FnOnce(&T) -> Result<Bytes, CodecError> + Send + 'static,
    ) -> Result<Reply, RpcError> {
        let shared_rows = rows.share();
        let encoder: Encode = Box::new(move || Ok(encode(&shared_rows)?));
        let fields = self.run_encoder(rows.shared(), encoder).await?;
        Reply::with_encoded(self.meta(rows.shared()), &fields)
    }

    /// Returns the encoding that `answer` has cached under `name`, and creates it if it is missing.
    async fn cached_encoding(
        &self,
        answer: &Arc<SharedAnswer>,
        name: &str,
        encode: Encode,
    ) -> Result<Bytes, RpcError> {
        if let Some(bytes) = answer.named_encoding(name) {
            return Ok(bytes);
        }
        let api = self.api.clone();
        let address = self.peer.address;
        let owned_answer = answer.clone();
        let name = name.to_owned();
        let work = move || {
            owned_answer.encode_as(&name, || {
                let bytes = encode()?;
                // Count the cached bytes against the server's memory budget.
                count_shared(&api, address, bytes)
            })
        };
        self.run_encoder(answer, Box::new(work)).await
    }

    /// Runs `work` in the current task if the answer is short, and otherwise on the threads for
    /// long-running work.
    async fn run_encoder(&self, answer: &SharedAnswer, work: Encode) -> Result<Bytes, RpcError> {
        if answer.is_short() {
            return work();
        }
        self.api.long_work.run(async move { work() }).await?
    }

    /// Parses the filter expression of the call, if the call has one.
    ///
    /// # Errors
    /// Fails if the expression is not valid for the rows that `model` describes.
    pub fn filter(&self, model: &'static Model) -> Result<Option<Filter>, RpcError> {
        let expression = &self.options.filter;
        if expression.is_empty() {
            return Ok(None);
        }
        Ok(Some(Filter::new(expression, model)?))
    }

    /// Returns the options for proposing a write on behalf of the caller.
    pub fn write(&self) -> Write {
        Write {
            datacenter: None,
            source: Source::Http,
            caller: self.caller.clone(),
            client: Some(self.peer.address.ip()),
            note: None,
        }
    }

    /// Returns the options for a write that may change keys. They include the agent's address,
    /// which the history of keys records.
    pub fn write_of_keys(&self) -> Write {
        let note = WriteNote {
            address: Some(self.peer.address.ip()),
            reason: String::new(),
        };
        Write {
            note: Some(Box::new(note)),
            ..self.write()
        }
    }

    /// Returns the caller's permissions, from a stale read.
    ///
    /// # Errors
    /// Fails if the caller's token is unknown, or if no server can resolve it.
    pub async fn permissions(&self) -> Result<Permissions, RpcError> {
        Ok(self
            .api
            .cluster
            .permissions(self.caller.clone(), Consistency::Stale)
            .await?)
    }

    /// Checks a permission that the method's command or query does not check by itself.
    ///
    /// # Errors
    /// Fails if the caller lacks the permission.
    pub async fn require(&self, need: Need<'_>) -> Result<(), RpcError> {
        if self.permissions().await?.allows(need) {
            return Ok(());
        }
        // Before denying the call, check again with up-to-date permissions. The caller's token may
        // have gained `need` through a write that this server has not applied yet.
        let newest = self
            .api
            .cluster
            .permissions(self.caller.clone(), Consistency::Default)
            .await?;
        Ok(newest.require(need)?)
    }
}
