//! Finds the data in Consul's snapshot that can be restored, but that may still break when the
//! cluster migrates to Tribune.

use std::time::Duration;

use tribune_api::catalog::NodeService;
use tribune_archive::Row;
use tribune_cli_base::{Failure, failed};
use tribune_sorted::{SortedMap, SortedSet};
use tribune_state::catalog::SERVER_SERVICE;
use tribune_state::kv::key_complaint;
use tribune_state::prepared_query::{self, PreparedRow};

use super::unsupported::{MeshUsage, Unsupported};

/// What a Consul cluster uses, as far as it matters for planning the migration.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    /// The TTL of each session that has one, with a description of the session for messages.
    pub session_ttls: Vec<(Duration, String)>,
    /// The objects that use something that Tribune does not support, grouped by the reason.
    pub unsupported: Unsupported,
    /// The services and sessions of each node.
    pub by_node: SortedMap<String, SortedSet<String>>,
    /// The keys that Consul 1.8.7 accepts, but Tribune's validation would refuse to write.
    pub invalid_keys: Vec<String>,
}

impl Usage {
    pub fn read(mut archive: &[u8]) -> Result<Usage, Failure> {
        let mut usage = Usage::default();
        let mut mesh = MeshUsage::default();
        let result = tribune_archive::read(&mut archive, &mut |row| {
            usage.add(&row, &mut mesh);
            Ok(())
        });
        result.map_err(failed("Tribune cannot read Consul's snapshot"))?;
        usage.unsupported.extend(mesh.finish());
        Ok(usage)
    }

    fn add(&mut self, row: &Row, mesh: &mut MeshUsage) {
        match row {
            Row::Session(session) => {
                let name = format!("{:?} of {}", session.name, session.node);
                if session.ttl_ms > 0 {
                    self.session_ttls
                        .push((Duration::from_millis(session.ttl_ms), name.clone()));
                }
                let of_node = self.by_node.entry(session.node.to_string()).or_default();
                of_node.insert(format!("session {name}"));
            }
            Row::Service(row) if row.service.as_str() != SERVER_SERVICE => {
                let of_node = self.by_node.entry(row.node.to_string()).or_default();
                of_node.insert(format!("service {}", row.service));
                let is_proxy = !row.kind.as_str().is_empty();
                if is_proxy {
                    mesh.add_proxy(NodeService::from(&**row));
                }
            }
            Row::Entry(row) => mesh.add_entry(row),
            Row::Prepared(row) => self.add_query(row),
            Row::Key(row) if key_complaint(row.key()).is_some() => {
                self.invalid_keys
                    .push(format!("{:?}", String::from_utf8_lossy(row.key())));
            }
            _ => {}
        }
    }

    /// Records a prepared query as unsupported if Tribune would refuse to create it.
    fn add_query(&mut self, row: &PreparedRow) {
        let Some(reason) = prepared_query::complaint(row) else {
            return;
        };
        let name = if row.name.is_empty() {
            &row.id
        } else {
            &row.name
        };
        self.unsupported
            .entry(format!("Tribune refuses such a query: {reason}"))
            .or_default()
            .insert(format!("prepared query {name:?}"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tribune_api::prepared_query::PreparedQuery;
    use tribune_cli_base::decode;

    use super::*;

    #[test]
    fn a_prepared_query_that_tribune_would_refuse_is_found() {
        let to_peer = json!({ "Service": "db", "Failover": { "Targets": [{ "Peer": "west" }] } });
        let bad_template = json!({ "Type": "name_prefix_match", "Regexp": "(" });
        let db = json!({ "Service": "db" });
        for (query, expected) in [
            (json!({ "Name": "q", "Service": db }), 0),
            (json!({ "Name": "q", "Service": to_peer }), 1),
            (
                json!({ "Name": "q", "Service": db, "Template": bad_template }),
                1,
            ),
        ] {
            let row = PreparedRow::from(decode::answer::<PreparedQuery>(&query).unwrap());
            let mut usage = Usage::default();
            usage.add(&Row::Prepared(row.into()), &mut MeshUsage::default());
            assert_eq!(usage.unsupported.len(), expected, "{usage:?}");
        }
    }
}
