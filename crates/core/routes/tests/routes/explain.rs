//! Asks about requests, as `tribune why url` does.

use serde_json::json;
use tribune_routes::explain::{
    Explanation, LeftOutInstances, Listing, Outcome, Question, QuestionError, TagPrefixes, explain,
    listing,
};
use tribune_routes::model::{Problem, Warning};
use tribune_routes::table::Table;

use crate::table::{register, table};

fn example() -> Table {
    let mut table = table(json!({
        "allowed_hosts": ["*.example.org"],
        "routes": [
            {"host": "a.example.org", "path": "/admin", "service": "admin", "allow": ["10.0.0.0/8"],
             "basic_auth": {"users": ["ann:sesame"]}, "strip_prefix": true, "add_prefix": "/v1",
             "request_headers": {"set": {"X-Key": "sesame"}}},
            {"headers": {"X-Token": "sesame"}, "forward_auth": {"url": "http://a:sesame@b/?sesame"},
             "respond": {"status": 204}},
            {"host": "old.example.org", "redirect": {"to": "https://b$path", "status": 301}},
            {"host": "db.example.org", "protocol": "passthrough", "service": "db"},
        ],
    }));
    register(
        &mut table,
        "web",
        &[&["urlprefix-a.example.org/", "urlprefix-a.example.com/"]],
    );
    register(
        &mut table,
        "api",
        &[&["urlprefix-a.example.org/api strip=/api"]],
    );
    register(
        &mut table,
        "shut",
        &[&["urlprefix-a.example.org/shut auth=none"]],
    );
    table
}

fn ask(table: &Table, url: &str, client: Option<[u8; 4]>) -> Explanation {
    let question = Question {
        url: url.into(),
        client: client.map(Into::into),
        ..Question::default()
    };
    explain(table, &LeftOutInstances::default(), &question, &|_| false).unwrap()
}

#[test]
fn each_request_gets_its_outcome_and_its_path() {
    let table = example();
    for (url, outcome, status, target) in [
        (
            "https://a.example.org/api/x?q",
            Outcome::Forward,
            None,
            Some("/x"),
        ),
        ("a.example.org", Outcome::Forward, None, Some("/")),
        (
            "http://a.example.org/x/../admin/y",
            Outcome::Forward,
            None,
            Some("/v1/y"),
        ),
        (
            "http://a.example.org//admin",
            Outcome::Refused,
            Some(400),
            None,
        ),
        (
            "http://a.example.org/api../x",
            Outcome::Refused,
            Some(400),
            None,
        ),
        (
            "http://a.example.org/shut",
            Outcome::Closed,
            Some(503),
            None,
        ),
        (
            "http://old.example.org/x?q",
            Outcome::Redirect,
            Some(301),
            Some("https://b/x?q"),
        ),
        ("https://db.example.org/", Outcome::Forward, None, None),
        ("http://b.example.org/", Outcome::NoRoute, Some(404), None),
        ("tcp://b:5432", Outcome::NoRoute, None, None),
    ] {
        let found = ask(&table, url, None);
        let actual = (found.outcome, found.status, found.path.or(found.location));
        assert_eq!(actual, (outcome, status, target.map(String::from)), "{url}");
    }
    let status = |client| ask(&table, "a.example.org/admin", Some(client)).status;
    assert_eq!(
        [status([10, 0, 0, 1]), status([11, 0, 0, 1])],
        [None, Some(403)]
    );
}

#[test]
fn the_other_routes_say_why_they_lose() {
    let table = example();
    let found = ask(&table, "http://a.example.org/api", None);
    let reasons: Vec<_> = found
        .other_routes
        .iter()
        .map(|other_route| other_route.reason.as_str())
        .collect();
    let expected = [
        "its path is shorter",
        "this is not true: path is under /admin",
        "this is not true: header x-token has a hidden value",
        "this is not true: path starts with /shut",
    ];
    assert_eq!(reasons, expected);
    let refused = ask(&table, "http://a.example.com/", None);
    assert!(
        refused.warnings[0].text.contains("allowed_hosts"),
        "{refused:?}"
    );
}

