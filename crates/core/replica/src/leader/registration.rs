//! Builds the commands that register the leader in the catalog, and that remove a former server.
//!
//! Clients find the servers in the catalog, but they can also remove those rows. So the leader
//! registers itself, and regularly restores what is missing: its node, the `consul` service, and
//! the check `serfHealth`. The `node_reconciliation` module maintains the status of that check.
//!
//! `own_registration` brings outdated rows up to date. `OwnRegistration::tick` only looks for
//! removed rows, and then registers the service and all checks again, even those that remain.
//!
//! Source: transcripts catalog/basic, health/basic.

use std::time::Duration;

use tribune_state::catalog::{CatalogCommand, CheckRow, Deregister, NodeRow, Register};
use tribune_state::cluster_settings::{LeaveReason, ServerRow, SystemCommand};
use tribune_state::{Command, View};

/// How often the leader checks that its own node and `consul` service are still in the catalog.
/// Agents check their own services against the catalog about as often.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The registration of this server, and when the leader last checked that it exists.
#[derive(Debug, Default)]
pub(crate) struct OwnRegistration {
    registration: Option<Register>,
    checked_at: Duration,
}

impl OwnRegistration {
    pub fn new(now: Duration, registration: Option<Register>) -> OwnRegistration {
        OwnRegistration {
            registration,
            checked_at: now,
        }
    }

    /// The node of this server. Only some tests run without one.
    pub fn node(&self) -> Option<&NodeRow> {
        self.registration
            .as_ref()
            .map(|registration| &registration.node)
    }

    /// Checks whether a client has removed the leader's `consul` service or one of its checks from
    /// the catalog. If so, returns a command that registers them again. Without the `serfHealth`
    /// check, for example, nobody could create a session on the leader's node.
    ///
    /// The command also recreates the node if that is missing. It does not overwrite an existing
    /// node, because this server's agent keeps the node's fields up to date.
    pub fn tick(&mut self, now: Duration, view: &View) -> Option<Command> {
        if now < self.checked_at + CHECK_INTERVAL {
            return None;
        }
        self.checked_at = now;
        let registration = self.registration.as_ref()?;
        let catalog = view.catalog();
        let node = &registration.node.node;
        let has_service = registration
            .service
            .as_ref()
            .is_none_or(|service| catalog.service(node, &service.id).is_some());
        let has_checks = registration
            .checks
            .iter()
            .all(|check| catalog.check(node, &check.id).is_some());
        if has_service && has_checks {
            return None;
        }
        Some(register(Register {
            skip_node_update: catalog.node(node).is_some(),
            ..registration.clone()
        }))
    }
}

/// Returns the commands that update this server's node, service and checks in the catalog, or none
/// if they are up to date. A server calls this when it begins to lead, and regularly while it
/// follows. Existing checks are left out, so that they keep their status.
///
/// A new node is registered in two steps: first without its metadata, then completely. Clients thus
/// see a modify index that is higher than the create index, as they do in Consul (transcript
/// catalog/basic).
pub(crate) fn own_registration(view: &View, registration: &Register) -> Vec<Command> {
    let catalog = view.catalog();
    let node_name = &registration.node.node;
    let stored_node = catalog.node(node_name);
    let is_node_current = stored_node.is_some_and(|row| has_same_fields(row, &registration.node));
    let is_service_current = registration.service.as_ref().is_none_or(|service| {
        catalog.service(node_name, &service.id).is_some_and(|row| {
            row.port == service.port && row.meta == service.meta && row.tags == service.tags
        })
    });
    let missing_checks: Vec<CheckRow> = registration
        .checks
        .iter()
        .filter(|check| catalog.check(node_name, &check.id).is_none())
        .cloned()
        .collect();
    if is_node_current && is_service_current && missing_checks.is_empty() {
        return Vec::new();
    }

    let update = Register {
        checks: missing_checks,
        ..registration.clone()
    };
    if stored_node.is_some() {
        return vec![register(update)];
    }
    let mut without_metadata = update.clone();
    without_metadata.node.meta = None;
    without_metadata.node.tagged_addresses = None;
    let complete_node = Register {
        service: None,
        checks: Vec::new(),
        ..update
    };
    vec![register(without_metadata), register(complete_node)]
}

