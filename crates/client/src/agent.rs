//! The API of the agent that the client is connected to, including its services and checks.
//!
//! Most methods only build a request, which is sent when it is awaited. A request is made of a
//! `Call` (the HTTP method, the route, and a name to append, or `NO_NAME`) and the function
//! that decodes the response: `json`, `list`, `optional` or `nothing`.

use std::collections::BTreeMap;

use tribune_api::agent::{
    AgentService, CheckRegistration, CheckUpdate, Member, RESTART_KEYS_HEADER, Self_,
    ServiceDefinition, Version,
};
use tribune_api::health::HealthCheck;
use tribune_api::why::Why;

use crate::call::transport::parse_list;
use crate::call::{Call, NO_NAME, Read, Transport, Write, json, list, nothing, optional};
use crate::error::Error;
use crate::monitor::LogStream;

/// The API of the connected agent, which [`crate::Client::agent`] returns.
#[derive(Debug)]
pub struct Agent<'a>(pub(crate) &'a Transport);

impl Agent<'_> {
    /// Reads the agent's configuration, its gossip member record and its statistics.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// println!("{:?}", client.agent().itself().await?);
    /// # Ok(()) }
    /// ```
    pub fn itself(&self) -> Read<Self_> {
        Read::new(self.0, Call::new("GET", "/v1/agent/self", NO_NAME), json)
    }

    /// Reads the version of the agent.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// println!("{:?}", client.agent().version().await?);
    /// # Ok(()) }
    /// ```
    #[inline]
    pub fn version(&self) -> Read<Version> {
        Read::new(self.0, Call::new("GET", "/v1/agent/version", NO_NAME), json)
    }

    /// The members of the cluster as this agent sees them.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// for member in client.agent().members().await? {
    ///     println!("{}", member.name);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn members(&self) -> Read<Vec<Member>> {
        Read::new(self.0, Call::new("GET", "/v1/agent/members", NO_NAME), list)
    }

    /// The services registered with this agent, by id.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let has_web = client.agent().services().await?.contains_key("web");
    /// # Ok(()) }
    /// ```
    #[inline]
    pub fn services(&self) -> Read<BTreeMap<String, AgentService>> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/agent/services", NO_NAME),
            json,
        )
    }

    /// Explains, for each instance of a service, why clients do or do not discover it. Only Tribune
    /// serves this route.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// println!("{:#?}", client.agent().why("web").await?);
    /// # Ok(()) }
    /// ```
    pub fn why(&self, service: &str) -> Read<Why> {
        Read::new(
            self.0,
            Call::new("GET", "/v1/agent/why/service/", service),
            json,
        )
    }

    /// Reads one of the agent's services by its id, or returns `None` if it does not exist.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let port = client.agent().service("web").await?.map(|service| service.port);
    /// # Ok(()) }
    /// ```
    #[inline]
    pub fn service(&self, id: &str) -> Read<Option<AgentService>> {
        Read::new(self.0, Call::new("GET", "/v1/agent/service/", id), optional)
    }

    /// The checks of this agent, by id.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let has_check = client.agent().checks().await?.contains_key("service:web");
    /// # Ok(()) }
    /// ```
    pub fn checks(&self) -> Read<BTreeMap<String, HealthCheck>> {
        Read::new(self.0, Call::new("GET", "/v1/agent/checks", NO_NAME), json)
    }

    /// Registers a service with its checks, or replaces the service with the same id. Existing
    /// checks that the definition omits are kept; use [`Agent::replace_service`] to remove them.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().register_service(&api::agent::ServiceDefinition::new("web", 80)).await?;
    /// # Ok(()) }
    /// ```
    pub fn register_service(&self, service: &ServiceDefinition) -> Write<()> {
        let call = Call::new("PUT", "/v1/agent/service/register", NO_NAME).with_json(service);
        Write::new(self.0, call, nothing)
    }

    /// Registers a service like [`Agent::register_service`], and also removes any of its checks
    /// that the definition omits.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().replace_service(&api::agent::ServiceDefinition::new("web", 81)).await?;
    /// # Ok(()) }
    /// ```
    #[inline]
    pub fn replace_service(&self, service: &ServiceDefinition) -> Write<()> {
        self.register_service(service)
            .option("replace-existing-checks", true)
    }

    /// Removes a service from the agent.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().deregister_service("web").await?;
    /// # Ok(()) }
    /// ```
    pub fn deregister_service(&self, id: &str) -> Write<()> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/agent/service/deregister/", id),
            nothing,
        )
    }

    /// Registers a health check with the agent.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let check = serde_json::from_str(r#"{"Name": "job", "TTL": "30s"}"#)?;
    /// client.agent().register_check(&check).await?;
    /// # Ok(()) }
    /// ```
    #[inline]
    pub fn register_check(&self, check: &CheckRegistration) -> Write<()> {
        let call = Call::new("PUT", "/v1/agent/check/register", NO_NAME).with_json(check);
        Write::new(self.0, call, nothing)
    }

    /// Removes a health check from the agent.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().deregister_check("job").await?;
    /// # Ok(()) }
    /// ```
    pub fn deregister_check(&self, id: &str) -> Write<()> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/agent/check/deregister/", id),
            nothing,
        )
    }

    /// Sets the status of a TTL check, such as [`STATUS_PASSING`], and restarts its TTL. If a
    /// service has a single check, that check's id is `service:<service id>`.
    ///
    /// [`STATUS_PASSING`]: tribune_api::health::STATUS_PASSING
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().update_check("service:web", "passing", "all is well").await?;
    /// # Ok(()) }
    /// ```
    #[inline]
    pub fn update_check(&self, check_id: &str, status: &str, output: &str) -> Write<()> {
        let update = CheckUpdate {
            status: status.to_owned(),
            output: output.to_owned(),
        };
        let call = Call::new("PUT", "/v1/agent/check/update/", check_id).with_json(&update);
        Write::new(self.0, call, nothing)
    }

    /// Puts the node into maintenance mode with the given reason, or ends the mode if `reason` is
    /// `None`. During maintenance, all services of the node count as critical.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().maintenance(Some("a new kernel")).await?;
    /// # Ok(()) }
    /// ```
    pub fn maintenance(&self, reason: Option<&str>) -> Write<()> {
        let call = Call::new("PUT", "/v1/agent/maintenance", NO_NAME);
        Write::new(self.0, with_maintenance_params(call, reason), nothing)
    }

    /// Puts one service into maintenance mode with the given reason, or ends the mode if `reason`
    /// is `None`.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().service_maintenance("web", Some("an upgrade")).await?;
    /// # Ok(()) }
    /// ```
    pub fn service_maintenance(&self, id: &str, reason: Option<&str>) -> Write<()> {
        let call = Call::new("PUT", "/v1/agent/service/maintenance/", id);
        Write::new(self.0, with_maintenance_params(call, reason), nothing)
    }

    /// Makes the agent join the cluster of the agent at `address`.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().join("10.0.0.1").await?;
    /// # Ok(()) }
    /// ```
    pub fn join(&self, address: &str) -> Write<()> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/agent/join/", address),
            nothing,
        )
    }

    /// Makes the agent leave the cluster and shut down.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().leave().await?;
    /// # Ok(()) }
    /// ```
    pub fn leave(&self) -> Write<()> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/agent/leave", NO_NAME),
            nothing,
        )
    }

    /// Marks a failed member as having left; `prune` removes it at once.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().force_leave("node3", false).await?;
    /// # Ok(()) }
    /// ```
    pub fn force_leave(&self, node: &str, prune: bool) -> Write<()> {
        let mut call = Call::new("PUT", "/v1/agent/force-leave/", node);
        if prune {
            call = call.with_bare("prune");
        }
        Write::new(self.0, call, nothing)
    }

    /// Streams the lines that the agent logs from now on, at `level` and above. The level ranges
    /// from `trace` to `error`, and an empty string means `info`.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let mut log = client.agent().monitor("debug", false).await?;
    /// let first_lines = log.next().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The agent cannot be reached, or does not know the level.
    pub async fn monitor(&self, level: &str, as_json: bool) -> Result<LogStream, Error> {
        let mut call = Call::new("GET", "/v1/agent/monitor", NO_NAME);
        if !level.is_empty() {
            call = call.with("loglevel", level);
        }
        if as_json {
            call = call.with("logjson", true);
        }
        LogStream::open(self.0, &call).await
    }

    /// Makes the agent reload its configuration.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// client.agent().reload().await?;
    /// # Ok(()) }
    /// ```
    pub fn reload(&self) -> Write<()> {
        Write::new(
            self.0,
            Call::new("PUT", "/v1/agent/reload", NO_NAME),
            nothing,
        )
    }

    /// Like [`Agent::reload`], but also reports the changes that the reload could not apply.
    ///
    /// ```no_run
    /// # use tribune_client::*; async fn run(client: Client) -> anyhow::Result<()> {
    /// let report = client.agent().reload_with_report().await?;
    /// let needs_restart = !report.restart_keys.is_empty();
    /// # Ok(()) }
    /// ```
    pub fn reload_with_report(&self) -> Write<ReloadReport> {
        let call = Call::new("PUT", "/v1/agent/reload", NO_NAME);
        Write::new(self.0, call, |reply| {
            let restart_keys = parse_list(&reply.success()?.headers, RESTART_KEYS_HEADER);
            Ok(ReloadReport { restart_keys })
        })
    }
}

/// The result of [`Agent::reload_with_report`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReloadReport {
    /// The changed configuration keys that take effect only after a restart. The list is always
    /// empty for Consul and for older versions of Tribune, which do not report such keys.
    pub restart_keys: Vec<String>,
}

/// Adds the parameters that begin maintenance mode with `reason`, or end it if that is `None`.
fn with_maintenance_params(call: Call, reason: Option<&str>) -> Call {
    let is_enabled = reason.is_some();
    let call = call.with("enable", is_enabled);
    match reason {
        Some(reason) if !reason.is_empty() => call.with("reason", reason),
        _ => call,
    }
}