#[test]
fn the_listing_is_in_order_and_has_no_secret() {
    let table = example();
    let all = listing(&table, &LeftOutInstances::default());
    let services: Vec<_> = all
        .routes
        .iter()
        .map(|route| route.service.as_str())
        .collect();
    assert_eq!(services, ["", "", "", "", "shut", "api", "web"]);
    let json = serde_json::to_string(&all).unwrap();
    assert_eq!(
        serde_json::from_slice::<Listing>(json.as_bytes()).unwrap(),
        all
    );
    let explained = serde_json::to_string(&ask(&table, "a.example.org/admin", None)).unwrap();
    assert!(
        !json.contains("sesame") && !explained.contains("sesame"),
        "{json} {explained}"
    );
}

#[test]
fn a_bad_question_gets_an_error() {
    let table = example();
    let error = |url: &str, listener: Option<&str>| {
        let listener = listener.map(String::from);
        explain(
            &table,
            &LeftOutInstances::default(),
            &Question {
                url: url.into(),
                listener,
                ..Question::default()
            },
            &|_| false,
        )
        .unwrap_err()
    };
    assert_eq!(error("ftp://a", None), QuestionError::Scheme);
    assert_eq!(error("http://ann:sesame@a/", None), QuestionError::Host);
    assert_eq!(error("", None), QuestionError::Host);
    assert!(matches!(
        error("http://a", Some("websecure")),
        QuestionError::NoListener(_)
    ));
}

#[test]
fn a_host_that_names_no_service_gets_404() {
    let table = table(json!({"service": "*"}));
    assert_eq!(
        ask(&table, "http://Web.service.consul:80/", None).summary,
        "forward to web"
    );
    let refused = ask(&table, "http://web.example.org/", None);
    assert_eq!(
        (refused.outcome, refused.status),
        (Outcome::NoRoute, Some(404))
    );
}

#[test]
fn a_route_that_needs_a_certificate_forwards_no_plain_request() {
    let route = |host, redirects| {
        json!({"host": host, "service": "web", "client_certificate": true,
               "redirect_to_https": redirects})
    };
    let routes = [route("a", false), route("b", true)];
    let table = table(json!({"client_ca_file": "ca.pem", "routes": routes}));
    let statuses =
        ["http://a/", "http://b/", "https://a/"].map(|url| ask(&table, url, None).status);
    assert_eq!(statuses, [Some(403), Some(301), None]);
}

#[test]
fn a_redirect_to_the_same_url_leaves_the_request_to_the_next_route() {
    let mut table = table(json!({}));
    let tags = [
        "urlprefix-r/",
        "urlprefix-r:80/ redirect=301,https://r$path",
    ];
    register(&mut table, "web", &[&tags]);
    assert_eq!(ask(&table, "http://r/a", None).status, Some(301));
    let headers = vec![("x-forwarded-proto".to_owned(), "https".to_owned())];
    let question = Question {
        url: "http://r/a".into(),
        headers,
        ..Question::default()
    };
    assert_eq!(
        explain(&table, &LeftOutInstances::default(), &question, &|_| false)
            .unwrap()
            .outcome,
        Outcome::Forward
    );
}

#[test]
fn a_fabio_route_is_refused_for_an_address_that_the_request_has_passed() {
    let mut table = table(json!({}));
    register(&mut table, "web", &[&["urlprefix-a/ allow=ip:10.0.0.0/8"]]);
    let headers = vec![("x-forwarded-for".to_owned(), "192.0.2.1".to_owned())];
    let client = Some([10, 0, 0, 1].into());
    let question = Question {
        url: "http://a/".into(),
        headers,
        client,
        ..Question::default()
    };
    assert_eq!(
        explain(&table, &LeftOutInstances::default(), &question, &|_| false)
            .unwrap()
            .status,
        Some(403)
    );
}