/// True if the two rows of a node agree in the fields that a server registers.
fn has_same_fields(stored: &NodeRow, wanted: &NodeRow) -> bool {
    stored.address == wanted.address
        && stored.id == wanted.id
        && stored.datacenter == wanted.datacenter
        && stored.meta == wanted.meta
        && stored.locality == wanted.locality
        && stored.tagged_addresses == wanted.tagged_addresses
}

/// Returns the commands that remove a former server from the cluster and record it in the list of
/// servers that have left. Its node is deregistered from the catalog, unless another agent has
/// taken its name.
pub(crate) fn removal(view: &View, row: &ServerRow) -> Vec<Command> {
    let raft_id = row.raft_id;
    let mut commands = Vec::new();
    if view.left_server(raft_id).is_none() {
        let reason = LeaveReason::Gone;
        commands.push(Command::System(SystemCommand::Leave { raft_id, reason }));
    }
    if !is_name_reused(view, row) {
        let node = Deregister {
            node: row.name.clone(),
            service_id: None,
            check_id: None,
        };
        commands.push(Command::Catalog(CatalogCommand::Deregister(node)));
    }
    // The server's row is removed last. If a change of leader loses any of these commands, the row
    // is still there, and the next leader repeats the whole removal.
    commands.push(Command::System(SystemCommand::RemoveServer(raft_id)));
    commands
}

/// True if another agent or server now has the name of the former server `row`.
fn is_name_reused(view: &View, row: &ServerRow) -> bool {
    let node_has_other_id = view.catalog().node(&row.name).is_some_and(|node| {
        !node.id.is_empty() && !node.id.eq_ignore_ascii_case(&row.node_id.to_string())
    });
    node_has_other_id
        || view
            .servers()
            .any(|other| other.name == row.name && other.raft_id != row.raft_id)
}

fn register(register: Register) -> Command {
    Command::Catalog(CatalogCommand::Register(Box::new(register)))
}

#[cfg(test)]
mod tests {
    use tribune_state::catalog::ServiceRow;
    use tribune_state::{Entry, LogIndex, Stamp, Store};

    use super::*;

    fn apply(store: &mut Store, command: Command) {
        let at = LogIndex(store.at().0 + 1);
        store.apply(&Entry {
            at,
            stamp: Stamp::default(),
            command,
        });
    }

    #[test]
    fn a_registration_that_a_client_removed_comes_back() {
        let node = NodeRow {
            node: "n".into(),
            address: "10.0.0.1".into(),
            ..NodeRow::default()
        };
        let service = ServiceRow {
            node: "n".into(),
            id: "s".into(),
            service: "s".into(),
            ..Default::default()
        };
        let check = CheckRow {
            node: "n".into(),
            id: "c".into(),
            ..CheckRow::default()
        };
        let service = Some(service);
        let checks = vec![check];
        let own_rows = Register {
            node,
            skip_node_update: false,
            service,
            checks,
        };
        let mut store = Store::default();
        own_registration(&store.view(), &own_rows)
            .into_iter()
            .for_each(|command| apply(&mut store, command));
        let mut registration = OwnRegistration::new(Duration::ZERO, Some(own_rows));
        assert_eq!(registration.tick(CHECK_INTERVAL, &store.view()), None);
        for check_id in [Some("c".into()), None] {
            let removed = Deregister {
                node: "n".into(),
                service_id: None,
                check_id,
            };
            apply(
                &mut store,
                Command::Catalog(CatalogCommand::Deregister(removed)),
            );
            let now = registration.checked_at + CHECK_INTERVAL;
            assert_eq!(
                registration.tick(now - Duration::from_secs(1), &store.view()),
                None
            );
            let command = registration
                .tick(now, &store.view())
                .expect("something is missing");
            apply(&mut store, command);
            assert!(
                store
                    .view()
                    .catalog()
                    .service(&"n".into(), &"s".into())
                    .is_some()
            );
            assert!(
                store
                    .view()
                    .catalog()
                    .check(&"n".into(), &"c".into())
                    .is_some()
            );
        }
    }
}
