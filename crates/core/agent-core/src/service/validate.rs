//! Validates a service's definition, in the same order and with the same messages as Consul. The
//! rules for every service in the catalog are in `tribune_api::catalog::rules`.
//! Source: transcripts agent/service.txt, agent/registration.txt.

use tribune_api::agent::ServiceDefinition;
use tribune_api::catalog::rules::{self, is_unspecified, weights_complaint};
use tribune_api::{messages, metadata};

use crate::error::RequestError;

/// Refuses an invalid service. Its checks are validated elsewhere.
///
/// # Errors
/// A mistake in the name, address, weights or metadata is reported alone. If those fields are
/// valid, the error lists all mistakes in the remaining fields, such as those of a proxy or
/// sidecar.
pub(crate) fn service(definition: &ServiceDefinition) -> Result<(), RequestError> {
    let invalid = |text: &str| Err(RequestError::Invalid(text.to_owned()));
    if definition.name.is_empty() {
        return invalid(messages::MISSING_SERVICE_NAME);
    }
    if is_unspecified(&definition.address) {
        return invalid(messages::INVALID_SERVICE_ADDRESS);
    }
    if let Some(text) = definition.weights.and_then(weights_complaint) {
        return invalid(text);
    }
    if let Some(complaint) = definition.meta.as_ref().and_then(metadata::complaint) {
        return Err(RequestError::Invalid(messages::invalid_service_meta(
            &complaint,
        )));
    }
    let mut mistakes = rules::mistakes(&super::catalog_fields(definition));
    add_sidecar_mistakes(definition, &mut mistakes);
    if mistakes.is_empty() {
        return Ok(());
    }
    Err(RequestError::Invalid(messages::validation_failed(
        &mistakes,
    )))
}

fn add_sidecar_mistakes(service: &ServiceDefinition, mistakes: &mut Vec<String>) {
    let sidecar = service
        .connect
        .as_ref()
        .and_then(|connect| connect.sidecar_service.as_deref());
    let Some(sidecar) = sidecar else { return };
    if !sidecar.id.is_empty() {
        mistakes.push(messages::SIDECAR_ID.to_owned());
    }
    let has_nested_sidecar = sidecar
        .connect
        .as_ref()
        .is_some_and(|connect| connect.sidecar_service.is_some());
    if has_nested_sidecar {
        mistakes.push(messages::SIDECAR_NESTED.to_owned());
    }
}
