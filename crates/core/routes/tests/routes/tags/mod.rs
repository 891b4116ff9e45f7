//! What the recordings cannot show: limits, settings, and that no option is lost in silence.

mod recordings;

use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};
use tribune_routes::model::{
    Action, Condition, Declarations, DeclaredRoute, Effect, InstanceProtocol, Part, ProxyProtocol,
    Share, Step, Target,
};
use tribune_routes::settings::Settings;
use tribune_routes::tags::{
    PatternBudget, ROUTING_TAG_BYTES_MAX, ROUTING_TAGS_MAX, TAG_PATTERNS_MAX, read,
};

fn settings_with(mut block: Value) -> Settings {
    block["listen"] = json!(":80");
    block["routes_from_tags"] = json!(true);
    Settings::split(&block).unwrap().front_door.unwrap()
}

fn declared(tags: &[&str]) -> Declarations {
    declared_with(json!({}), tags)
}

fn declared_with(block: Value, tags: &[&str]) -> Declarations {
    let tags: Vec<String> = tags.iter().map(|tag| tag.to_string()).collect();
    let room = PatternBudget {
        known: &Default::default(),
        bytes_max: usize::MAX,
    };
    read("my.web", &tags, &settings_with(block), room).unwrap()
}

fn with_rule(rule: &str) -> Declarations {
    declared(&[
        "traefik.enable=true",
        &format!("traefik.http.routers.a.rule={rule}"),
    ])
}

fn has_closed_part(parts: &[Part]) -> bool {
    parts.iter().any(|part| matches!(part, Part::Closed(_)))
}

fn is_closed(route: &DeclaredRoute) -> bool {
    has_closed_part(&route.parts) || matches!(route.target, Target::Action(Action::Closed(_)))
}

fn has_complaint(declared: &Declarations) -> bool {
    !declared.warnings.is_empty()
        || declared.routes.iter().any(is_closed)
        || declared
            .middlewares
            .values()
            .any(|middleware| has_closed_part(&middleware.parts))
        || declared
            .services
            .values()
            .any(|action| matches!(action, Action::Closed(_)))
}

#[test]
fn a_rule_with_bad_syntax_is_left_out_and_says_where() {
    let too_deep = format!("{}Host(`a`)", "!(".repeat(2000));
    for (rule, expected) in [
        ("Host('a')", "expected a value in backticks at character 6"),
        ("Host(`a`) Path(`/`)", "expected && or || at character 11"),
        ("Host(`a`) && (Path(`/`)", "expected a closing parenthesis"),
        ("Host(`a)", "two backticks"),
        ("Hots(`a`)", "no matcher Hots"),
        ("HostSNI(`a`)", "no matcher HostSNI"),
        ("Path(`/{a`)", "closing brace"),
        (&too_deep, "at most 16 levels"),
    ] {
        let Declarations {
            routes, warnings, ..
        } = with_rule(rule);
        let text = warnings[0].to_string();
        assert!(routes.is_empty() && text.contains(expected), "{text}");
        assert!(text.contains("traefik.http.routers.a.rule"), "{text}");
    }
}

#[test]
fn a_matcher_that_cannot_be_tested_closes_all_that_the_rule_may_match() {
    for rule in [
        r"Host(`a`) && PathRegexp(`\Q/\E`)",
        "Host(`a`) && !PathRegexp(`/ü`)",
    ] {
        let route = with_rule(rule).routes.remove(0);
        assert!(is_closed(&route));
        assert_eq!(route.condition, Condition::host("a"));
    }
    let everything = with_rule("Host(`a`) || PathRegexp(`(`)");
    assert!(everything.routes.is_empty() && everything.warnings[0].effect == Effect::Dropped);
}

#[test]
fn a_router_can_name_its_syntax() {
    let condition = |syntax: &str| {
        let syntax = format!("traefik.http.routers.a.ruleSyntax={syntax}");
        let rule = "traefik.http.routers.a.rule=HostRegexp(`a.b`) && Path(`/{c}`)";
        declared(&["traefik.enable=true", rule, &syntax]).routes[0]
            .condition
            .to_string()
    };
    assert_eq!(
        condition("v2"),
        r"host matches (?i)^a\.b$ and path matches ^/(?:[^/]+)$"
    );
    assert_eq!(condition("v3"), "host matches a.b and path is /{c}");
}

#[test]
fn the_settings_choose_the_prefixes_and_the_defaults() {
    let block = json!({
        "fabio_prefix": "edge-",
        "traefik_prefix": "dmz",
        "traefik_default_rule": "Host(`{{ normalize .Name }}.a`) && Path(`/{{.Name}}`)",
        "traefik_enable_by_default": true,
    });
    let tags = [
        "edge-b/",
        "urlprefix-c/",
        "dmz.http.routers.a.priority=1",
        "traefik.enable=false",
    ];
    let routes = declared_with(block.clone(), &tags).routes;
    let conditions: Vec<_> = routes
        .iter()
        .map(|route| route.condition.to_string())
        .collect();
    assert_eq!(
        conditions,
        ["host is b", "host is my-web.a and path is /my.web"]
    );
    assert_eq!(
        declared_with(block, &["primary", "dmzone.a"]),
        Declarations::default()
    );
}

