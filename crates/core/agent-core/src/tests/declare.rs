//! The services and checks of configuration files: registered together, removed when they are no
//! longer declared.

use super::*;

fn names(world: &World) -> (Vec<&str>, Vec<&str>) {
    let services = world.services.keys().map(String::as_str).collect();
    (services, world.checks.keys().map(String::as_str).collect())
}

const WEB: &str = r#"{"Name":"web","Port":80,"Check":{"TTL":"1h","CheckID":"t"}}"#;
const SIDE: &str = r#"{"Name":"side","Port":81,"Connect":{"SidecarService":{}}}"#;
const OTHER: &str = r#"{"Name":"other","Port":82,"Connect":{"SidecarService":{}}}"#;
const ALONE: &str = r#"{"ID":"c","Name":"c","TTL":"1h","ServiceID":"web"}"#;

#[test]
fn services_no_longer_declared_are_removed_and_requested_ones_stay() {
    let mut world = World::new();
    world
        .register(r#"{"Name":"mine","Check":{"TTL":"1h"}}"#)
        .unwrap();
    world.declare(&[WEB, SIDE], &[ALONE]).unwrap();
    world
        .register_check(r#"{"ID":"by-request","Name":"n","TTL":"1h","ServiceID":"web"}"#)
        .unwrap();
    world.ttl("t", "passing", "fine").unwrap();
    world.ttl("c", "warning", "so so").unwrap();
    assert_eq!(world.catalog_status("c"), "warning");
    // A reload without changes writes nothing.
    let written = world.proposals;
    world.declare(&[WEB, SIDE], &[ALONE]).unwrap();
    assert_eq!(
        (world.status("t").0, world.status("c").0),
        ("passing".into(), "warning".into())
    );
    assert!(world.checks.contains_key("by-request"));
    world.run_for(1.0);
    let index = world.catalog_service("web").unwrap().modify_index;
    assert!(
        world.proposals <= written + 1 && index < Index(10),
        "{index:?}"
    );
    world.declare(&[WEB], &[]).unwrap();
    assert_eq!(
        names(&world),
        (vec!["mine", "web"], vec!["by-request", "service:mine", "t"])
    );
    assert!(world.catalog_service("side-sidecar-proxy").is_none());
    world.declare(&[], &[]).unwrap();
    assert_eq!(names(&world), (vec!["mine"], vec!["service:mine"]));
    assert!(world.catalog_service("web").is_none());
}

#[test]
fn one_invalid_definition_refuses_all_and_is_named() {
    let mut world = World::new();
    world.declare(&[WEB], &[]).unwrap();
    let before = names(&world).0.join(" ");
    let ttl = "check \"service:bad\": TTL must be > 0 for TTL checks";
    let alive = r#"{"Name":"a","Check":{"TTL":"1s","CheckID":"alive"}}"#;
    let twice = "check ID \"alive\" is declared twice, first by service \"a\"";
    for (services, checks, which, why) in [
        (
            vec![SIDE, r#"{"Name":"bad","Check":{"TTL":"-1s"}}"#],
            vec![],
            "service \"bad\"",
            ttl,
        ),
        (
            vec![SIDE],
            vec![r#"{"Name":"lost","TTL":"1s","ServiceID":"web"}"#],
            "check \"lost\"",
            "ServiceID \"web\" does not exist",
        ),
        (
            vec![SIDE, SIDE],
            vec![],
            "service \"side\"",
            "service ID \"side\" is declared twice",
        ),
        (
            vec![WEB],
            vec![ALONE, ALONE],
            "check \"c\"",
            "check ID \"c\" is declared twice, first by check \"c\"",
        ),
        (
            vec![alive, &alive.replace("\"a\"", "\"b\"")],
            vec![],
            "service \"b\"",
            twice,
        ),
        (
            vec![alive],
            vec![r#"{"ID":"alive","Name":"n","TTL":"1s"}"#],
            "check \"n\"",
            twice,
        ),
        (
            vec![
                r#"{"Name":"a","Checks":[{"TTL":"1s","CheckID":"x"},{"TTL":"2s","CheckID":"x"}]}"#,
            ],
            vec![],
            "service \"a\"",
            "check ID \"x\" is declared twice, first by service \"a\"",
        ),
        (
            vec![],
            vec![r#"{"ID":"serfHealth","Name":"n","TTL":"1s"}"#],
            "check \"n\"",
            "check ID \"serfHealth\" is reserved for the node",
        ),
    ] {
        let error = world.declare(&services, &checks).unwrap_err();
        let expected = format!("{which}: {why}");
        assert_eq!(error.to_string(), expected);
        assert_eq!(names(&world).0.join(" "), before);
    }
}

#[test]
fn sidecars_declared_together_get_different_ports() {
    let mut world = World::new();
    world.declare(&[SIDE, OTHER], &[]).unwrap();
    let port = |name: &str| world.services[&format!("{name}-sidecar-proxy")].port;
    assert_eq!([port("side"), port("other")], [21_000, 21_001]);
    let mut again = World::new();
    again.declare(&[SIDE], &[]).unwrap();
    again.declare(&[OTHER, SIDE], &[]).unwrap();
    let port = |name: &str| again.services[&format!("{name}-sidecar-proxy")].port;
    assert_eq!(
        [port("side"), port("other")],
        [21_000, 21_001],
        "a sidecar keeps its port"
    );
}

#[test]
fn a_declaration_wins_over_a_request_also_after_a_restart() {
    let mut world = World::new();
    world
        .register(r#"{"Name":"web","Port":1,"Check":{"TTL":"1h","CheckID":"t"}}"#)
        .unwrap();
    world.declare(&[WEB], &[]).unwrap();
    assert_eq!(world.services["web"].port, 80);
    world.run_for(5.0);
    let back = World::with(settings(1), world.file.clone());
    assert_eq!(names(&back), (vec![], vec![]));
}

#[test]
fn enable_local_script_checks_allows_only_scripts_of_files() {
    let script = r#"{"ID":"s","Name":"s","Args":["true"],"Interval":"10s"}"#;
    let mut world = World::with(
        Settings {
            scripts: crate::Scripts::FilesOnly,
            ..settings(7)
        },
        Vec::new(),
    );
    assert!(matches!(
        world.register_check(script),
        Err(RequestError::Refused(_))
    ));
    world.declare(&[], &[script]).unwrap();
    assert_eq!(world.checks["s"].kind, "script");
    let mut other = World::new();
    assert!(matches!(
        other.declare(&[], &[script]),
        Err(RequestError::Refused(_))
    ));
}

#[test]
fn the_refusal_of_a_script_in_a_file_names_both_keys() {
    let mut world = World::new();
    let check = r#"{"Name":"x","Args":["true"],"Interval":"600s"}"#;
    let refused = world.declare(&[], &[check]).unwrap_err().to_string();
    assert!(
        refused.contains(tribune_api::messages::SCRIPTS_OF_FILES_DISABLED),
        "{refused}"
    );
}

#[test]
fn a_check_whose_id_moves_to_another_service_is_reported() {
    let mut world = World::new();
    let body = |name: &str| format!(r#"{{"Name":"{name}","Check":{{"TTL":"1h","CheckID":"x"}}}}"#);
    let replaced = |world: &World| {
        let is_one = |note: &Note| matches!(note, Note::CheckReplaced { .. });
        world
            .notes
            .iter()
            .map(|(_, note)| note.clone())
            .filter(is_one)
            .collect::<Vec<_>>()
    };
    world.register(&body("a")).unwrap();
    world.register(&body("a")).unwrap();
    assert_eq!(replaced(&world), []);
    world.register(&body("b")).unwrap();
    let moved = Note::CheckReplaced {
        check: "x".into(),
        from: "a".into(),
        by: "b".into(),
    };
    assert_eq!(replaced(&world), [moved]);
    assert_eq!(world.checks["x"].service_id, "b");
    // If a definition has two checks with one id, the last one runs.
    let twice = r#"{"Name":"c","Checks":[{"TTL":"1h","CheckID":"y"},
        {"TCP":"127.0.0.1:1","Interval":"1h","CheckID":"y"}]}"#;
    world.register(twice).unwrap();
    assert_eq!(
        (world.checks["y"].kind.as_str(), replaced(&world).len()),
        ("tcp", 2)
    );
}
