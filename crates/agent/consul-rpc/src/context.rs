//! One call, as methods get it: who sent it, with which options, and the way to the cluster.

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
use tribune_state::{Caller, Query, Rights, Source};

/// Encodes the fields of a reply. It is boxed, so that the functions that run it are compiled once.
type Encode = Box<dyn FnOnce() -> Result<Bytes, RpcError> + Send>;

/// The agent at the other end of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    pub address: SocketAddr,
    /// With `Purpose::Certificate`, it has shown no certificate, and may only ask for one.
    pub purpose: Purpose,
}

#[derive(Clone)]
pub struct Context {
    /// The API of the datacenter that the call names.
    pub api: Arc<Api>,
    /// The API of this server's datacenter.
    pub home: Arc<Api>,
    pub peer: Arc<Peer>,
    /// The token of the call; anonymous if it has none.
    pub caller: Caller,
    pub options: CallOptions,
    /// The name of the method.
    pub method: &'static str,
}

impl Context {
    /// The options of a read, as the functions of the HTTP API take them.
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

    /// Reads, and waits for a change if the call says so.
    ///
    /// # Errors
    /// If the cluster cannot answer.
    pub async fn read<T>(
        &self,
        query: TypedQuery<T, impl Into<Query>>,
    ) -> Result<Rows<T>, RpcError> {
        Ok(self.api.read(query, &self.read_options()).await?)
    }

    pub fn meta(&self, answer: &SharedAnswer) -> QueryMeta {
        self.api.meta(answer, &self.read_options()).into()
    }

    /// The reply to a read. `encode` makes a struct of the rows, once for all calls of this method
    /// that share the answer. It is a plain function, since it must not depend on one call.
    ///
    /// # Errors
    /// If `encode` fails.
    pub async fn shared_reply<T: 'static>(
        &self,
        rows: &Rows<T>,
        encode: fn(&T) -> Result<Bytes, CodecError>,
    ) -> Result<Reply, RpcError> {
        let handle = rows.share();
        let work: Encode = Box::new(move || Ok(encode(&handle)?));
        let fields = self.encoding(rows.shared(), self.method, work).await?;
        Reply::with_encoded(self.meta(rows.shared()), &fields)
    }

    /// The fields of a reply that depends on more than the rows. Calls share them if `variant` is
    /// the same too, so it must show all else that `encode` uses.
    ///
    /// # Errors
    /// If `encode` fails.
    pub async fn shared_fields<T: 'static>(
        &self,
        rows: &Rows<T>,
        variant: &str,
        encode: impl FnOnce(&T) -> Result<Bytes, RpcError> + Send + 'static,
    ) -> Result<Bytes, RpcError> {
        let name = format!("{} {variant}", self.method);
        let handle = rows.share();
        self.encoding(rows.shared(), &name, Box::new(move || encode(&handle)))
            .await
    }

    /// [`Context::shared_fields`] as a reply.
    ///
    /// # Errors
    /// If `encode` fails.
    pub async fn variant_reply<T: 'static>(
        &self,
        rows: &Rows<T>,
        variant: &str,
        encode: impl FnOnce(&T) -> Result<Bytes, RpcError> + Send + 'static,
    ) -> Result<Reply, RpcError> {
        let fields = self.shared_fields(rows, variant, encode).await?;
        Reply::with_encoded(self.meta(rows.shared()), &fields)
    }

    /// A reply that no other call is likely to need.
    ///
    /// # Errors
    /// If `encode` fails.
    pub async fn own_reply<T: 'static>(
        &self,
        rows: &Rows<T>,
        encode: impl FnOnce(&T) -> Result<Bytes, CodecError> + Send + 'static,
    ) -> Result<Reply, RpcError> {
        let handle = rows.share();
        let work: Encode = Box::new(move || Ok(encode(&handle)?));
        let fields = self.work_on(rows.shared(), work).await?;
        Reply::with_encoded(self.meta(rows.shared()), &fields)
    }

    async fn encoding(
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
        let handle = answer.clone();
        let name = name.to_owned();
        let work = move || handle.encode_as(&name, || count_shared(&api, address, encode()?));
        self.work_on(answer, Box::new(work)).await
    }

    /// Runs `work` here if the answer is short, and else on the threads for long work.
    async fn work_on(&self, answer: &SharedAnswer, work: Encode) -> Result<Bytes, RpcError> {
        if answer.is_short() {
            return work();
        }
        self.api.long_work.run(async move { work() }).await?
    }

    /// The filter of the call, if it has one.
    ///
    /// # Errors
    /// If it is invalid for these rows.
    pub fn filter(&self, model: &'static Model) -> Result<Option<Filter>, RpcError> {
        let text = Some(&self.options.filter).filter(|text| !text.is_empty());
        Ok(text.map(|text| Filter::new(text, model)).transpose()?)
    }

    /// The options of a write.
    pub fn write(&self) -> Write {
        Write {
            datacenter: None,
            source: Source::Http,
            caller: self.caller.clone(),
            client: Some(self.peer.address.ip()),
            note: None,
        }
    }

    /// The options of a write that the history of keys records, with the agent's address.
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

    /// The permissions of the caller.
    ///
    /// # Errors
    /// If its token is unknown, or no server can say.
    pub async fn rights(&self) -> Result<Rights, RpcError> {
        Ok(self
            .api
            .cluster
            .rights(self.caller.clone(), Consistency::Stale)
            .await?)
    }

    /// Checks a permission that no command or query checks.
    ///
    /// # Errors
    /// If the caller lacks it.
    pub async fn require(&self, need: Need<'_>) -> Result<(), RpcError> {
        if self.rights().await?.allows(need) {
            return Ok(());
        }
        // The permission may be newer than the state of this server.
        let newest = self
            .api
            .cluster
            .rights(self.caller.clone(), Consistency::Default)
            .await?;
        Ok(newest.require(need)?)
    }
}
