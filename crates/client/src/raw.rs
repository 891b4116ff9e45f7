//! Requests with any JSON, for the command line's routes that have no methods of their own.

use serde_json::Value;
use tokio::io::AsyncRead;
use tribune_api::operator::backup::RestoreReport;

use crate::call::{Call, Read, Write, json};
use crate::{Client, Error};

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
    Read::new(client, call, json)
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
    let call = if body.is_null() { call } else { call.with_json(body) };
    Write::new(client, call, |reply| {
        if reply.body.is_empty() { reply.success().map(|_| Value::Null) } else { json(reply) }
    })
    .await
}

/// Sends an archive to a route for restores.
pub async fn restore(
    client: &Client,
    route: &str,
    params: &[(&'static str, &str)],
    archive: impl AsyncRead + Unpin + Send + 'static,
) -> Result<RestoreReport, Error> {
    client.snapshot().upload(with_all(Call::new("PUT", route, ""), params), archive).await
}

fn with_all(call: Call, params: &[(&'static str, &str)]) -> Call {
    params.iter().fold(call, |call, (name, value)| call.with(name, value))
}
