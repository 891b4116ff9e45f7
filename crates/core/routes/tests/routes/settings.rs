//! Reads blocks as the parsers of HCL and JSON, and the flags of `tribune lb`, produce them.

use serde_json::{Value, json};
use tribune_routes::model::{Action, Route, Step, Subset, Transport};
use tribune_routes::settings::{Claim, NO_SERVICE, Settings, SplitBlock, TagSettings};

use crate::table::table;

fn read(block: &Value) -> Settings {
    Settings::split(block).unwrap().front_door.unwrap()
}

#[test]
fn a_block_without_new_settings_stays_as_it_is() {
    let old = json!({"listen": ":80", "routes": [{"host": "a", "service": "b"}], "retries": 1});
    let mut from_flags = old.clone();
    from_flags["routes_from_tags"] = false.into();
    from_flags["allowed_hosts"] = json!([]);
    for block in [&old, &from_flags] {
        assert_eq!(
            Settings::split(block),
            Ok(SplitBlock {
                front_door: None,
                rest: old.clone()
            })
        );
    }
}

#[test]
fn a_front_door_is_split_off() {
    let block = json!({
        "listen_https": ":443", "routes_from_tags": true, "retries": 1,
        "listeners": {"name": "postgres", "listen": ":5432", "protocol": "tcp"},
        "allowed_hosts": [{"*": ["*.example.org"]}, {"shop": "shop.example.com"}],
        "acme": [{"accept_terms": true}], "access_log": {}, "request_id": true,
        "middlewares": [{"office": [{"allow": ["10.0.0.0/8"]}]}, {"small": {"max_body_bytes": 9}}],
    });
    let SplitBlock { front_door, rest } = Settings::split(&block).unwrap();
    assert_eq!(
        rest,
        json!({"retries": 1, "listen": "[::]:443", "service": NO_SERVICE})
    );
    let settings = front_door.unwrap();
    let name = |name| {
        settings
            .listener(name)
            .map(|listener| listener.name.as_str())
    };
    let found = ["websecure", ":5432", "web"].map(name);
    assert_eq!(found, [Some("https"), Some("postgres"), None]);
    assert_eq!(
        Vec::from_iter(settings.middlewares.keys()),
        ["office", "small"]
    );
    assert_eq!(settings.access_log.unwrap().path, "-");
    assert!(settings.routes.is_empty());
}

#[test]
fn steps_have_a_fixed_order_and_hide_their_secrets() {
    let settings = read(&json!({"listen": ":80", "routes": [{
        "host": ["a", "b"], "path": "/api/", "service": "api", "strip_prefix": true,
        "request_headers": {"set": {"Authorization": "Bearer sesame"}},
        "basic_auth": {"users": ["ann:sesame"]}, "allow": [], "rate_limit": {"requests": 5},
        "split": [{"tags": ["v1"], "percent": 90}, {"service": "next", "percent": 10}],
    }]}));
    let route = &settings.routes[0];
    assert_eq!(
        route.condition.to_string(),
        "(host is a or host is b) and path is under /api"
    );
    let expected = [
        "allow only ",
        "limit each client to 5 requests in 1s, in bursts of 5",
        "ask for a user name and a password",
        "strip /api",
        "request headers: set authorization",
    ];
    assert_eq!(
        Vec::from_iter(route.steps.iter().map(Step::to_string)),
        expected
    );
    assert_eq!(
        route.action.to_string(),
        "forward to api (tag v1), weight 90; next, weight 10"
    );
    assert!(!format!("{settings:?}").contains("sesame"));
}

#[test]
fn the_old_settings_keep_their_meaning() {
    let settings = read(&json!({
        "listen": ":80", "request_id": true, "service": "web", "tags": ["blue"],
        "routes": [{"path": "/a", "service": "web"}, {"host": "", "service": "other"}],
    }));
    let is_all = |route: &Route| route.action.backends().all(|key| key.subset == Subset::All);
    assert_eq!(
        Vec::from_iter(settings.routes.iter().map(is_all)),
        [false, true, false]
    );
    let by_host = read(&json!({"listen": ":80", "request_id": true, "service": "*"}));
    assert!(matches!(by_host.routes[0].action, Action::ForwardByHost(_)));
    let tcp = read(&json!({
        "listen": ":80", "protocol": "tcp", "service": "db", "access_log": {},
        "cert_file": "c", "key_file": "k",
    }));
    assert_eq!(tcp.routes[0].transport, Transport::TlsTerminated);
}

