//! The requests that several probes have in common.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tribune_client::{Client, Error, raw};

use crate::consul::{self, ANSWER_TIME_MAX};

/// An entry in the response of `/v1/health/service`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Instance {
    service: Service,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    tags: Option<Vec<String>>,
}

impl Instance {
    pub fn has_tag(&self, tag: &str) -> bool {
        self.service.tags.iter().flatten().any(|own| own == tag)
    }
}

/// Registers a service with one tag on the agent, or replaces the tag if the service exists.
pub(super) async fn register_tagged(api: &Client, name: &str, tag: &str) -> Result<(), Error> {
    register(api, &json!({ "Name": name, "Tags": [tag] })).await
}

pub(super) async fn register(api: &Client, service: &Value) -> Result<(), Error> {
    let request = api.put("/v1/agent/service/register", service.to_string());
    request.timeout(ANSWER_TIME_MAX).await.map(drop)
}

/// Fails until the agent has copied its service to the server's catalog.
pub(super) async fn require_in_catalog(api: &Client, name: &str) -> Result<(), Error> {
    let instances: Vec<Instance> = consul::get(api, &format!("/v1/health/service/{name}")).await?;
    if instances.is_empty() {
        return Err(Error::Invalid(format!("{name} is not in the catalog")));
    }
    Ok(())
}

pub(super) async fn write_key(api: &Client, key: &str, value: &str) -> Result<(), Error> {
    let request = api.put(&format!("/v1/kv/{key}"), value.to_owned());
    request.timeout(ANSWER_TIME_MAX).await.map(drop)
}

/// Sends a JSON body, and decodes the response.
pub(super) async fn send<T: DeserializeOwned>(
    api: &Client,
    method: &'static str,
    path: &str,
    body: &Value,
) -> Result<T, Error> {
    let response = raw::send(api, method, path, "", body).await?;
    consul::decode(path, response.to_string().as_bytes())
}
