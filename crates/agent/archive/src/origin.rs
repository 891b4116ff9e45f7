//! Infers the datacenter that an archive comes from, which is recorded only in its node rows.

use std::collections::BTreeSet;

use tribune_sorted::SortedMap;
use tribune_state::NodeName;
use tribune_state::backup::Row;
use tribune_state::catalog::SERVER_SERVICE;

/// Works out which datacenter a backup archive comes from, by collecting the datacenter of each
/// node in it.
#[derive(Debug, Default)]
pub struct Origin {
    /// The nodes, grouped by the lowercased name of their datacenter.
    nodes: SortedMap<String, Vec<NodeName>>,
    /// The nodes that are servers.
    servers: BTreeSet<NodeName>,
}

impl Origin {
    pub fn add(&mut self, row: &Row) {
        match row {
            Row::Node(node) if !node.datacenter.is_empty() => {
                self.nodes
                    .entry(node.datacenter.to_lowercase())
                    .or_default()
                    .push(node.node.clone());
            }
            Row::Service(service) if service.service.as_str() == SERVER_SERVICE => {
                self.servers.insert(service.node.clone());
            }
            _ => {}
        }
    }

    /// Works out which datacenter the archive comes from, and returns its name. Returns `None` if
    /// the archive comes from `target`, the datacenter into which it is to be restored, or has no
    /// nodes.
    ///
    /// A cluster that has once restored another datacenter's backup may still have that
    /// datacenter's nodes in its catalog. Its archives then list nodes of several datacenters. In
    /// that case, a datacenter whose nodes include a server is preferred. Among equals, `target` is
    /// preferred, and then the one with the most nodes.
    pub fn other_than(&self, target: &str) -> Option<String> {
        let rank = |(name, nodes): &(&String, &Vec<NodeName>)| {
            let has_server = nodes.iter().any(|node| self.servers.contains(node));
            let is_target = name.eq_ignore_ascii_case(target);
            (has_server, is_target, nodes.len())
        };
        let (likeliest, _nodes) = self.nodes.iter().max_by_key(rank)?;
        if likeliest.eq_ignore_ascii_case(target) {
            return None;
        }
        Some(likeliest.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tribune_state::catalog::{NodeRow, ServiceRow};

    use super::*;

    #[test]
    fn the_servers_say_where_an_archive_comes_from() {
        for (nodes, expected) in [
            (&[("server", "West")][..], Some("west")),
            (&[("server", "east"), ("a", "west"), ("b", "west")], None),
            (
                &[("a", "east"), ("b", "east"), ("server", "west")],
                Some("west"),
            ),
            (&[("a", "east"), ("b", "west"), ("c", "west")], None),
            (
                &[("a", "north"), ("b", "north"), ("c", "west")],
                Some("north"),
            ),
            (&[("server", "")], None),
        ] {
            let mut origin = Origin::default();
            let node = "server".into();
            let service = SERVER_SERVICE.into();
            origin.add(&Row::Service(Arc::new(ServiceRow {
                node,
                service,
                ..Default::default()
            })));
            for (node, datacenter) in nodes {
                let node = (*node).into();
                let datacenter = (*datacenter).to_owned();
                origin.add(&Row::Node(Arc::new(NodeRow {
                    node,
                    datacenter,
                    ..Default::default()
                })));
            }
            assert_eq!(origin.other_than("East").as_deref(), expected, "{nodes:?}");
        }
    }
}