#[test]
fn a_mistake_is_named_with_its_place() {
    let check = |extra: Value, expected: &str| {
        let mut block = json!({"listen": ":80", "service": "web"});
        block
            .as_object_mut()
            .unwrap()
            .extend(extra.as_object().unwrap().clone());
        let error = Settings::split(&block).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{extra}: {error}");
    };
    let acme = json!({"accept_terms": true});
    for (extra, expected) in [
        (
            json!({"route_from_tags": true}),
            "route_from_tags is unknown; did you mean routes_from",
        ),
        (
            json!({"listen_https": ":443"}),
            "listen_https needs a certificate",
        ),
        (
            json!({"listen_https": "443", "acme": acme}),
            "listen_https must be a port",
        ),
        (json!({"acme": acme}), "acme needs listen_https"),
        (json!({"acme": {}}), "acme.accept_terms must be true"),
        (
            json!({"acme": {"eab_key_id": "a"}}),
            "acme.eab_key_id needs eab_key_file",
        ),
        (
            json!({"acme": {"key_prefix": "a/../b"}}),
            "acme.key_prefix must be a path",
        ),
        (
            json!({"acme": {"max_new_certificates": 1501}}),
            "acme.max_new_certificates must be at",
        ),
        (
            json!({"acme": [acme, acme]}),
            "acme.accept_terms is set twice",
        ),
        (
            json!({"acme": acme, "listen_https": ":1", "routes_from_tags": true}),
            "acme needs allo",
        ),
        (
            json!({"redirect_to_https": true}),
            "redirect_to_https needs both",
        ),
        (
            json!({"allowed_hosts": ["a"]}),
            "allowed_hosts has no effect",
        ),
        (
            json!({"allowed_hosts": ["a.*"], "routes_from_tags": true}),
            "allowed_hosts has \"a.*\"",
        ),
        (
            json!({"tracing": {"otlp_endpoint": "a:1"}}),
            "tracing.otlp_endpoint must be a URL",
        ),
        (
            json!({"listeners": [{"name": "a", "listen": ":80"}]}),
            "listeners cannot share",
        ),
        (
            json!({"service": "", "request_id": true}),
            "service is missing",
        ),
        (
            json!({
                "service": "", "routes_from_tags": true, "tags": ["public"],
                "routes": [{"service": "a"}],
            }),
            "tags and filter do not select",
        ),
    ] {
        check(extra, expected);
    }
    for (route, expected) in [
        (
            json!({"servce": "a"}),
            ".servce is unknown; did you mean service?",
        ),
        (json!({"allow": ["::1"]}), " needs service, split"),
        (
            json!({"service": "a", "allow": ["x"]}),
            ".allow[0] must be an address",
        ),
        (
            json!({"service": "a", "redirect": "/"}),
            " can only forward",
        ),
        (json!({"redirect": "/", "port": 1}), ".port has no effect"),
        (
            json!({"split": [{"service": "a", "percent": 99}]}),
            ".split must add up to 100",
        ),
        (
            json!({"service": "a", "rate_limit": {"requests": 1, "period": 1}}),
            ".rate_limit.period",
        ),
        (
            json!({"service": "a", "basic_auth": {}}),
            ".basic_auth needs users",
        ),
        (
            json!({"service": "a", "middlewares": ["x"]}),
            ".middlewares has \"x\"",
        ),
        (
            json!({"service": "a", "protocol": "tcp"}),
            " needs a listener for tcp",
        ),
        (
            json!({"service": "a", "protocol": "tcp", "path": "/"}),
            ".path does not work",
        ),
        (
            json!({"service": "a", "mesh": true}),
            ".mesh needs mesh_service",
        ),
        (
            json!({"service": "a", "client_certificate": true}),
            ".client_certificate needs",
        ),
        (
            json!({"service": "a", "request_headers": {"set": {"a": "\n"}}}),
            ".request_headers.set",
        ),
    ] {
        check(json!({"routes": [route]}), &format!("routes[0]{expected}"));
    }
}

#[test]
fn a_host_that_is_named_for_one_service_is_reserved() {
    let hosts = json!({"*": ["*.example.org"], "Shop": ["shop.example.org", "*.shop.net"]});
    let settings = read(&json!({"listen": ":1", "routes_from_tags": true, "allowed_hosts": hosts}));
    let allowed = settings.tags.allowed_hosts.unwrap();
    for (service, pattern, expected) in [
        ("web", "a.example.org:80", Claim::Whole),
        ("web", "*.a.example.org", Claim::Whole),
        ("web", "example.org", Claim::Nothing),
        ("web", "aexample.org", Claim::Nothing),
        ("web", "shop.example.org.", Claim::Nothing),
        ("web", "*.example.org", Claim::Part),
        ("web", "a.*", Claim::Part),
        ("web", "a.shop.net", Claim::Nothing),
        ("shop", "shop.example.org", Claim::Whole),
        ("shop", "a.shop.net", Claim::Whole),
    ] {
        assert_eq!(
            allowed.claim(service, pattern),
            expected,
            "{service} {pattern}"
        );
    }
}

