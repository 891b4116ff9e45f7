//! Finds in Consul's snapshot what a restore takes, but a move may harm.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use tribune_api::catalog::NodeService;
use tribune_archive::Row;
use tribune_cli_base::Failure;
use tribune_state::catalog::SERVER_SERVICE;
use tribune_state::kv::key_complaint;

use crate::failed;

#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// With the name of each session.
    pub session_ttls: Vec<(Duration, String)>,
    /// The services that need a feature which Tribune lacks.
    pub unsupported: BTreeMap<&'static str, BTreeSet<String>>,
    /// The services and sessions of each node.
    pub by_node: BTreeMap<String, BTreeSet<String>>,
    /// The keys that Consul 1.8.7 accepts, but Tribune's validation would refuse to write.
    pub invalid_keys: Vec<String>,
}

impl Usage {
    pub fn read(mut archive: &[u8]) -> Result<Usage, Failure> {
        let mut usage = Usage::default();
        let read = tribune_archive::read(&mut archive, &mut |row| {
            usage.add(&row);
            Ok(())
        });
        read.map(|_| usage).map_err(failed("Tribune cannot read Consul's snapshot"))
    }

    fn add(&mut self, row: &Row) {
        match row {
            Row::Session(session) => {
                let name = format!("{:?} of {}", session.name, session.node);
                if session.ttl_ms > 0 {
                    self.session_ttls.push((Duration::from_millis(session.ttl_ms), name.clone()));
                }
                let of_node = self.by_node.entry(session.node.to_string()).or_default();
                of_node.insert(format!("session {name}"));
            }
            Row::Service(row) if row.service.as_str() != SERVER_SERVICE => {
                let of_node = self.by_node.entry(row.node.to_string()).or_default();
                of_node.insert(format!("service {}", row.service));
                let feature = match row.kind.as_str() {
                    "mesh-gateway" => "mesh gateways",
                    "api-gateway" => "API gateways",
                    "connect-proxy" if NodeService::from(&**row).proxy.mode == "transparent" => {
                        "transparent proxies"
                    }
                    _ => return,
                };
                self.unsupported.entry(feature).or_default().insert(row.service.to_string());
            }
            Row::Entry(row) if row.kind == "proxy-defaults" || row.kind == "service-defaults" => {
                self.add_defaults(&format!("{} {}", row.kind, row.name), row.json.expose());
            }
            Row::Key(row) if key_complaint(row.key()).is_some() => {
                self.invalid_keys.push(format!("{:?}", String::from_utf8_lossy(row.key())));
            }
            _ => {}
        }
    }

    fn add_defaults(&mut self, name: &str, json: &str) {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Defaults {
            mode: Option<String>,
            upstream_config: Option<IgnoredAny>,
        }
        let Ok(entry) = serde_json::from_str::<Defaults>(json) else { return };
        for (is_used, feature) in [
            (entry.mode.as_deref() == Some("transparent"), "transparent proxies"),
            (entry.upstream_config.is_some(), "UpstreamConfig for the sidecars of Consul's agents"),
        ] {
            if is_used {
                self.unsupported.entry(feature).or_default().insert(name.to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tribune_state::catalog::ServiceRow;

    use super::*;

    #[test]
    fn what_sidecars_and_gateways_would_lose_is_found() {
        let mut usage = Usage::default();
        usage.add_defaults("plain", r#"{"Mode": "direct", "UpstreamConfig": null}"#);
        usage.add_defaults("web", r#"{"Mode": "transparent", "UpstreamConfig": {}}"#);
        let gateway = NodeService {
            service: "edge".into(),
            kind: "api-gateway".into(),
            ..NodeService::default()
        };
        usage.add(&Row::Service(Arc::new(ServiceRow::from(gateway))));
        assert_eq!(Vec::from_iter(usage.unsupported.values().flatten()), ["edge", "web", "web"]);
    }
}
