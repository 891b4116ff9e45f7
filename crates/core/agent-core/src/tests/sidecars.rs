//! The defaults of a sidecar, and what the agent does with its knowledge of running proxies.

use super::*;
use crate::ProxyFacts;

const WEB: &str = r#"{"Name":"web","Port":80,"Connect":{"SidecarService":{}}}"#;
const PROXY: &str = "web-sidecar-proxy";

fn sidecar(world: &mut World, service: &str) -> Arc<ServiceRow> {
    world.register(service).unwrap();
    world.run_for(5.0);
    let name = parse::<serde_json::Value>(service)["Name"].take();
    world
        .catalog_service(&format!("{}-sidecar-proxy", name.as_str().unwrap()))
        .unwrap()
}

#[test]
fn the_port_of_a_deregistered_proxy_goes_to_no_other_while_it_runs() {
    let mut world = World::new();
    let port = sidecar(&mut world, WEB).port;
    let ports = [(PROXY.into(), port.try_into().unwrap())].into();
    world
        .request(Request::Proxies(ProxyFacts {
            ports,
            ..ProxyFacts::default()
        }))
        .unwrap();
    world.deregister("web").unwrap();
    assert_eq!(
        sidecar(&mut world, &WEB.replace("web", "db")).port,
        port + 1
    );
    assert_eq!(sidecar(&mut world, WEB).port, port);
    world.deregister("web").unwrap();
    world
        .request(Request::Proxies(ProxyFacts::default()))
        .unwrap();
    assert_eq!(sidecar(&mut world, &WEB.replace("web", "api")).port, port);
}

#[test]
fn the_port_of_a_proxy_that_connects_is_held_with_those_of_the_others() {
    let mut world = World::new();
    let port = sidecar(&mut world, WEB).port;
    world
        .request(Request::ProxyPort(PROXY.into(), port.try_into().unwrap()))
        .unwrap();
    world
        .request(Request::ProxyPort(
            "other".into(),
            (port + 1).try_into().unwrap(),
        ))
        .unwrap();
    world.deregister("web").unwrap();
    assert_eq!(
        sidecar(&mut world, &WEB.replace("web", "db")).port,
        port + 2
    );
}

#[test]
fn the_check_of_a_proxy_ends_with_its_note_and_still_passes() {
    let mut world = World::new();
    world.target.listens.push(secs(0.0)..secs(1e9));
    world.register(WEB).unwrap();
    world.run_for(30.0);
    let notes = [(PROXY.into(), "It is behind.".to_owned())].into();
    world
        .request(Request::Proxies(ProxyFacts {
            notes,
            ..ProxyFacts::default()
        }))
        .unwrap();
    world.run_for(1.0);
    let (status, output) = world.status("service:web-sidecar-proxy:1");
    assert!(
        status == "passing" && output.ends_with("\nIt is behind."),
        "{status} {output}"
    );
    let in_catalog = |world: &World| {
        world
            .catalog_check("service:web-sidecar-proxy:1")
            .unwrap()
            .output
            .clone()
    };
    assert_eq!(in_catalog(&world), output);
    world
        .request(Request::Proxies(ProxyFacts::default()))
        .unwrap();
    world.run_for(1.0);
    assert!(!in_catalog(&world).contains("behind"));
}

#[test]
fn the_note_about_a_proxy_causes_no_writes_if_output_is_discarded() {
    let mut world = World::new();
    world.target.listens.push(secs(0.0)..secs(1e9));
    let settings = ReloadedSettings {
        discard_check_output: true,
        ..ReloadedSettings::default()
    };
    world.request(Request::Reload(settings)).unwrap();
    let facts = ProxyFacts {
        notes: [(PROXY.into(), "It is behind.".to_owned())].into(),
        ..ProxyFacts::default()
    };
    world.request(Request::Proxies(facts)).unwrap();
    world.register(WEB).unwrap();
    world.run_for(30.0);

    let proposals = world.proposals;
    world.run_for(60.0);
    assert_eq!(world.proposals, proposals);
}

#[test]
fn the_note_about_a_proxy_does_not_outlast_a_restart() {
    let mut world = World::new();
    world.target.listens.push(secs(0.0)..secs(1e9));
    let notes = [(PROXY.into(), "It is behind.".to_owned())].into();
    world
        .request(Request::Proxies(ProxyFacts {
            notes,
            ..ProxyFacts::default()
        }))
        .unwrap();
    world.register(WEB).unwrap();
    world.run_for(30.0);
    let has_note = |world: &World| {
        world
            .catalog_check("service:web-sidecar-proxy:1")
            .unwrap()
            .output
            .contains("behind")
    };
    assert!(has_note(&world));
    world.restart(&[], &[]);
    world.run_for(1.0);
    assert!(!has_note(&world));
}

#[test]
fn a_local_address_without_a_port_gets_the_port_of_the_service() {
    let with_address = WEB.replace("{}", r#"{"Proxy":{"LocalServiceAddress":"10.0.0.1"}}"#);
    let row = sidecar(&mut World::new(), &with_address);
    let proxy = tribune_api::service::NodeService::from(&*row).proxy;
    assert_eq!(
        (&*proxy.local_service_address, proxy.local_service_port),
        ("10.0.0.1", 80)
    );
}
