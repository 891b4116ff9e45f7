//! The instances with routing tags, by service. It is pure: updates go in, and the services that
//! have changed come out.

use std::collections::{BTreeMap, BTreeSet};

use tribune_api::health::CheckServiceNode;
use tribune_api::service::panic_threshold::PANIC_THRESHOLD;
use tribune_routes::settings::Settings;
use tribune_routes::tags::has_routing_tags;

#[derive(Debug, Default)]
pub(crate) struct Mirror {
    services: BTreeMap<String, BTreeMap<RowId, Row>>,
    service_of: BTreeMap<RowId, String>,
    /// All nodes of the catalog, in lower case.
    nodes: BTreeSet<String>,
}

/// Identifies an instance, as the feed does.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RowId {
    /// In lower case.
    pub node: String,
    pub id: String,
}

/// An instance with routing tags, without what neither routes nor selections read. So a new output
/// of a check is not a change.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Row(Box<CheckServiceNode>);

/// Whole writes, or a whole snapshot.
#[derive(Debug, Default)]
pub(crate) struct Update {
    /// Set if it replaces everything.
    pub reset: Option<ResetCause>,
    /// In their order. None for an instance that is gone, or has no routing tags.
    pub rows: Vec<(RowId, Option<Row>)>,
    /// Each with whether it exists.
    pub nodes: Vec<(String, bool)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResetCause {
    /// The token may read other rows now. A node that it cannot see has not left.
    Rights,
    Other,
}

/// The services that have changed, each with the nodes of its instances that have left the cluster.
pub(crate) type Changed = BTreeMap<String, BTreeSet<String>>;

impl Row {
    /// None if it declares no route. A sidecar does not, although it inherits its service's tags.
    pub fn of(mut row: CheckServiceNode, settings: &Settings) -> Option<Row> {
        let service = &mut row.service;
        if service.kind == "connect-proxy" || !has_routing_tags(service.tags.as_ref()?, settings) {
            return None;
        }
        service.meta.iter_mut().for_each(|meta| meta.retain(|key, _| key == PANIC_THRESHOLD));
        (row.node.meta, row.node.modify_index) = Default::default();
        for check in &mut row.checks {
            (check.service_tags, check.notes) = Default::default();
            // It only matters whether a check has run, and whether it has ever changed.
            check.output = if check.output.is_empty() { String::new() } else { "…".to_owned() };
            check.modify_index = check.modify_index.min(check.create_index.saturating_add(1));
        }
        Some(Row(Box::new(row)))
    }
}

impl Update {
    pub fn is_empty(&self) -> bool {
        self.reset.is_none() && self.rows.is_empty() && self.nodes.is_empty()
    }
}

impl Mirror {
    /// Adds what has changed to `changed`.
    pub fn apply(&mut self, update: Update, changed: &mut Changed) {
        let Update { reset, mut rows, nodes } = update;
        if reset.is_some() {
            let present = BTreeSet::from_iter(rows.iter().map(|(id, _)| id));
            let gone = self.service_of.keys().filter(|id| !present.contains(id));
            let gone = Vec::from_iter(gone.map(|id| (id.clone(), None)));
            rows.extend(gone);
            self.nodes.clear();
        }
        for (name, exists) in nodes {
            if exists {
                self.nodes.insert(name);
            } else {
                self.nodes.remove(&name);
            }
        }
        for (id, row) in rows {
            if self.row(&id) == row.as_ref() {
                continue;
            }
            if let Some(Row(old)) = self.remove(&id) {
                let has_left = reset != Some(ResetCause::Rights) && !self.nodes.contains(&id.node);
                let left = changed.entry(old.service.service).or_default();
                left.extend(has_left.then_some(old.node.node));
            }
            if let Some(row) = row {
                let name = row.0.service.service.clone();
                changed.entry(name.clone()).or_default();
                self.service_of.insert(id.clone(), name.clone());
                self.services.entry(name).or_default().insert(id, row);
            }
        }
    }

    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.services.keys()
    }

    pub fn has(&self, service: &str) -> bool {
        self.services.contains_key(service)
    }

    pub fn rows(&self, service: &str) -> Vec<CheckServiceNode> {
        let rows = self.services.get(service).into_iter().flat_map(BTreeMap::values);
        rows.map(|Row(row)| CheckServiceNode::clone(row)).collect()
    }

