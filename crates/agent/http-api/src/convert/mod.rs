//! Conversions between the state's rows and the API's JSON types, where they depend on the
//! endpoint. All other conversions are in `core/state/src/catalog/api.rs`.

pub mod content_hash;
pub mod kv;

use tribune_api::catalog::{NodeService, TextMap};
use tribune_api::connect as wire_connect;
use tribune_api::duration::GoDuration;
use tribune_api::health::{HealthCheck, HealthCheckDefinition};
use tribune_api::proxy::ConnectProxy;
use tribune_api::session::{ServiceCheck, Session};
use tribune_api::time::GoTime;
use tribune_ordering::CollectOrdered as _;
use tribune_pki::key_id;
use tribune_state::catalog::{CheckRow, ServiceRow};
use tribune_state::ids::CheckId;
use tribune_state::mesh_ca::PublicCaRoot;
use tribune_state::session::{Behavior, SessionRow};

pub fn session(row: &SessionRow) -> Session {
    let behavior = match row.behavior {
        Behavior::Release => "release",
        Behavior::Delete => "delete",
    };
    let to_strings = |ids: &[CheckId]| ids.iter().map(ToString::to_string).collect();
    let service_checks = row.service_checks.as_ref().map(|checks| {
        checks
            .iter()
            .map(|(id, namespace)| ServiceCheck {
                id: id.to_string(),
                namespace: namespace.clone(),
            })
            .collect()
    });
    Session {
        id: row.id.to_string(),
        name: row.name.clone(),
        node: row.node.to_string(),
        lock_delay: GoDuration(i64::try_from(row.lock_delay_ns).unwrap_or(i64::MAX)),
        behavior: behavior.to_owned(),
        ttl: row.ttl.clone(),
        node_checks: row.node_checks.as_deref().map(to_strings),
        service_checks,
        checks: to_strings(&row.checks),
        create_index: row.create_index.0,
        modify_index: row.modify_index.0,
    }
}

/// Converts a service row to the JSON type of an HTTP response. As in Consul, missing tags become
/// an empty list instead of null.
///
/// Do not use this for the result of a transaction, where Consul does send null.
pub fn service(row: &ServiceRow) -> NodeService {
    let mut service = NodeService::from(row);
    service.tags.get_or_insert_default();
    service
}

/// Converts a health check for an HTTP response. As in Consul, missing service tags become an empty
/// list instead of null.
///
/// Do not use this for the result of a transaction, where Consul does send null.
pub fn check(row: &CheckRow) -> HealthCheck {
    let mut check = HealthCheck::from(row);
    check.service_tags.get_or_insert_default();
    check
}

/// Returns the proxy settings of a service. They are all empty if the service is not a proxy.
pub fn proxy(row: &ServiceRow) -> ConnectProxy {
    row.other.read::<NodeService>().proxy
}

pub fn ca_root(row: &PublicCaRoot) -> wire_connect::CaRoot {
    wire_connect::CaRoot {
        id: row.id.clone(),
        name: row.name.clone(),
        serial_number: row.serial_number,
        // The key id is computed from the certificate, because earlier versions of Tribune stored
        // a different hash of the key.
        signing_key_id: key_id(&row.root_cert).unwrap_or_else(|| row.signing_key_id.clone()),
        external_trust_domain: String::new(),
        not_before: GoTime::from_unix_secs(row.not_before_s),
        not_after: GoTime::from_unix_secs(row.not_after_s),
        root_cert: row.root_cert.clone(),
        intermediate_certs: None,
        active: row.active,
        private_key_type: row.private_key_type.clone(),
        private_key_bits: row.private_key_bits,
        create_index: row.create_index.0,
        modify_index: row.modify_index.0,
    }
}

/// Infers the type of a check that was registered without one from its definition. The result is
/// empty unless the definition has both an interval and an HTTP, TCP or UDP target.
pub fn kind_of(definition: &HealthCheckDefinition) -> &'static str {
    if definition.interval <= GoDuration::ZERO {
        ""
    } else if !definition.http.is_empty() {
        "http"
    } else if !definition.tcp.is_empty() {
        "tcp"
    } else if !definition.udp.is_empty() {
        "udp"
    } else {
        ""
    }
}

/// Parses `node-meta` parameters of the form `key:value`. Without a colon, the value is empty.
///
/// Source: Consul 2.1 documentation, "Catalog HTTP API", `node-meta`.
pub fn node_meta<'a>(pairs: impl Iterator<Item = &'a str>) -> TextMap {
    let pairs = pairs.map(|pair| pair.split_once(':').unwrap_or((pair, "")));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_complete_definition_determines_the_type_of_a_check() {
        for (http, tcp, seconds, expected) in [
            ("u", "", 10, "http"),
            ("", "a:1", 10, "tcp"),
            ("", "a:1", 0, ""),
            ("", "", 5, ""),
        ] {
            let definition = HealthCheckDefinition {
                http: http.into(),
                tcp: tcp.into(),
                interval: GoDuration::from_secs(seconds),
                ..HealthCheckDefinition::default()
            };
            assert_eq!(kind_of(&definition), expected, "{definition:?}");
        }
    }

    #[test]
    fn tags_are_a_list_except_in_transactions() {
        let row = ServiceRow::default();
        assert_eq!(NodeService::from(&row).tags, None);
        assert_eq!(service(&row).tags, Some(vec![]));
    }

    #[test]
    fn node_meta_without_a_colon_has_an_empty_value() {
        let found = node_meta(["rack:a:b", "x"].into_iter());
        let expected = [
            ("rack".to_owned(), "a:b".to_owned()),
            ("x".to_owned(), String::new()),
        ];
        assert_eq!(found, TextMap::from(expected));
    }
}
