//! Restarts, reloads and repeated registrations do not change the catalog's rows, the tags that
//! others set there, or the checks that requests added to declared services.

use tribune_state::catalog::Register;

use super::*;

const WEB: &str = r#"{"Name":"web","Port":80,"Tags":["a"],"Checks":[
    {"CheckID":"http","HTTP":"http://127.0.0.1:80/","Interval":"10s"},
    {"CheckID":"said","TTL":"1h"}],"Connect":{"SidecarService":{}}}"#;
const OTHER: &str = r#"{"Name":"other","Port":81,"Connect":{"SidecarService":{}}}"#;
const REDIS: &str = r#"{"Name":"redis","Port":6379,"Tags":["slave"],"EnableTagOverride":true,
    "Check":{"TTL":"1h"}}"#;
const SCAN: &str = r#"{"ID":"scan","Name":"scan","TCP":"127.0.0.1:1","Interval":"1h"}"#;

/// Sets the tags of a service in the catalog.
fn tag(world: &mut World, id: &str, tag: &str) {
    let mut row = world.catalog_service(id).unwrap().as_ref().clone();
    row.tags = Some([tag.to_owned()].into());
    world.external_write(CatalogCommand::Register(Box::new(Register {
        node: node(),
        skip_node_update: true,
        service: Some(row),
        checks: Vec::new(),
    })));
}

fn catalog_tags(world: &World, id: &str) -> Vec<String> {
    world
        .catalog_service(id)
        .unwrap()
        .tags
        .as_deref()
        .unwrap()
        .to_vec()
}

#[test]
fn a_restart_and_a_reload_change_no_row_of_the_catalog() {
    let mut world = World::new();
    // A sidecar keeps its port even if a lower one is free.
    world.declare(&[OTHER, WEB, REDIS], &[SCAN]).unwrap();
    let files = [WEB, REDIS];
    world.declare(&files, &[SCAN]).unwrap();
    world.target.listens.push(secs(0.0)..secs(1e9));
    world.ttl("said", "warning", "so so").unwrap();
    tag(&mut world, "redis", "master");
    world.run_for(2000.0);
    let before = world.snapshot();
    assert_eq!((before.services.len(), before.checks.len()), (3, 6));
    world.declare(&files, &[SCAN]).unwrap();
    world.run_for(1.0);
    assert_eq!(world.snapshot(), before, "after a reload");
    world.restart(&files, &[SCAN]);
    assert_eq!(world.snapshot(), before, "at the start");
    world.run_for(2000.0);
    assert_eq!(world.snapshot(), before, "after a restart");
}

#[test]
fn requested_checks_of_a_declared_service_survive_a_restart() {
    let mut world = World::new();
    world.declare(&[WEB, OTHER], &[]).unwrap();
    world.maintain(Some("web"), true, "disk swap");
    world.maintain(Some("web-sidecar-proxy"), true, "");
    world.maintain(None, true, "");
    world
        .register_check(r#"{"ID":"extra","Name":"e","TTL":"1h","ServiceID":"web"}"#)
        .unwrap();
    world
        .register_check(r#"{"ID":"gone","Name":"g","TTL":"1h","ServiceID":"other"}"#)
        .unwrap();
    world.ttl("extra", "warning", "so so").unwrap();
    // The files no longer declare the other service, and now declare a check that a request had
    // registered.
    let declared = r#"{"ID":"extra2","Name":"of the file","TTL":"1h"}"#;
    world
        .register_check(r#"{"ID":"extra2","Name":"of a request","TTL":"1h"}"#)
        .unwrap();
    world.restart(&[WEB], &[declared]);
    let ids: Vec<&str> = world.checks.keys().map(String::as_str).collect();
    let expected = [
        "_node_maintenance",
        "_service_maintenance:web",
        "_service_maintenance:web-sidecar-proxy",
        "extra",
        "extra2",
        "http",
        "said",
        "service:web-sidecar-proxy:1",
        "service:web-sidecar-proxy:2",
    ];
    assert_eq!(ids, expected);
    assert_eq!(world.checks["_service_maintenance:web"].notes, "disk swap");
    assert_eq!(world.status("extra"), ("warning".into(), "so so".into()));
    assert_eq!(world.checks["extra2"].name, "of the file");
    // The requested check does not return.
    world.run_for(5.0);
    world.restart(&[WEB], &[]);
    assert!(!world.checks.contains_key("extra2"));
}

#[test]
fn tags_set_in_the_catalog_stay_until_the_definition_changes() {
    let mut world = World::new();
    let changed = REDIS.replace("slave", "third");
    world.declare(&[REDIS], &[]).unwrap();
    tag(&mut world, "redis", "master");
    // The agent has not compared with the catalog since.
    world.declare(&[REDIS, WEB], &[]).unwrap();
    assert_eq!(catalog_tags(&world, "redis"), ["master"], "after a reload");
    assert_eq!(world.services["redis"].tags, ["master"]);
    tag(&mut world, "redis", "replica");
    world.restart(&[REDIS, WEB], &[]);
    world.run_for(1.0);
    assert_eq!(
        catalog_tags(&world, "redis"),
        ["replica"],
        "after a restart"
    );
    world.declare(&[&changed, WEB], &[]).unwrap();
    assert_eq!(catalog_tags(&world, "redis"), ["third"], "a new definition");
    tag(&mut world, "redis", "master");
    world.restart(&[REDIS, WEB], &[]);
    world.run_for(1.0);
    assert_eq!(
        catalog_tags(&world, "redis"),
        ["slave"],
        "changed while the agent was down"
    );

    world.register(&REDIS.replace("redis", "mine")).unwrap();
    tag(&mut world, "mine", "master");
    world.register(&REDIS.replace("redis", "mine")).unwrap();
    assert_eq!(
        catalog_tags(&world, "mine"),
        ["master"],
        "the same registration"
    );
    tag(&mut world, "mine", "replica");
    world
        .register(&REDIS.replace("redis", "mine").replace("6379", "6380"))
        .unwrap();
    assert_eq!(catalog_tags(&world, "mine"), ["replica"], "another port");
    assert_eq!(world.catalog_service("mine").unwrap().port, 6380);
    world.run_for(300.0);
    assert_eq!(catalog_tags(&world, "mine"), ["replica"]);
}

#[test]
fn a_registration_does_not_remove_unknown_rows_at_once() {
    let mut world = World::new();
    world.register(REDIS).unwrap();
    world.run_for(1.0);
    world.external_write(super::anti_entropy::foreign("node1", "stranger", "strange"));
    world.register(REDIS).unwrap();
    world.declare(&[WEB], &[]).unwrap();
    assert!(
        world.catalog_service("stranger").is_some() && world.catalog_check("strange").is_some()
    );
    // The next full comparison does.
    world.run_for(121.0);
    assert!(
        world.catalog_service("stranger").is_none() && world.catalog_check("strange").is_none()
    );
}

#[test]
fn registering_again_restores_rows_that_vanished_from_the_catalog() {
    let mut world = World::new();
    world.declare(&[WEB, REDIS], &[SCAN]).unwrap();
    let whole_node = tribune_state::catalog::Deregister {
        node: "node1".into(),
        ..tribune_state::catalog::Deregister::default()
    };
    world.external_write(CatalogCommand::Deregister(whole_node));
    world.declare(&[WEB, REDIS], &[SCAN]).unwrap();
    assert_eq!(
        (
            world.snapshot().services.len(),
            world.snapshot().checks.len()
        ),
        (3, 6)
    );
}