#[test]
fn an_allowed_url_covers_only_what_is_below_it() {
    let allowed_auth_urls = vec!["http://sso".to_owned(), "https://b/auth/".to_owned()];
    let tags = TagSettings {
        allowed_auth_urls,
        ..TagSettings::default()
    };
    for url in ["http://sso", "http://sso/a?b=%2F", "https://b/auth"] {
        assert!(tags.allows_auth_url(url), "{url}");
    }
    for url in [
        "http://sso.example",
        "http://sso:1",
        "http://sso@b",
        "https://b/auth/../x",
    ] {
        assert!(!tags.allows_auth_url(url), "{url}");
    }
}

#[test]
fn an_entry_that_no_request_reaches_gets_a_warning() {
    let mut routes = [
        json!({"path": "/admin/*"}),
        json!({"host": "h.org/private"}),
        json!({"host": "*.org", "path": "/api"}),
        json!({"host": ["a.org", "b.org"], "path": "/api/v1", "methods": ["GET"]}),
        json!({"host": ["a.org", "b.net"], "path": "/api/v1"}),
        json!({"host": "a.org", "path": "/apis"}),
        json!({"path": "/", "protocol": "http"}),
        json!({"path": "/"}),
        json!({"path": "/late"}),
    ];
    for route in &mut routes {
        route
            .as_object_mut()
            .unwrap()
            .insert("service".to_owned(), "web".into());
    }
    let block = json!({"routes": routes, "service": "web", "allowed_hosts": ["a.org,b.org"]});
    let shown: Vec<_> = table(block)
        .warnings()
        .iter()
        .map(ToString::to_string)
        .collect();
    let expected = [
        "setting allowed_hosts: \"a.org,b.org\" matches no host",
        "setting routes[0]: a * in a path",
        "setting routes[1]: a host with a /",
        "setting routes[3]: routes[2] comes first",
        "setting routes[8]: routes[7] comes first",
    ];
    assert_eq!(shown.len(), expected.len(), "{shown:#?}");
    assert!(
        shown
            .iter()
            .zip(expected)
            .all(|(text, start)| text.starts_with(start)),
        "{shown:#?}"
    );
}

#[test]
fn a_listener_refuses_a_middleware_that_it_cannot_run() {
    for (protocol, name, expected) in [
        ("http", "versioned", "listeners[0] cannot rewrite paths"),
        (
            "http",
            "typo",
            r#"listeners[0].middlewares has "typo", which is unknown"#,
        ),
        (
            "tcp",
            "small",
            "listeners[0] is a TCP listener, which cannot do this",
        ),
    ] {
        let block = json!({
            "routes_from_tags": true,
            "listeners": {"name": "a", "listen": ":1", "protocol": protocol, "middlewares": [name]},
            "middlewares": {"small": {"max_body_bytes": 9}, "versioned": {"add_prefix": "/v1"}},
        });
        let error = Settings::split(&block).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn a_split_overrides_the_timeouts_of_its_route() {
    let split = json!([{"percent": 50}, {"percent": 50, "request_timeout": "0s"}]);
    let route = json!({"service": "web", "request_timeout": "5s", "split": split});
    let settings = read(&json!({"listen": ":80", "routes": [route]}));
    let backends = settings.routes[0].action.backends();
    let timeouts = backends.map(|key| key.call_options.as_ref().unwrap().request_timeout.unwrap());
    assert_eq!(Vec::from_iter(timeouts.map(|time| time.as_secs())), [5, 0]);
}

#[test]
fn a_setting_that_could_not_keep_its_promise_is_refused() {
    let pages = json!({"service": "*", "statuses": [404]});
    let cors = |cors| json!({"m": {"cors": cors}});
    for (key, value, reason) in [
        (
            "middlewares",
            cors(json!({"origins": ["app.test"]})),
            "no browser sends",
        ),
        (
            "middlewares",
            cors(json!({"origins": ["https://*.test"]})),
            "no browser sends",
        ),
        (
            "middlewares",
            cors(json!({"origins": ["*"], "credentials": true})),
            "in browsers",
        ),
        (
            "middlewares",
            json!({"m": {"compress": "gzip"}}),
            "must be true, or a block",
        ),
        (
            "transports",
            json!({"slow@file": {}}),
            "must be named \"slow\"",
        ),
        (
            "tls_options",
            json!({"default": {"client_certificate": true}}),
            "needs traefik_https_needs_tls",
        ),
        (
            "routes",
            json!([{"service": "web", "error_pages": pages}]),
            "must name one service",
        ),
    ] {
        let block = json!({
            "listen_https": ":443", "certificate_dir": "d", "client_ca_file": "ca",
            "routes_from_tags": true, key: value,
        });
        let error = Settings::split(&block).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
