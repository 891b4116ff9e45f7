//! Which routes make the balancer order a wildcard certificate.

use serde_json::{Value, json};

use super::{register, table};

const ENABLE: &str = "traefik.enable=true";

/// Returns the names that are ordered if the service `web` has these tags.
fn ordered_names(routes: &Value, tags: &[&str]) -> Vec<String> {
    let dns = json!({ "domains": ["a.org", "b.org"], "provider": "exec", "command": "hook" });
    let mut table = table(json!({
        "allowed_hosts": { "*": ["*.a.org", "*.b.org", "*.c.org"], "shop": ["pay.b.org"] },
        "acme": { "accept_terms": true, "dns": dns },
        "routes": routes,
    }));
    register(&mut table, "web", &[tags]);
    let wanted = table.tls_hosts().filter(|host| host.wants_acme);
    wanted.map(|host| host.name).collect()
}

#[test]
fn a_tag_orders_a_wildcard_that_is_allowed_and_has_a_dns_provider() {
    let no_routes = json!([]);
    let tags = [
        ENABLE,
        "traefik.http.routers.r.rule=Host(`www.a.org`)",
        "traefik.http.routers.r.tls.domains[0].main=*.a.org",
        "traefik.http.routers.r.tls.domains[0].sans=*.b.org,*.c.org,*.d.org",
    ];
    assert_eq!(ordered_names(&no_routes, &tags), ["*.a.org", "www.a.org"]);
    let tags = ["urlprefix-*.a.org/", "urlprefix-*.b.org/"];
    assert_eq!(ordered_names(&no_routes, &tags), ["*.a.org"]);
}

#[test]
fn a_route_for_any_host_orders_only_the_wildcards_that_it_names() {
    let no_routes = json!([]);
    assert!(ordered_names(&no_routes, &["urlprefix-/x"]).is_empty());
    let tags = [
        ENABLE,
        "traefik.http.routers.r.rule=PathPrefix(`/x`)",
        "traefik.http.routers.r.tls.domains[0].main=*.a.org",
    ];
    assert_eq!(ordered_names(&no_routes, &tags), ["*.a.org"]);
}

#[test]
fn a_route_of_the_operator_orders_its_wildcard_unless_it_opts_out() {
    let routes = json!([
        { "host": "*.a.org", "service": "web", "acme": false },
        { "host": "*.b.org", "service": "web" },
        { "host": "*.c.org", "service": "web" },
    ]);
    assert_eq!(ordered_names(&routes, &[]), ["*.b.org"]);
}
