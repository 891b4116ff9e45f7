//! Reads `load_balancer` blocks, for an agent and for `tribune lb`.
//!
//! A block describes either a *plain* load balancer or a *front door*, which has a table of routes
//! that it takes from its settings and from the tags of services.
//!
//! Invariant: a block yields a plain balancer unless it has a setting that only front doors
//! support.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::Value as Json;
use tribune_balancer_core::LoadBalancer;
use tribune_ordering::Order as _;
use tribune_routes::model::{Action, InstanceProtocol, Subset};
use tribune_routes::settings::{self as front_door, SplitBlock};
use tribune_state::filter::{Filter, FilterError, INSTANCE};

use crate::error::Findings;
use crate::settings::Settings;
use crate::value::Value;

/// One `load_balancer` block.
#[derive(Clone, Debug, PartialEq)]
pub enum BalancerConfig {
    Plain(LoadBalancer),
    FrontDoor(FrontDoorConfig),
}

/// A load balancer that has a table of routes.
#[derive(Clone, Debug, PartialEq)]
pub struct FrontDoorConfig {
    pub settings: Arc<front_door::Settings>,
    /// The policies, timeouts and limits that apply to all listeners and backends of this load
    /// balancer.
    pub balancer: LoadBalancer,
}

/// Why a `load_balancer` block of the configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum BalancerError {
    #[error(transparent)]
    Balancer(#[from] tribune_balancer_core::SettingsError),
    #[error(transparent)]
    FrontDoor(#[from] front_door::SettingsError),
    #[error("filter: {0}")]
    Filter(FilterError),
}

impl BalancerConfig {
    /// Parses and validates one block.
    ///
    /// # Errors
    /// The first setting that cannot be used.
    pub fn parse(block: &Json) -> Result<BalancerConfig, BalancerError> {
        let SplitBlock {
            front_door: front_door_settings,
            rest: basic_settings,
        } = front_door::Settings::split(block)?;
        let routes_may_use_tls = front_door_settings
            .as_ref()
            .is_some_and(may_choose_instance_tls);
        let balancer = parse_basic_settings(basic_settings, routes_may_use_tls)?;
        check_filter(&balancer.filter)?;
        let Some(settings) = front_door_settings else {
            return Ok(BalancerConfig::Plain(balancer));
        };
        check_route_filters(&settings)?;
        Ok(BalancerConfig::FrontDoor(FrontDoorConfig {
            settings: Arc::new(settings),
            balancer,
        }))
    }

    pub fn balancer(&self) -> &LoadBalancer {
        match self {
            BalancerConfig::Plain(balancer) => balancer,
            BalancerConfig::FrontDoor(front_door) => &front_door.balancer,
        }
    }

    /// Returns the addresses that the load balancer listens on.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            // `check` returns the listen address, if the settings are valid.
            BalancerConfig::Plain(balancer) => balancer.check().into_iter().collect(),
            BalancerConfig::FrontDoor(front_door) => front_door
                .settings
                .listeners
                .iter()
                .map(|listener| listener.address)
                .chain(front_door.settings.operation.health_listen)
                .collect(),
        }
    }
}

/// Parses the settings that plain balancers and front doors have in common.
fn parse_basic_settings(
    mut settings: Json,
    routes_may_use_tls: bool,
) -> Result<LoadBalancer, BalancerError> {
    // Routes that connect to instances over TLS use the balancer's `instance_ca_file` and related
    // keys. But `LoadBalancer::parse` accepts those keys only if `instance_tls` is on for the whole
    // balancer. So if it is off, turn it on just for parsing.
    let is_tls_off = matches!(settings.get("instance_tls"), None | Some(Json::Bool(false)));
    let only_routes_have_tls = routes_may_use_tls && is_tls_off;
    if only_routes_have_tls && let Some(keys) = settings.as_object_mut() {
        keys.insert("instance_tls".to_owned(), true.into());
    }
    let mut balancer = LoadBalancer::parse_among(&settings, front_door::KEYS)?;
    if only_routes_have_tls {
        balancer.instance_tls = false;
    }
    Ok(balancer)
}

/// Converts a `load_balancer` block to JSON.
///
/// This decides only what a repeated key means. Its last value counts, as elsewhere in the
/// configuration, unless that would leave a setting that a plain balancer cannot hold, such as a
/// `routes` block. Then the values are collected into a list. [`BalancerConfig::parse`] decides
/// from the result which kind of balancer the block describes.
pub(crate) fn to_json(block: &Value) -> Json {
    let last_values = block.to_json();
    if front_door::Settings::is_used_by(&last_values) {
        block.to_json_with_blocks()
    } else {
        last_values
    }
}

/// Reads an agent's `load_balancer` blocks. On a server, each block must set `allow_on_server`, so
/// that a server never runs a load balancer by accident.
pub(crate) fn read(
    settings: &Settings,
    findings: &mut Findings,
) -> (Vec<LoadBalancer>, Vec<FrontDoorConfig>) {
    let is_server = settings.get("server") && !settings.is_dev();
    let mut plain = Vec::new();
    let mut front_doors = Vec::new();
    let mut used_addresses = HashSet::new();
    let blocks: Vec<Json> = settings.get("load_balancer");
    for (position, block) in blocks.iter().enumerate() {
        let config = match BalancerConfig::parse(block) {
            Ok(config) => config,
            Err(error) => {
                findings.rule(format!("load_balancer[{position}]: {error}"));
                continue;
            }
        };
        if is_server && !config.balancer().allow_on_server {
            findings.rule(format!(
                "load_balancer[{position}]: a server should not balance requests, since they take \
                 time and memory from the cluster. Use a client agent, or set allow_on_server = \
                 true"
            ));
        }
        let mut addresses = config.addresses();
        addresses.order();
        addresses.dedup();
        for address in addresses {
            let is_free = used_addresses.insert(address);
            if !is_free {
                findings.rule(format!(
                    "load_balancer[{position}]: another load balancer already listens on {address}"
                ));
            }
        }
        if let Some(warning) = config.balancer().limits.warning() {
            findings.warn(format!("load_balancer[{position}]: {warning}"));
        }
        match config {
            BalancerConfig::Plain(balancer) => plain.push(balancer),
            BalancerConfig::FrontDoor(front_door) => front_doors.push(front_door),
        }
    }
    (plain, front_doors)
}

/// True if some route of this load balancer might connect to service instances over TLS, even with
/// the balancer's `instance_tls` setting off. A route can choose HTTPS for its own backend. Routes
/// from service tags count too, because they are not known until the balancer runs.
fn may_choose_instance_tls(settings: &front_door::Settings) -> bool {
    let mut backends = settings
        .routes
        .iter()
        .flat_map(|route| route.action.backends());
    settings.routes_from_tags || backends.any(|backend| backend.protocol == InstanceProtocol::Https)
}

/// Validates the filters with which routes select the instances of a service.
fn check_route_filters(settings: &front_door::Settings) -> Result<(), BalancerError> {
    for route in &settings.routes {
        let by_host_backend = match &route.action {
            Action::ForwardByHost(backend) => Some(backend),
            _ => None,
        };
        for backend in route.action.backends().chain(by_host_backend) {
            if let Subset::Selected { filter, .. } = &backend.subset {
                check_filter(filter)?;
            }
        }
    }
    Ok(())
}

fn check_filter(filter: &str) -> Result<(), BalancerError> {
    if filter.is_empty() {
        return Ok(());
    }
    Filter::new(filter, &INSTANCE)
        .map(drop)
        .map_err(BalancerError::Filter)
}
