//! Which names Envoy expects in the certificates of the instances behind a terminating gateway.

use std::time::Duration;

use prost::Message as _;
use serde_json::{Value, json};
use tribune_mesh_model::plan::{
    Listener, Plan, Role, Route, Site, Source, SourceKind, Split, Target,
};
use tribune_mesh_model::stream::{Instances, Update};

use crate::messages::{Cluster, UpstreamTls};
use crate::{Inputs, ResourceType, of_proxy};

/// The cluster of a service that has a CA file and instances at these hosts.
fn cluster_with(sni: &str, hosts: &[&str]) -> Cluster {
    let source = Source {
        kind: SourceKind::Catalog,
        name: "db".to_owned(),
        ..Source::default()
    };
    let mut target = Target {
        source: source.clone(),
        server_name: sni.to_owned(),
        ..Target::default()
    };
    target.files.ca = Some("ca.pem".to_owned());
    let split = Split {
        weight: 1,
        targets: vec![0],
        ..Split::default()
    };
    let route = Route {
        splits: vec![split],
        ..Route::default()
    };
    let site = Site {
        routes: vec![route],
        ..Site::default()
    };
    let listener = Listener {
        role: Role::Inbound,
        sites: vec![site],
        ..Listener::default()
    };
    let plan = Plan {
        listeners: vec![listener],
        targets: vec![target],
        ..Plan::default()
    };
    let row = |host: &&str| json!({ "Service": { "ID": host, "Address": host, "Port": 443 } });
    let rows = hosts.iter().map(row).collect::<Value>().to_string();
    let instances = Instances {
        source,
        service: "db".to_owned(),
        rows,
        left: Vec::new(),
    };

    let mut inputs = Inputs::new(false);
    inputs.take(Update::Plan(plan.into()), Duration::ZERO);
    inputs.take(Update::Instances(instances), Duration::ZERO);
    let snapshot = of_proxy(&inputs);
    let cluster = snapshot.of(ResourceType::Clusters).values().next().unwrap();
    Cluster::decode(cluster.body.value.clone()).unwrap()
}

/// For each instance, the name that Envoy asks for and verifies. It is empty if there is none.
fn expected_names(cluster: &Cluster) -> Vec<String> {
    let groups = &cluster.load_assignment.as_ref().unwrap().endpoints;
    let mut names = Vec::new();
    for instance in groups.iter().flat_map(|group| &group.lb_endpoints) {
        let label = instance
            .metadata
            .as_ref()
            .map(|labels| &labels.filter_metadata[0].value);
        let mut matches = cluster.transport_socket_matches.iter();
        let socket = match matches.find(|candidate| Some(&candidate.r#match) == label) {
            Some(found) => &found.transport_socket,
            None => &cluster.transport_socket,
        };
        let packed = socket.as_ref().unwrap().typed_config.as_ref().unwrap();
        let tls = UpstreamTls::decode(packed.value.clone()).unwrap();
        let validation = tls
            .common_tls_context
            .unwrap()
            .combined_validation_context
            .unwrap();
        let matchers = validation
            .default_validation_context
            .unwrap()
            .match_typed_subject_alt_names;
        let verified: String = matchers
            .into_iter()
            .map(|san| san.matcher.unwrap().exact)
            .collect();
        assert_eq!(verified, tls.sni);
        names.push(verified);
    }
    names.sort();
    names
}

#[test]
fn an_instance_with_an_ip_address_does_not_weaken_the_check_of_the_others() {
    let cluster = cluster_with("", &["10.0.0.1", "a.example", "b.example"]);
    assert_eq!(expected_names(&cluster), ["", "a.example", "b.example"]);
}

#[test]
fn a_server_name_counts_for_all_instances() {
    let cluster = cluster_with("db.example", &["10.0.0.1", "a.example"]);
    assert_eq!(expected_names(&cluster), ["db.example", "db.example"]);
}
