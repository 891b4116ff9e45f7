//! Validates the kinds of configuration entry that no proxy uses, to the extent that Consul's
//! clients expect. `require!` returns an error with the given message unless its condition holds.

use tribune_mesh_model::codec::Field as _;
use tribune_mesh_model::entry::{Entry, ExportedServices, HttpRoute, PathMatch, PathTest};

use super::error::{InvalidEntry, NO_SAMENESS, require};

pub(super) fn validate(entry: &Entry) -> Result<(), InvalidEntry> {
    match entry {
        Entry::ExportedServices(entry) => validate_exports(entry)?,
        Entry::SamenessGroup(_) => return Err(InvalidEntry(NO_SAMENESS.to_owned())),
        Entry::RateLimit(_) => {
            return Err(InvalidEntry(
                "Tribune cannot enforce this entry: set limits.request_limits on the servers"
                    .to_owned(),
            ));
        }
        Entry::ApiGateway(entry) => {
            for listener in entry.listeners.iter() {
                require!(
                    !listener.protocol.is_unknown(),
                    "unsupported listener protocol {:?}, must be one of 'tcp', or 'http'",
                    listener.protocol.as_str()
                );
            }
        }
        Entry::HttpRoute(entry) => validate_http_route(entry)?,
        Entry::TcpRoute(entry) => {
            require!(
                entry.services.len() <= 1,
                "tcp-route currently only supports one service"
            );
        }
        Entry::JwtProvider(entry) => require!(entry.key_set.is_set(), "JSONWebKeySet is required"),
        Entry::InlineCertificate(entry) => {
            require!(
                entry.private_key.contains("PRIVATE KEY-----"),
                "failed to parse private key PEM"
            );
            require!(
                entry.certificate.contains("CERTIFICATE-----"),
                "failed to parse certificate PEM"
            );
        }
        _ => {}
    }
    Ok(())
}

fn validate_exports(entry: &ExportedServices) -> Result<(), InvalidEntry> {
    require!(
        entry.name == "default",
        "exported-services Name must be \"default\""
    );
    for (index, service) in entry.services.iter().enumerate() {
        require!(
            !service.name.is_empty(),
            "Services[{index}]: service name cannot be empty"
        );
        require!(
            !service.consumers.is_empty(),
            "Services[{index}]: must have at least one consumer"
        );
    }
    Ok(())
}

fn validate_http_route(entry: &HttpRoute) -> Result<(), InvalidEntry> {
    for (rule_index, rule) in entry.rules.iter().enumerate() {
        for (match_index, condition) in rule.matches.iter().enumerate() {
            let PathMatch { test, value } = &condition.path;
            let is_literal = matches!(test.known(), Some(PathTest::Exact | PathTest::Prefix));
            require!(
                !is_literal || value.starts_with('/'),
                "Rule[{rule_index}], Match[{match_index}], Path, {test} type match doesn't start \
                 with '/': {value:?}"
            );
        }
    }
    Ok(())
}