    fn row(&self, id: &RowId) -> Option<&Row> {
        self.services.get(self.service_of.get(id)?)?.get(id)
    }

    fn remove(&mut self, id: &RowId) -> Option<Row> {
        let name = self.service_of.remove(id)?;
        let rows = self.services.get_mut(&name)?;
        let row = rows.remove(id);
        if rows.is_empty() {
            self.services.remove(&name);
        }
        row
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const TAG: &str = "urlprefix-/";

    fn row(service: Value, checks: Value) -> (RowId, Option<Row>) {
        let id = RowId { node: "a".into(), id: service["ID"].as_str().unwrap().into() };
        let row = json!({ "Node": { "Node": "A" }, "Service": service, "Checks": checks });
        (id, Row::of(serde_json::from_value(row).unwrap(), &Settings::default()))
    }

    fn instance(id: &str, service: &str, tag: &str) -> (RowId, Option<Row>) {
        row(json!({ "ID": id, "Service": service, "Tags": [tag] }), json!([]))
    }

    fn snapshot(cause: ResetCause, rows: Vec<(RowId, Option<Row>)>) -> Update {
        let nodes = rows.iter().map(|(id, _)| (id.node.clone(), true)).collect();
        Update { reset: Some(cause), rows, nodes }
    }

    fn write(row: (RowId, Option<Row>)) -> Update {
        Update { rows: vec![row], ..Update::default() }
    }

    /// What the last update changes, and the services afterwards.
    fn after(updates: impl IntoIterator<Item = Update>) -> String {
        let (mut mirror, mut changed) = (Mirror::default(), Changed::new());
        mirror.apply(snapshot(ResetCause::Other, vec![instance("w", "web", TAG)]), &mut changed);
        for update in updates {
            changed.clear();
            mirror.apply(update, &mut changed);
        }
        format!("{changed:?} {:?}", Vec::from_iter(mirror.names()))
    }

    #[test]
    fn a_snapshot_changes_only_the_services_that_differ() {
        let (web, api) = (instance("w", "web", TAG), instance("a", "api", TAG));
        let more = snapshot(ResetCause::Other, vec![web, api.clone(), instance("d", "db", "v1")]);
        assert_eq!(after([more]), r#"{"api": {}} ["api", "web"]"#);
        let other = snapshot(ResetCause::Other, vec![api]);
        assert_eq!(after([other]), r#"{"api": {}, "web": {}} ["api"]"#);
    }

    #[test]
    fn an_instance_leaves_with_its_tags_or_its_name() {
        assert_eq!(after([write(instance("w", "web", "v1"))]), r#"{"web": {}} []"#);
        let renamed = write(instance("w", "shop", TAG));
        assert_eq!(after([renamed]), r#"{"shop": {}, "web": {}} ["shop"]"#);
    }

    #[test]
    fn a_node_has_left_if_it_is_gone_and_not_just_hidden() {
        let nodes = vec![("a".to_owned(), false)];
        let leave = Update { nodes, ..write((instance("w", "web", TAG).0, None)) };
        assert_eq!(after([leave]), r#"{"web": {"A"}} []"#);
        assert_eq!(after([snapshot(ResetCause::Other, vec![])]), r#"{"web": {"A"}} []"#);
        assert_eq!(after([snapshot(ResetCause::Rights, vec![])]), r#"{"web": {}} []"#);
    }

    #[test]
    fn a_sidecar_declares_no_route() {
        let sidecar = json!({ "Kind": "connect-proxy", "ID": "s", "Service": "s", "Tags": [TAG] });
        assert_eq!(after([write(row(sidecar, json!([])))]), r#"{} ["web"]"#);
    }

    #[test]
    fn a_new_status_of_a_check_is_a_change_and_a_new_output_is_not() {
        let checked = |status: &str, index: u64| {
            let check =
                json!({ "Status": status, "Output": index.to_string(), "ModifyIndex": index });
            write(row(json!({ "ID": "w", "Service": "web", "Tags": [TAG] }), json!([check])))
        };
        assert_eq!(after([checked("passing", 5), checked("passing", 6)]), r#"{} ["web"]"#);
        let failed = after([checked("passing", 5), checked("critical", 6)]);
        assert_eq!(failed, r#"{"web": {}} ["web"]"#);
    }
}
