//! Each typed query finds its rows in the answer of the state.

use tribune_state::catalog::ServiceRead;
use tribune_state::coordinate::CoordinateQuery;
use tribune_state::query::{
    TypedQuery, all_instances, autopilot, ca_roots, checks_in, coordinates, feature_gates,
    instances, kv_get, kv_keys, kv_list, node, node_at, node_checks, node_info, node_infos, nodes,
    nothing, service_checks, services, sessions, statuses, summary, system, txn, txn_bytes,
    virtual_address,
};
use tribune_state::session::SessionQuery;
use tribune_state::{Permissions, Query, Store};

fn fits<T>(typed: TypedQuery<T, impl Into<Query>>) -> bool {
    (typed.rows)(
        &Store::default()
            .view()
            .body(&typed.query.into(), &Permissions::All),
    )
    .is_some()
}

#[test]
fn the_state_answers_each_query_with_its_type() {
    assert!(fits(sessions(SessionQuery::List)) && fits(coordinates(CoordinateQuery::Nodes(None))));
    assert!(fits(txn(Vec::new())) && fits(txn_bytes(Vec::new())) && fits(ca_roots()));
    assert!(fits(autopilot()) && fits(feature_gates()) && fits(system()) && fits(summary()));
    assert!(fits(kv_get("a".into())) && fits(kv_list("a".into())));
    assert!(fits(kv_keys("a".into(), Vec::new())) && fits(services()) && fits(nothing()));
    assert!(fits(nodes()) && fits(node("a".into())) && fits(node_at([10, 0, 0, 1].into())));
    assert!(fits(node_infos()) && fits(node_info("a".into())) && fits(all_instances()));
    assert!(fits(instances(ServiceRead::default())) && fits(statuses(ServiceRead::default())));
    assert!(fits(virtual_address("a".into())) && fits(node_checks("a".into())));
    assert!(fits(service_checks("a".into())) && fits(checks_in("any".into())));
    assert!(!fits(TypedQuery {
        query: Query::System,
        rows: nodes().rows
    }));
}
