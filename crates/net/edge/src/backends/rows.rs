//! The last answer of the catalog for a service, and the part of it that one backend gets.

use std::borrow::Cow;
use std::collections::BTreeSet;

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

    /// The selection of a backend after these rows. `declared` has the instances of its service if
    /// their tags decide which belong to it; otherwise the catalog has selected them.
    pub fn follow(
        &self,
        earlier: &Selection,
        key: &BackendKey,
        declared: Option<&Rows>,
        table: &Table,
    ) -> Selection {
        let mut rows = match declared.map(|declared| declared.declaring(key, table)) {
            None => Cow::Borrowed(&*self.rows),
            Some(instances) if key.is_mesh => {
                let is_used = |row: &&CheckServiceNode| instances.iter().any(|of| serves(row, of));
                self.rows.iter().filter(is_used).cloned().collect()
            }
            Some(instances) if instances.len() == self.rows.len() => Cow::Borrowed(&*self.rows),
            Some(instances) => instances.into_iter().cloned().collect(),
        };
        if let Some(port) = key.port.filter(|_| !key.is_mesh) {
            rows.to_mut().iter_mut().for_each(|row| row.service.port = port.into());
        }
        let left = self.left.iter().chain(declared.iter().flat_map(|declared| &declared.left));
        let mut selection = earlier.follow(&rows, &left.cloned().collect(), now());
        selection.is_hidden = self.is_hidden || declared.is_some_and(|declared| declared.is_hidden);
        selection
    }

    fn declaring(&self, key: &BackendKey, table: &Table) -> Vec<&CheckServiceNode> {
        let all = self.rows.iter().zip(&self.tags);
        all.filter(|(_, tags)| table.selects(key, tags)).map(|(row, _)| row).collect()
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
