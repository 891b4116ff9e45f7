//! What Envoy is sent when its agent changes the order of a failover.

use std::time::Duration;

use tribune_mesh_model::plan::{
    Listener, Plan, Role, Route, Site, Source, SourceKind, Split, Target,
};
use tribune_mesh_model::stream::Update;

use crate::{Inputs, ResourceType, Snapshot, of_proxy};

/// The resources of a proxy with one TCP upstream for each order of its two targets.
fn snapshot_with_orders(orders: &[[usize; 2]]) -> Snapshot {
    let target = |datacenter: &str| Target {
        source: Source {
            kind: SourceKind::Mesh,
            datacenter: datacenter.to_owned(),
            ..Source::default()
        },
        server_name: datacenter.to_owned(),
        ..Target::default()
    };
    let mut listeners = Vec::new();
    for (port, order) in (9191..).zip(orders) {
        let split = Split {
            weight: 1,
            targets: order.to_vec(),
            ..Split::default()
        };
        let route = Route {
            splits: vec![split],
            ..Route::default()
        };
        listeners.push(Listener {
            address: format!("127.0.0.1:{port}"),
            role: Role::Upstream,
            sites: vec![Site {
                routes: vec![route],
                ..Site::default()
            }],
            ..Listener::default()
        });
    }
    let targets = vec![target("west"), target("north")];
    let plan = Plan {
        listeners,
        targets,
        ..Plan::default()
    };
    let mut inputs = Inputs::new(false);
    inputs.take(Update::Plan(plan.into()), Duration::ZERO);
    of_proxy(&inputs)
}

fn listener_versions(snapshot: &Snapshot) -> Vec<String> {
    snapshot
        .of(ResourceType::Listeners)
        .values()
        .map(|listener| listener.version.clone())
        .collect()
}

#[test]
fn another_order_changes_only_the_cluster_so_that_no_connection_is_drained() {
    let before = snapshot_with_orders(&[[0, 1]]);
    let after = snapshot_with_orders(&[[1, 0]]);
    assert_eq!(listener_versions(&before), listener_versions(&after));
    let failover = after
        .of(ResourceType::Clusters)
        .get("failover~127_0_0_1_9191~north")
        .unwrap();
    assert_eq!(failover.clusters, ["north", "west"]);
}

#[test]
fn upstreams_that_fail_over_to_each_other_keep_their_listeners_when_their_orders_become_equal() {
    let before = snapshot_with_orders(&[[0, 1], [1, 0]]);
    let after = snapshot_with_orders(&[[1, 0], [1, 0]]);
    assert_eq!(listener_versions(&before), listener_versions(&after));
}