#[test]
fn a_misspelled_protection_closes_its_fabio_route() {
    for options in [
        "Allow=ip:10.0.0.0/8",
        "whitelist=10.0.0.0/8",
        "deny=ip:10.0.0.1 ip:10.0.0.2",
        "deny=ip:10.0.0.1, 10.0.0.2",
        "allow=",
        "auht=staff",
        "proto=htps",
    ] {
        let routes = declared(&[&format!("urlprefix-/a {options}"), "urlprefix-/b"]).routes;
        assert!(is_closed(&routes[0]) && !is_closed(&routes[1]), "{options}");
    }
    assert!(is_closed(
        &declared(&["urlprefix-:22 proto=tcp auth=staff"]).routes[0]
    ));
    let harmless = declared(&["urlprefix-/a register=b path=/c"]);
    assert!(!is_closed(&harmless.routes[0]) && harmless.warnings.len() == 2);
}

#[test]
fn mistakes_that_fabio_accepts_are_not_silent() {
    for (tag, expected) in [
        ("urlprefix-a/ weight=10", "0.1"),
        ("urlprefix-a/,urlprefix-b/", "comma"),
    ] {
        let Declarations {
            routes, warnings, ..
        } = declared(&[tag]);
        assert!(
            !is_closed(&routes[0]) && warnings[0].to_string().contains(expected),
            "{tag}"
        );
    }
    assert!(is_closed(
        &declared(&["urlprefix-a/", "allow=ip:10.0.0.0/8"]).routes[0]
    ));
    assert!(!has_complaint(&declared(&[
        "urlprefix-a/ weight=1",
        "allow=everything"
    ])));
}

#[test]
fn mistakes_that_traefik_accepts_are_not_silent() {
    let rule = "traefik.http.routers.a.rule=Host(`a`)";
    for (tag, expected) in [
        (
            "traefik.http.routers.b.middlewares=m",
            r#""b": this router has no rule"#,
        ),
        ("traefik.http.routers.a.middlewares", "it has no value"),
        (
            " traefik.http.routers.a.middlewares=m",
            r#"starts with " traefik" instead"#,
        ),
        (
            "treafik.http.routers.a.middlewares=m",
            r#"starts with "treafik" instead"#,
        ),
    ] {
        let Declarations {
            routes, warnings, ..
        } = declared(&["traefik.enable=true", rule, tag]);
        assert!(!routes.iter().any(is_closed), "{tag}");
        assert!(warnings[0].to_string().contains(expected), "{warnings:?}");
    }
    let second_proxy = [
        "traefik2.enable=true",
        "traefik2.http.routers.a.middlewares=m",
    ];
    let tags = [["traefik.enable=true", rule], second_proxy].concat();
    assert!(!has_complaint(&declared(&tags)));
}

#[test]
fn a_missing_option_shows_the_tag_that_may_be_its_misspelling() {
    let typo = "traefik.http.middlewares.m.ipallowlist.sourcerang";
    let middlewares = declared(&["traefik.enable=true", &format!("{typo}=10.0.0.1")]).middlewares;
    let [Part::Closed(problem)] = middlewares["m"].parts.as_slice() else {
        panic!()
    };
    assert!(
        problem
            .to_string()
            .ends_with(&format!("is {typo:?} a typo?")),
        "{problem}"
    );
}

#[test]
fn options_say_how_to_talk_to_instances() {
    let split = |action: &Action| match action {
        Action::Forward(forward) => forward.splits[0].clone(),
        other => panic!("{other}"),
    };
    let fabio = |tag| match &declared(&[tag]).routes[0].target {
        Target::Action(action) => split(action),
        Target::Service(name) => panic!("{name}"),
    };
    assert_eq!(
        fabio("urlprefix-/ proto=grpc").backend.protocol,
        InstanceProtocol::H2c
    );
    assert_eq!(
        fabio("urlprefix-/ weight=.05").share,
        Share::EachInstance(50_000)
    );
    assert_eq!(fabio("urlprefix-/ weight=-1").share, Share::Even);
    let version = fabio("urlprefix-:1 proto=tcp pxyproto=true")
        .backend
        .proxy_protocol;
    assert_eq!(version, Some(ProxyProtocol::V1));
    let services = declared(&[
        "traefik.enable=true",
        "traefik.consulcatalog.connect=true",
        "traefik.http.services.a.loadbalancer.server.scheme=h2c",
        "traefik.tcp.services.a.loadbalancer.proxyProtocol.version=2",
    ])
    .services;
    let http = split(&services["a"]).backend;
    let tcp = split(&services["tcp:a"]).backend;
    assert!(http.is_mesh && http.protocol == InstanceProtocol::H2c);
    assert_eq!(tcp.proxy_protocol, Some(ProxyProtocol::V2));
}