/// The newer instance of `shop` is left out, because its router uses an unknown middleware.
fn shop_with_a_bad_instance() -> Table {
    let enable = "traefik.enable=true";
    let rule = "traefik.http.routers.site.rule=Host(`a`)";
    let unknown = "traefik.http.routers.site.middlewares=login";
    let mut table = table(json!({}));
    register(
        &mut table,
        "shop",
        &[&[enable, rule], &[enable, rule, unknown]],
    );
    table
}

#[test]
fn a_warning_names_its_own_instances_and_not_those_of_one_that_reads_the_same() {
    let table = shop_with_a_bad_instance();
    let [warning] = table.warnings() else {
        panic!("{:?}", table.warnings())
    };
    let problem = Problem::LikelyMistake(warning.problem.to_string());
    let lookalike = Warning {
        problem,
        ..warning.clone()
    };
    let mut left_out = LeftOutInstances::default();
    left_out.add(warning, "shop-2", "n1");
    left_out.add(&lookalike, "shop-3", "n1");

    let rows = listing(&table, &left_out).warnings;
    assert_eq!(rows[0].instances, r#""shop-2" on "n1""#);
    assert_eq!(rows[0].text, format!(r#"{warning}: "shop-2" on "n1""#));
    let question = Question {
        url: "http://a/".into(),
        ..Question::default()
    };
    assert_eq!(
        explain(&table, &left_out, &question, &|_| false)
            .unwrap()
            .warnings,
        rows
    );
}

/// Logs and the field `Text` contain this form, so scripts may match it.
#[test]
fn a_warning_starts_with_the_service_and_the_name_in_its_tags() {
    let rows = listing(&shop_with_a_bad_instance(), &LeftOutInstances::default()).warnings;
    assert!(
        rows[0].text.starts_with(r#"service "shop", "site": "#),
        "{}",
        rows[0].text
    );
}

#[test]
fn only_a_tag_that_almost_has_a_prefix_is_a_typo() {
    let prefixes = TagPrefixes {
        fabio: "urlprefix-".to_owned(),
        traefik: "traefik.".to_owned(),
    };
    for (tag, expected) in [
        ("url-prefix-/typo", Some("url-prefix-")),
        ("UrlPrefix-/shop", Some("UrlPrefix-")),
        ("urlprefix/shop", Some("urlprefix")),
        ("treafik.enable=true", Some("treafik.")),
        ("urlprefix-/shop", None),
        ("Traefik.enable=true", None),
        ("traefik", None),
        ("traffic.class=gold", None),
        ("int-urlprefix-/shop", None),
        ("生产环境的标签", None),
        ("", None),
    ] {
        let found = prefixes.find_typo(tag).map(|typo| typo.found);
        assert_eq!(found, expected, "{tag}");
    }
}

#[test]
fn the_middlewares_of_a_listener_come_first() {
    let mut table = table(json!({
        "listen_https": null,
        "listeners": [
            {"name": "https", "listen": ":443", "protocol": "https",
             "middlewares": ["vpn", "login"]},
        ],
        "middlewares": {
            "vpn": {"allow": ["10.8.0.0/16"]},
            "login": {"basic_auth": {"users": ["ann:sesame"]}},
        },
    }));
    let tags = [
        "urlprefix-a.example.org/",
        "urlprefix-db.example.org/ proto=tcp",
    ];
    register(&mut table, "web", &[&tags]);
    let (inside, outside) = (Some([10, 8, 0, 1]), Some([192, 0, 2, 1]));
    for (url, client, expected, step_count) in [
        ("https://a.example.org/", inside, Outcome::Forward, 2),
        ("https://a.example.org/", outside, Outcome::Refused, 1),
        ("http://a.example.org/", outside, Outcome::Forward, 0),
        ("tls://db.example.org", inside, Outcome::Refused, 2),
    ] {
        let found = ask(&table, url, client);
        assert_eq!(
            (found.outcome, found.steps.len()),
            (expected, step_count),
            "{url}"
        );
    }
}
