//! Forwards whole TCP connections to instances.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use hyper::StatusCode;

use super::instance::dialer::Dialer;
use super::instance::errors::ConnectError;
use super::refusal::{Failure, Refusal};
use super::router::Exchange;
use super::rules::Rules;
use super::services::Service;
use super::tls::{ClientStream, InstanceStream, instance_probe, socket_of};
use super::{services, tunnel};
use crate::selection::Request;
use crate::target::{OpenRequest, RequestResult};

/// Connects a client to one instance, and copies bytes between them until the connection ends.
pub(super) async fn serve(rules: Arc<Rules>, client: ClientStream, address: SocketAddr) {
    let Some(service) = rules.services.get(&rules.settings.service) else {
        return;
    };
    let connected = connect((&rules, &service), rules.dialer(), address.ip(), None).await;
    // Holding the rules for the life of the tunnel would keep their services followed in the
    // catalog, even after a reload.
    drop((rules, service));
    if let Ok((instance, _open)) = connected {
        let client_probe = socket_of(&client).probe();
        let instance_probe = instance_probe(&instance);
        tunnel::carry((client, client_probe), (instance, instance_probe)).await;
    }
}

/// Connects to an instance for a client. If one cannot be reached, others are tried.
pub(super) async fn connect(
    (rules, service): (&Rules, &Service),
    dialer: Dialer,
    client: IpAddr,
    exchange: Option<&dyn Exchange>,
) -> Result<(InstanceStream, OpenRequest), Refusal> {
    let settings = &rules.settings;
    let key = settings.hash_on.hash(client, |_| None);
    let mut tried = Vec::new();
    let mut refusal = None;
    for attempt in 0..=settings.retries {
        let selection = service.selection().await;
        let random = services::random();
        let now = services::now();
        let request = Request {
            now,
            random,
            key,
            tried: &tried,
        };
        let Some(target) = selection.select(&request) else {
            if refusal.is_none() {
                refusal = Some(Refusal::no_instance(settings, &service.name, &selection));
            }
            break;
        };
        let open = target.begin();
        if let Some(exchange) = exchange {
            exchange.note_instance(&target.instance);
        }
        match dialer.connect(&target.instance.address, false).await {
            Ok(instance) => {
                let connected_at = services::now();
                target.add_latency(connected_at.saturating_sub(now), connected_at);
                target.learn(RequestResult::Good, connected_at);
                return Ok((instance, open));
            }
            Err(error) => {
                let instance = &*target.instance.id;
                let reason = error.to_string();
                tracing::debug!(instance, reason, attempt, "cannot connect to an instance");
                if !matches!(error, ConnectError::Exhausted(_)) {
                    target.set_reason(&reason);
                    target.learn(RequestResult::Unreachable, services::now());
                }
                tried.push(target.instance.id.clone());
                refusal = Some(unavailable(
                    format!("{instance}: {reason}"),
                    Failure::Unreachable,
                ));
            }
        }
    }
    let service = &*service.name;
    tracing::debug!(service, "no instance accepts a connection");
    Err(refusal.unwrap_or_else(|| {
        unavailable(
            "the service is not followed".to_owned(),
            Failure::NoInstance,
        )
    }))
}

fn unavailable(text: String, failure: Failure) -> Refusal {
    Refusal::failed(StatusCode::SERVICE_UNAVAILABLE, text, failure)
}
