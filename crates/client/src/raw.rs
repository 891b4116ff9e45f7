//! Untyped requests, for the command line and for watches.

use bytes::Bytes;
use serde_json::Value;
use tokio::io::AsyncRead;
use tribune_api::operator::backup::RestoreReport;

pub use crate::call::Call;
use crate::call::{Read, WAIT_DEFAULT, Write, json};
use crate::config::Endpoint;
pub use crate::feed::events::{EventReader, EventStream};
pub use crate::feed::parse::{Parser as EventParser, RawEvent};
pub use crate::kv::exact::{SHORTENED, is_clean};
pub use crate::watch::next_index;
use crate::{Client, Error};

/// A client with this TLS instead of what its settings say, even on a Unix socket.
pub fn with_tls(config: crate::Config, tls: Option<rustls::ClientConfig>) -> Result<Client, Error> {
    crate::call::Transport::with_tls(config, tls).map(Client)
}

/// The settings of a client.
pub fn config(client: &Client) -> &crate::Config {
    client.0.settings().0
}

/// The host of a client's agent; empty with a Unix socket.
pub fn host(client: &Client) -> String {
    match client.0.settings().1 {
        Endpoint::Tcp { host, .. } => host.clone(),
        Endpoint::Unix(_) => String::new(),
    }
}

/// Reads `route`, followed by an encoded name.
pub async fn get(
    client: &Client,
    route: &str,
    name: &str,
    params: &[(&'static str, &str)],
) -> Result<Value, Error> {
    read(client, (route, name), params).await
}

/// The same as a request that can also give the index of its answer.
pub fn read(
    client: &Client,
    (route, name): (&str, &str),
    params: &[(&'static str, &str)],
) -> Read<Value> {
    let call = with_all(Call::new("GET", route, name), params);
    Read::new(&client.0, call, json)
}

/// Null stands for no body, in the request and in the answer.
pub async fn send(
    client: &Client,
    method: &'static str,
    route: &str,
    name: &str,
    body: &Value,
) -> Result<Value, Error> {
    send_with(client, method, (route, name), &[], body).await
}

/// The same with parameters.
pub async fn send_with(
    client: &Client,
    method: &'static str,
    (route, name): (&str, &str),
    params: &[(&'static str, &str)],
    body: &Value,
) -> Result<Value, Error> {
    let call = with_all(Call::new(method, route, name), params);
    let call = if body.is_null() {
        call
    } else {
        call.with_json(body)
    };
    Write::new(&client.0, call, |reply| {
        if reply.body.is_empty() {
            reply.success().map(|_| Value::Null)
        } else {
            json(reply)
        }
    })
    .await
}

/// Reads a response that has no end.
pub async fn stream(
    client: &Client,
    route: &str,
    params: &[(&'static str, &str)],
) -> Result<crate::Download, Error> {
    crate::Download::open(&client.0, &with_all(Call::new("GET", route, ""), params)).await
}

/// Sends an archive to a route for restores.
pub async fn restore(
    client: &Client,
    route: &str,
    params: &[(&'static str, &str)],
    archive: impl AsyncRead + Unpin + Send + 'static,
) -> Result<RestoreReport, Error> {
    client
        .snapshot()
        .upload(with_all(Call::new("PUT", route, ""), params), archive)
        .await
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The HTTP status.
    pub status: u16,
    /// `X-Consul-Index`; 0 if there is none.
    pub index: u64,
    /// True if access control has left out rows.
    pub is_filtered: bool,
    /// The body.
    pub body: Bytes,
}

/// Reads a path with its query, as a blocking query.
///
/// # Errors
/// If there is no answer.
pub async fn fetch(client: &Client, target: String) -> Result<Fetched, Error> {
    let mut call = Call::new("GET", "", "");
    call.path = target;
    call.wait = Some(WAIT_DEFAULT);
    let reply = client.0.send(&call).await?;
    let index = reply.meta.index;
    let is_filtered = reply.meta.filtered_by_acl;
    Ok(Fetched {
        status: reply.status,
        index,
        is_filtered,
        body: reply.body,
    })
}

fn with_all(call: Call, params: &[(&'static str, &str)]) -> Call {
    params
        .iter()
        .fold(call, |call, (name, value)| call.with(name, value))
}