#[test]
fn what_exceeds_a_limit_never_opens_a_route() {
    let long = "1".repeat(ROUTING_TAG_BYTES_MAX);
    assert!(is_closed(
        &declared(&[&format!("urlprefix-/ x={long} auth=a")]).routes[0]
    ));
    let middlewares = format!("traefik.http.routers.a.middlewares={long}");
    assert!(is_closed(
        &declared(&["traefik.enable=true", &middlewares]).routes[0]
    ));
    let many = declared(&["urlprefix-/"; ROUTING_TAGS_MAX + 1]);
    assert!(many.routes.is_empty() && many.warnings.len() == 1);
    let rule = format!(
        "Host(`a`){}",
        " && PathRegexp(`a`)".repeat(TAG_PATTERNS_MAX + 1)
    );
    assert!(is_closed(&with_rule(&rule).routes[0]));
}

#[test]
fn a_user_who_is_listed_twice_has_the_last_password() {
    let users = "traefik.http.middlewares.m.basicauth.users=ann:{SHA}old,ann:{SHA}new";
    let middlewares = declared(&["traefik.enable=true", users]).middlewares;
    let [Part::Step(Step::BasicAuth(auth))] = middlewares["m"].parts.as_slice() else {
        panic!()
    };
    let hashes: Vec<&str> = auth.users.iter().map(|user| user.hash.expose()).collect();
    assert_eq!(hashes, ["{SHA}new"]);
}

fn any_value() -> impl Strategy<Value = String> {
    let pieces: Vec<_> = PIECES.split(';').collect();
    prop::collection::vec(select(pieces), 0..8).prop_map(|pieces| pieces.concat())
}

fn any_tag() -> impl Strategy<Value = String> {
    let traefik = (select(&KEYS[..]), any_value());
    prop_oneof![
        traefik.prop_map(|(key, value)| format!("traefik.{key}={value}")),
        any_value().prop_map(|rest| format!("urlprefix-{rest}")),
    ]
}

proptest! {
    #[test]
    fn a_bad_tag_leaves_the_other_routes_alone(tags in prop::collection::vec(any_tag(), 0..6)) {
        let good = ["urlprefix-a/", "traefik.enable=true", "traefik.http.routers.good.service=a"];
        let all = Vec::from_iter(good.into_iter().chain(tags.iter().map(String::as_str)));
        let routes = declared(&all).routes;
        prop_assert!(declared(&good).routes.iter().all(|route| routes.contains(route)));
    }

    #[test]
    fn an_unknown_option_is_never_silent_and_its_value_never_shows(
        key in select(&KEYS[..]),
        position in 0_usize..8,
    ) {
        let mut words = Vec::from_iter(key.split('.'));
        words.insert(position.min(words.len()), "bogus");
        let tag = format!("traefik.{}=hunter2\n", words.join("."));
        let declared = declared(&["traefik.enable=true", &tag]);
        prop_assert!(has_complaint(&declared), "{tag}");
        let text = format!("{declared:?}");
        prop_assert!(!text.contains("hunter2"), "{text}");
    }
}

const KEYS: [&str; 16] = [
    "http.routers.a.rule",
    "http.routers.a.tls",
    "http.routers.a.tls.domains[0].main",
    "http.routers.a.priority",
    "http.routers.a.middlewares",
    "tcp.routers.a.rule",
    "http.services.a.loadbalancer.server.port",
    "http.services.a.loadbalancer.sticky.cookie.name",
    "tcp.services.a.loadbalancer.proxyprotocol.version",
    "http.middlewares.a.basicauth.users",
    "http.middlewares.a.forwardauth.address",
    "http.middlewares.a.ipallowlist.sourcerange",
    "http.middlewares.a.ratelimit.period",
    "http.middlewares.a.ratelimit.sourcecriterion.ipstrategy.depth",
    "http.middlewares.a.headers.stsseconds",
    "http.middlewares.a.stripprefixregex.regex",
];

/// Parts of values, with a semicolon between them.
const PIECES: &str = "Host(`;HostRegexp(`;Path(`/;Query(\";`);\");`,`;&&;||;!;(;);{a;};:;/;*;\\;\
                      ü; ;=;,;1;a;true; allow=; weight=; redirect=301,; proto=tcp;$DC";

#[test]
fn only_a_hash_that_the_balancer_cannot_verify_gets_a_warning() {
    for (user, is_verifiable) in [
        ("user:$1$salt$ez2vlPGdaLYkJam5pWs/Y1", true),
        ("user:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=", true),
        ("user:$$apr1$$other", false),
        ("user:password", false),
    ] {
        let declarations = declared(&[
            "traefik.enable=true",
            "traefik.http.routers.web.middlewares=login",
            &format!("traefik.http.middlewares.login.basicauth.users={user}"),
        ]);
        assert_eq!(declarations.warnings.is_empty(), is_verifiable, "{user}");
    }
}
