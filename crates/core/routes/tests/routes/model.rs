//! Redirects, rewrites and the other parts of a route, each by itself.

use tribune_routes::model::{
    AuthServer, NoHeaders, Pattern, Redirect, RedirectStatus, RedirectTarget, Redirection, Request,
    Rewrite, UnsafePath,
};

fn redirect(target: &RedirectTarget, method: &str, url: &str) -> Option<Redirection> {
    let (scheme, rest) = url.split_once("://").unwrap();
    let (host, rest) = rest.split_at(rest.find('/').unwrap());
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let is_tls = scheme == "https";
    let client = [10, 0, 0, 1].into();
    let request = Request {
        listener: "",
        is_tls,
        method,
        host,
        path,
        query,
        headers: &NoHeaders,
        client,
    };
    Redirect {
        target: target.clone(),
        status: RedirectStatus::Permanent,
    }
    .apply(&request)
}

#[test]
fn a_redirect_keeps_the_path_and_the_query_and_never_loops() {
    let scheme = RedirectTarget::Scheme {
        is_https: true,
        port: None,
    };
    let https = RedirectTarget::Https { port: 8443 };
    let template = |text: &str| RedirectTarget::Template(text.to_owned());
    let pattern = Pattern::new(r"^https?://www\.(.+)").unwrap();
    let regex = RedirectTarget::Regex {
        pattern,
        replacement: "https://${1}".into(),
    };
    for (target, url, expected) in [
        (&scheme, "http://a:8080/x?q", Some("https://a/x?q")),
        (&scheme, "https://a:443/x", None),
        (&https, "http://[::1]:80/", Some("https://[::1]:8443/")),
        (&https, "https://a/", None),
        (&regex, "http://www.a/x?q", Some("https://a/x?q")),
        (&regex, "http://a/", None),
        (&template("https://b/"), "http://a/x?q", Some("https://b/")),
        (
            &template("https://b$path"),
            "http://a/$host?q",
            Some("https://b/$host?q"),
        ),
        (
            &template("https://b/c/$path?r"),
            "http://a/x?q",
            Some("https://b/c/x?r"),
        ),
        (&template("https://$host$path"), "https://a/x", None),
        (&template("$path"), "http://a//b/ü", Some("/b/%C3%BC")),
    ] {
        let location = redirect(target, "GET", url).map(|found| found.location);
        assert_eq!(location.as_deref(), expected, "{target:?} {url}");
    }
    let status = |method| redirect(&scheme, method, "http://a/").unwrap().status;
    assert_eq!([status("GET"), status("POST")], [301, 308]);
}

#[test]
fn a_request_without_a_host_is_redirected_only_to_a_fixed_one() {
    let template = |text: &str| RedirectTarget::Template(text.to_owned());
    for (target, status) in [
        (RedirectTarget::Https { port: 443 }, 400),
        (RedirectTarget::Https { port: 8443 }, 400),
        (template("https://$host$path"), 400),
        (template("https://b$path"), 301),
    ] {
        assert_eq!(
            redirect(&target, "GET", "http:///r/x").unwrap().status,
            status
        );
    }
}

#[test]
fn a_location_cannot_grow_without_a_limit() {
    let pattern = Pattern::new(".+").unwrap();
    let replacement = "$0".repeat(1000);
    let template = RedirectTarget::Template("$host".repeat(1000));
    for target in [
        RedirectTarget::Regex {
            pattern,
            replacement,
        },
        template,
    ] {
        let found = redirect(&target, "GET", &format!("http://{}/", "a".repeat(1000)));
        assert!(found == Some(Redirection::TOO_LONG));
    }
}

#[test]
fn a_path_is_rewritten_in_any_spelling_and_never_climbs() {
    let pattern = |text| Pattern::new(text).unwrap();
    let strip = Rewrite::StripPrefix(vec!["/api".into(), "/ü/".into()]);
    let add = Rewrite::AddPrefix("/base/".into());
    let replace = Rewrite::ReplacePrefix {
        prefix: "/a/".into(),
        replacement: "/b/".into(),
    };
    let regex = Rewrite::ReplaceRegex {
        pattern: pattern("^/u(.*)"),
        replacement: "/v/$1".into(),
    };
    let strip_regex = Rewrite::StripRegex(vec![pattern("/v[0-9]+")]);
    for (rewrite, sent, expected) in [
        (&strip, "/api/x", Ok(Some("/x"))),
        (&strip, "/api", Ok(Some("/"))),
        (&strip, "/apis", Ok(Some("/s"))),
        (&strip, "/%61pi/a%2fb", Ok(Some("/a%2Fb"))),
        (&strip, "/%c3%bc/x", Ok(Some("/x"))),
        (&strip, "/other", Ok(None)),
        (&strip, "/api../x", Err(UnsafePath::Climbs)),
        (&add, "/x", Ok(Some("/base/x"))),
        (&add, "/../x", Ok(Some("/base/x"))),
        (&add, "/..%2fx", Err(UnsafePath::Climbs)),
        (&add, "/..;a/x", Err(UnsafePath::Climbs)),
        (&replace, "/a/x", Ok(Some("/b/x"))),
        (&replace, "/a", Ok(Some("/b/"))),
        (&replace, "/ab", Ok(None)),
        (&regex, "/u1", Ok(Some("/v/1"))),
        (&regex, "/u../x", Err(UnsafePath::Climbs)),
        (&strip_regex, "/v12/x", Ok(Some("/x"))),
        (&strip_regex, "/x/v12", Ok(None)),
        (
            &Rewrite::ReplacePath("a b?\r\n".into()),
            "/",
            Ok(Some("/a%20b%3F%0D%0A")),
        ),
    ] {
        let path = rewrite.apply(sent).map(|new| new.map(|new| new.path));
        assert_eq!(
            path,
            expected.map(|path| path.map(String::from)),
            "{rewrite}: {sent}"
        );
    }
    let header = strip.apply("/api/x").unwrap().unwrap().header;
    assert_eq!(header, Some(("x-forwarded-prefix", "/api".to_owned())));
}

#[test]
fn a_replacement_has_limits_for_its_length_and_its_matches() {
    let apply = |regex, replacement: &str, count| {
        let pattern = Pattern::new(regex).unwrap();
        let replacement = replacement.to_owned();
        let sent = format!("/{}!", "a".repeat(count));
        Rewrite::ReplaceRegex {
            pattern,
            replacement,
        }
        .apply(&sent)
        .map(|new| new.unwrap().path)
    };
    assert_eq!(apply("a", "${0}b", 2).as_deref(), Ok("/abab!"));
    for (regex, replacement, count) in [
        ("a", "b".repeat(4000), 100),
        ("a+", "$0".repeat(1000), 1000),
        ("a", "b".into(), 257),
    ] {
        assert_eq!(
            apply(regex, &replacement, count).err(),
            Some(UnsafePath::TooLong)
        );
    }
}

#[test]
fn a_url_shows_no_part_of_its_password_or_query() {
    for (url, shown) in [
        ("http://ann:se#same@sso/a", "http://..."),
        ("https://ann:se?same@sso/a", "https://..."),
        ("http://sso/a?key=se@same", "http://..."),
        ("http://ann:se/sa@me@sso/a?sesame", "http://sso/a"),
    ] {
        assert_eq!(AuthServer::Url(url.to_owned()).to_string(), shown);
    }
}
