//! The `load_balancer` blocks of plain balancers and of front doors.

use serde_json::json;

use super::*;

fn block(keys: &str) -> Result<RuntimeConfig, String> {
    check(&format!(
        "ports {{ load_balancer = -1 }}\nload_balancer {{\n{keys}\n}}"
    ))
    .map(|loaded| loaded.config)
}

#[test]
fn repeated_inner_blocks_all_count() {
    let config = block(
        r#"listen = ":80"
           routes { path = "/a/" service = "a" middlewares = ["one"] }
           routes { path = "/b/" service = "b" }
           middlewares "one" { max_body_bytes = 1 }
           middlewares "two" { max_body_bytes = 2 }"#,
    );
    let config = config.unwrap();
    let settings = &config.front_doors[0].settings;
    assert_eq!((settings.routes.len(), settings.middlewares.len()), (2, 2));
    assert_eq!(config.load_balancers, []);

    let routes = r#"routes { path = "/a/" service = "a" } routes { path = "/b/" service = "b" }"#;
    assert_eq!(
        block(&format!("listen = \":80\" {routes}"))
            .unwrap()
            .load_balancers[0]
            .routes
            .len(),
        2
    );
}

#[test]
fn in_a_plain_block_the_last_value_of_a_key_counts() {
    let config = block(r#"listen = ":80" service = "a" service = "b""#).unwrap();
    assert_eq!(
        (&*config.load_balancers[0].service, config.front_doors.len()),
        ("b", 0)
    );
}

#[test]
fn a_block_is_a_front_door_if_a_plain_balancer_cannot_hold_its_settings() {
    let route = r#"{ host = "a.org", service = "a" }"#;
    let with_hosts = r#"{ host = ["a.org", "b.org"], service = "a" }"#;
    let with_methods = r#"{ methods = ["GET"], service = "a" }"#;
    for (keys, is_front_door) in [
        ("routes = []".to_owned(), false),
        ("request_id = false".to_owned(), false),
        ("request_id = true".to_owned(), true),
        (format!("routes = [{route}]"), false),
        (format!("routes = [{route}, {with_hosts}]"), true),
        (format!("routes = [{route}, {with_methods}]"), true),
        // A single block is not a list, whereas repeated blocks are.
        (format!("routes {route}"), true),
        (format!("routes {route} routes {route}"), false),
        (format!("routes {with_hosts} routes {route}"), true),
        // A later assignment replaces the earlier value.
        (format!("routes {route} routes = [{route}]"), false),
        (format!("routes = [{with_hosts}] routes = [{route}]"), false),
        ("request_id = true request_id = false".to_owned(), false),
    ] {
        let config = block(&format!(r#"listen = ":80" service = "web" {keys}"#)).unwrap();
        assert_eq!(!config.front_doors.is_empty(), is_front_door, "{keys}");
        assert_eq!(config.load_balancers.is_empty(), is_front_door, "{keys}");
    }
}

#[test]
fn routes_of_the_wrong_type_are_refused() {
    for (routes, expected) in [
        (r#""web""#, "routes[0] must be a block"),
        (r#"[{ path = 5, service = "a" }]"#, "routes[0].path"),
    ] {
        let error = block(&format!(r#"listen = ":80" routes = {routes}"#)).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn json_describes_the_same_front_door() {
    let keys =
        json!({ "listen": ":80", "routes_from_tags": true, "access_log": { "format": "json" } });
    let text = json!({ "data_dir": "data", "load_balancer": [keys] }).to_string();
    let of_json = agent(&["-config-file=c.json"], &[("c.json", &text)])
        .unwrap()
        .config;
    let of_hcl = block(r#"listen = ":80" routes_from_tags = true access_log { format = "json" }"#);
    assert_eq!(of_json.front_doors, of_hcl.unwrap().front_doors);
    assert_eq!(of_json.front_doors.len(), 1);
}

#[test]
fn a_mistake_names_its_block_and_its_key() {
    let further = r#"listeners = [{ name = "b" listen = ":81" }]"#;
    let second = r#"service = "a" listen = ":81""#;
    for (keys, part) in [
        (
            "route_from_tags = true",
            "[0]: route_from_tags is unknown; did you mean routes_from_tags?",
        ),
        (
            r#"routes { service = "a" filter = "Nope == 1" }"#,
            "load_balancer[0]: filter: ",
        ),
        (
            "routes_from_tags = true retries = -1",
            "load_balancer[0]: invalid value",
        ),
        (
            &format!("routes_from_tags = true {further} }} load_balancer {{ {second}"),
            "load_balancer[1]: another load balancer already listens on [::]:81",
        ),
    ] {
        let error = block(&format!("listen = \":80\" {keys}")).unwrap_err();
        assert!(error.contains(part), "{keys}: {error}");
    }
}

#[test]
fn routes_that_choose_tls_can_have_a_ca_without_instance_tls() {
    let with_ca = |keys: &str| block(&format!(r#"listen = ":80" instance_ca_file = "c" {keys}"#));
    let route = r#"routes { service = "a" instance_protocol = "https" }"#;
    for keys in ["routes_from_tags = true", route] {
        let config = with_ca(keys).unwrap();
        let balancer = &config.front_doors[0].balancer;
        assert_eq!(
            (&*balancer.instance_ca_file, balancer.instance_tls),
            ("c", false)
        );
    }
    let error = with_ca(r#"service = "a" request_id = true"#).unwrap_err();
    assert!(
        error.contains("has no effect without instance_tls"),
        "{error}"
    );
}

#[test]
fn the_shown_block_has_no_secret() {
    let config = block(
        r#"listen = ":80"
           tracing { otlp_endpoint = "http://user:s3cret@collector:4318" }
           routes {
             service = "shop"
             basic_auth { users = ["ann:{SHA}s3cretAAAAAAAAAAAAAAAAAAAAA="] }
             request_headers { set { "X-Key" = "s3cret" } }
           }"#,
    );
    let shown = display::setting(&config.unwrap().settings, "load_balancer")
        .unwrap()
        .to_string();
    assert!(
        shown.contains("shop") && shown.contains("collector:4318"),
        "{shown}"
    );
    assert!(!shown.contains("s3cret"), "{shown}");
}
