//! A synchronous client for the agent's HTTP API, which the mesh commands use. Each method runs one
//! request to its end.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tribune_api::agent::ServiceDefinition;
use tribune_cli_base::console::{Runtime, runtime};
use tribune_cli_base::{Console, Failure, Parsed, decode};
use tribune_client::{Client, raw};

/// The query parameters of a request, as names and values.
pub(crate) type Params<'a> = &'a [(&'static str, &'a str)];

pub(crate) struct Agent {
    pub client: Client,
    pub runtime: Runtime,
    /// True if the cluster is known to have no leader. Reads are then stale, and do not wait.
    pub is_leaderless: bool,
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

/// The methods that take `route` and `name` concatenate them to form the URL path, as in
/// `/v1/catalog/service/` and `web`. Only `name` is percent-encoded.
impl Agent {
    pub fn new(console: &mut Console, flags: &Parsed) -> Result<Agent, Failure> {
        Ok(Agent {
            client: console.client(flags)?,
            runtime: runtime()?,
            is_leaderless: false,
        })
    }

    /// Sends a GET request, and decodes the response.
    pub fn get<T: DeserializeOwned>(
        &self,
        route: &str,
        name: &str,
        params: Params<'_>,
    ) -> Result<T, RequestError> {
        let response = self.read(route, name, params)?;
        Ok(decode::answer(&response)?)
    }

    /// Sends a GET request, and returns the response as untyped JSON.
    pub fn read(&self, route: &str, name: &str, params: Params<'_>) -> Result<Value, RequestError> {
        let mut params = params.to_vec();
        if self.is_leaderless {
            params.push(("stale", ""));
        }
        let request = raw::get(&self.client, route, name, &params);
        Ok(self.runtime.block_on(request)?)
    }

    /// Sends a POST request without a body, and decodes the response.
    pub fn post<T: DeserializeOwned>(
        &self,
        route: &str,
        name: &str,
        params: Params<'_>,
    ) -> Result<T, RequestError> {
        let request = raw::send_with(&self.client, "POST", (route, name), params, &Value::Null);
        Ok(decode::answer(&self.runtime.block_on(request)?)?)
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
        route_and_name: (&str, &str),
        params: Params<'_>,
        body: &impl Serialize,
    ) -> Result<bool, RequestError> {
        self.send(method, route_and_name, params, &json!(body))
    }

    pub fn register(&self, service: &ServiceDefinition) -> Result<(), RequestError> {
        let request = self.client.agent().register_service(service);
        Ok(self.runtime.block_on(request.into_future())?)
    }

    fn send(
        &self,
        method: &'static str,
        route_and_name: (&str, &str),
        params: Params<'_>,
        body: &Value,
    ) -> Result<bool, RequestError> {
        let request = raw::send_with(&self.client, method, route_and_name, params, body);
        let response = self.runtime.block_on(request)?;
        let is_refused = response.as_bool() == Some(false);
        Ok(!is_refused)
    }
}
