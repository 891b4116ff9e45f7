//! The last answer of the catalog for a service, and the part of it that one backend gets.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use tribune_api::health::CheckServiceNode;
use tribune_balancer::Selection;
use tribune_balancer::proxy::router::now;
use tribune_routes::model::BackendKey;
use tribune_routes::table::{Registration, Table};

#[derive(Default)]
pub(crate) struct Rows {
    rows: Vec<CheckServiceNode>,
    /// Those of each row. They are kept apart, so that a copy of a row is cheap.
    tags: Vec<Vec<String>>,
    /// The nodes that have left the cluster.
    pub left: BTreeSet<String>,
    /// True if the token may not read them.
    is_hidden: bool,
}

/// The instances whose tags declare one backend.
pub(super) struct Declaring<'a> {
    pub instances: &'a [&'a CheckServiceNode],
    /// All rows of their service.
    pub among: &'a Rows,
}

impl Rows {
    pub fn new(mut rows: Vec<CheckServiceNode>, left: &BTreeSet<String>) -> Rows {
        rows.shrink_to_fit();
        let tags = rows.iter_mut().map(|row| row.service.tags.take().unwrap_or_default()).collect();
        Rows { rows, tags, left: left.clone(), is_hidden: false }
    }

    pub fn hidden() -> Rows {
        Rows { is_hidden: true, ..Rows::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub fn registrations(&self) -> Vec<Registration<'_>> {
        let all = self.rows.iter().zip(&self.tags);
        all.map(|(row, tags)| Registration { tags, index: row.service.modify_index }).collect()
    }

    /// The backends that the tags of each row declare.
    pub fn declarations<'a>(
        &self,
        service: &str,
        table: &'a Table,
    ) -> Vec<Cow<'a, BTreeSet<BackendKey>>> {
        self.tags.iter().map(|tags| table.declared_backends(service, tags)).collect()
    }

    /// The rows of each backend in their [declarations](Rows::declarations).
    pub fn by_backend<'a>(
        &'a self,
        declarations: &'a [Cow<'_, BTreeSet<BackendKey>>],
    ) -> BTreeMap<&'a BackendKey, Vec<&'a CheckServiceNode>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (row, keys) in self.rows.iter().zip(declarations) {
            keys.iter().for_each(|key| all.entry(key).or_default().push(row));
        }
        all
    }

    /// The selection of a backend after these rows. Without `declaring`, the catalog has selected
    /// them.
    pub(super) fn follow(
        &self,
        earlier: &Selection,
        key: &BackendKey,
        declaring: Option<Declaring<'_>>,
    ) -> Selection {
        let (instances, declared) = declaring.map(|found| (found.instances, found.among)).unzip();
        let mut rows = match instances {
            None => Cow::Borrowed(&*self.rows),
            Some(instances) if key.is_mesh => {
                let is_used = |row: &&CheckServiceNode| instances.iter().any(|of| serves(row, of));
                self.rows.iter().filter(is_used).cloned().collect()
            }
            Some(instances) if instances.len() == self.rows.len() => Cow::Borrowed(&*self.rows),
            Some(instances) => instances.iter().copied().cloned().collect(),
        };
        if let Some(port) = key.port.filter(|_| !key.is_mesh) {
            rows.to_mut().iter_mut().for_each(|row| row.service.port = port.into());
        }
        let left = self.left.iter().chain(declared.iter().flat_map(|declared| &declared.left));
        let mut selection = earlier.follow(&rows, &left.cloned().collect(), now());
        selection.is_hidden = self.is_hidden || declared.is_some_and(|declared| declared.is_hidden);
        selection
    }
}

/// True if a member of the mesh is this instance, or its proxy. A proxy need not name an instance.
fn serves(member: &CheckServiceNode, instance: &CheckServiceNode) -> bool {
    let id = match member.service.kind.is_empty() {
        true => &member.service.id,
        false => &member.service.proxy.destination_service_id,
    };
    member.node.node == instance.node.node && (id.is_empty() || *id == instance.service.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_into_the_mesh_gets_the_proxies_of_the_instances_that_declare_it() {
        let row = |node: &str, id: &str, destination: Option<&str>| {
            let mut row = CheckServiceNode::default();
            (row.node.node, row.service.id) = (node.to_owned(), id.to_owned());
            row.service.kind = destination.map_or("", |_| "connect-proxy").to_owned();
            row.service.proxy.destination_service_id = destination.unwrap_or_default().to_owned();
            row
        };
        let members = vec![
            row("a", "own", Some("web-1")),
            row("a", "other", Some("web-2")),
            row("a", "unnamed", Some("")),
            row("b", "elsewhere", Some("web-1")),
            row("c", "native", None),
        ];
        let instances = [&row("a", "web-1", None), &row("c", "native", None)];
        let declaring = Declaring { instances: &instances, among: &Rows::default() };
        let key = BackendKey { is_mesh: true, ..BackendKey::of("web") };
        let members = Rows::new(members, &BTreeSet::new());
        let selection = members.follow(&Selection::default(), &key, Some(declaring));
        let ids = Vec::from_iter(selection.targets().map(|target| &target.instance.id));
        assert_eq!(ids, ["a/own", "a/unnamed", "c/native"]);
    }
}
