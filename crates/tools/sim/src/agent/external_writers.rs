//! External writers to the same catalog. They register their own nodes and services, and sometimes
//! change the agent's node.

use std::time::Duration;

use tribune_state::catalog::{
    CatalogCommand, CheckRow, CheckStatus, Deregister, NodeRow, Register, SERF_HEALTH,
    SERVER_SERVICE, ServiceRow,
};
use tribune_state::{Tags, TextMap};

use super::cluster_state::Cluster;
use super::desired::{HOST, NODE};
use super::model::Item;
use super::world::{Event, World};
use super::{cluster, desired};

/// The nodes of external writers.
const OTHERS: [&str; 3] = ["other1", "other2", "external"];

/// How often the server restores its own service and check on the agent's node.
const RECONCILE: Duration = Duration::from_secs(5);

/// Writes the first rows of all external writers.
pub fn begin(world: &mut World) {
    server(world);
    for (number, node) in OTHERS.into_iter().enumerate() {
        let number = u64::try_from(number).unwrap_or(0);
        cluster::write_external(
            world,
            register(other(node), Some(service(number, "s1")), Some("c1")),
        );
        cluster::write_external(
            world,
            register(other(node), Some(service(number, SERVER_SERVICE)), None),
        );
    }
    next(world);
}

fn next(world: &mut World) {
    let delay = world
        .rng
        .external_writers
        .around(world.setup.external_write_every);
    world.queue.after(delay, Event::ExternalWrite);
}

/// Registers the server's own service and check on the agent's node, if they are missing.
pub fn server(world: &mut World) {
    if world.cluster.check(SERF_HEALTH).is_none() {
        cluster::write_external(world, register(desired::node(), None, Some(SERF_HEALTH)));
    }
    if world.setup.server && world.cluster.service(SERVER_SERVICE).is_none() {
        let server_service = Some(service(0, SERVER_SERVICE));
        cluster::write_external(world, register(desired::node(), server_service, None));
    }
    world.queue.after(RECONCILE, Event::Server);
}

/// Runs one random external write.
pub fn step(world: &mut World) {
    next(world);
    if !world.host.faults_enabled {
        return;
    }
    let rng = &mut world.rng.external_writers;
    let number = rng.below(1000);
    let id = format!("s{}", rng.below(14));
    let check = format!("c{}", rng.below(10));
    let (what, command) = match rng.below(12) {
        0..2 => {
            let node = rng.pick(&OTHERS).copied().unwrap_or("other1");
            let command = register(other(node), Some(service(number, &id)), Some(&check));
            ("external write: own node", command)
        }
        2..4 => {
            let row = Some(service(number, &id));
            (
                "external write: service on the agent's node",
                register(desired::node(), row, None),
            )
        }
        4..6 => {
            let command = register(desired::node(), None, Some(&check));
            ("external write: check on the agent's node", command)
        }
        6..8 => match tagged(&world.cluster, number, &id) {
            Some(row) => (
                "external write: tags changed",
                register(desired::node(), Some(row), None),
            ),
            None => return,
        },
        8 => {
            let mut node = desired::node();
            node.address = format!("10.9.9.{}", number % 250);
            let changed = Register {
                skip_node_update: false,
                ..bare(node)
            };
            (
                "external write: node changed",
                CatalogCommand::Register(Box::new(changed)),
            )
        }
        9 => ("external write: service removed", gone(Some(&id), None)),
        10 => ("external write: check removed", gone(None, Some(&check))),
        _ => ("external write: node removed", gone(None, None)),
    };
    world.count_fault(what);
    cluster::write_external(world, command);
}

fn gone(service: Option<&str>, check: Option<&str>) -> CatalogCommand {
    CatalogCommand::Deregister(Deregister {
        node: NODE.into(),
        service_id: service.map(Into::into),
        check_id: check.map(Into::into),
    })
}

/// A service of the agent with changed tags.
fn tagged(cluster: &Cluster, number: u64, id: &str) -> Option<ServiceRow> {
    let mut row = cluster.service(id)?.as_ref().clone();
    row.tags = Some([format!("theirs-{number}")].into());
    Some(row)
}

fn other(node: &str) -> NodeRow {
    NodeRow {
        id: String::new(),
        node: node.into(),
        address: "10.1.1.1".into(),
        ..desired::node()
    }
}

fn bare(node: NodeRow) -> Register {
    Register {
        node,
        skip_node_update: true,
        service: None,
        checks: Vec::new(),
    }
}

fn register(node: NodeRow, service: Option<ServiceRow>, check: Option<&str>) -> CatalogCommand {
    let of = service
        .as_ref()
        .map(|row| row.id.clone())
        .unwrap_or_default();
    let checks = check.map(|id| CheckRow {
        node: node.node.clone(),
        id: id.into(),
        name: id.into(),
        status: CheckStatus::Passing,
        output: "theirs".to_owned(),
        service_id: of,
        ..CheckRow::default()
    });
    let checks = checks.into_iter().collect();
    CatalogCommand::Register(Box::new(Register {
        service,
        checks,
        ..bare(node)
    }))
}

fn service(number: u64, id: &str) -> ServiceRow {
    ServiceRow {
        id: id.into(),
        service: "theirs".into(),
        address: HOST.into(),
        port: 7000 + i64::try_from(number).unwrap_or(0),
        tags: Some(Tags::default()),
        meta: Some(TextMap::default()),
        ..ServiceRow::default()
    }
}

/// The services and checks on the agent's node that a write may change.
pub fn items_of(command: &CatalogCommand, cluster: &Cluster) -> Vec<Item> {
    let all = || {
        let services = cluster.services();
        let checks = cluster.checks();
        let services = services.iter().map(|row| Item::Service(row.id.to_string()));
        let checks = checks.iter().map(|row| Item::Check(row.id.to_string()));
        services.chain(checks).collect::<Vec<Item>>()
    };
    match command {
        CatalogCommand::Register(registration) if registration.node.node.as_str() == NODE => {
            let service = registration
                .service
                .iter()
                .map(|row| Item::Service(row.id.to_string()));
            let checks = registration
                .checks
                .iter()
                .map(|row| Item::Check(row.id.to_string()));
            service.chain(checks).collect()
        }
        CatalogCommand::Deregister(removal) if removal.node.as_str() == NODE => all(),
        _ => Vec::new(),
    }
}
