//! A client for the agent whose requests block until their response arrives.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tribune_api::agent::ServiceDefinition;
use tribune_cli_base::console::{Runtime, runtime};
use tribune_cli_base::{Console, Failure, Parsed, decode};
use tribune_client::{Client, raw};

pub(crate) type Params<'a> = &'a [(&'static str, &'a str)];

pub(crate) struct Agent {
    pub client: Client,
    pub runtime: Runtime,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error(transparent)]
    Failed(#[from] tribune_client::Error),
    #[error("the agent's response is invalid: {0}")]
    Undecodable(#[from] serde_json::Error),
}

impl RequestError {
    pub fn status(&self) -> Option<u16> {
        match self {
            RequestError::Failed(error) => error.status(),
            RequestError::Undecodable(_) => None,
        }
    }
}

/// The URL path of a request is `route` followed by `name`. Only `name` is percent-encoded.
impl Agent {
    pub fn new(console: &mut Console, flags: &Parsed) -> Result<Agent, Failure> {
        Ok(Agent {
            client: console.client(flags)?,
            runtime: runtime()?,
        })
    }

    pub fn get<T: DeserializeOwned>(
        &self,
        route: &str,
        name: &str,
        params: Params<'_>,
    ) -> Result<T, RequestError> {
        Ok(decode::answer(&self.read(route, name, params)?)?)
    }

    pub fn read(&self, route: &str, name: &str, params: Params<'_>) -> Result<Value, RequestError> {
        Ok(self
            .runtime
            .block_on(raw::get(&self.client, route, name, params))?)
    }

    /// Like [`Agent::get`], but returns `None` for the status 404.
    pub fn find<T: DeserializeOwned>(
        &self,
        route: &str,
        name: &str,
        params: Params<'_>,
    ) -> Result<Option<T>, RequestError> {
        match self.get(route, name, params) {
            Err(error) if error.status() == Some(404) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Sends a write. Returns false if the agent responds with `false`, which means that a
    /// condition such as check-and-set does not hold.
    pub fn write(
        &self,
        method: &'static str,
        path: (&str, &str),
        params: Params<'_>,
        body: &impl Serialize,
    ) -> Result<bool, RequestError> {
        self.send(method, path, params, &json!(body))
    }

    pub fn register(&self, service: &ServiceDefinition) -> Result<(), RequestError> {
        let request = self.client.agent().register_service(service);
        Ok(self.runtime.block_on(request.into_future())?)
    }

    fn send(
        &self,
        method: &'static str,
        path: (&str, &str),
        params: Params<'_>,
        body: &Value,
    ) -> Result<bool, RequestError> {
        let response =
            self.runtime
                .block_on(raw::send_with(&self.client, method, path, params, body))?;
        Ok(response.as_bool().unwrap_or(true))
    }
}
