//! Handshakes with clients and with the mesh.

use std::sync::Arc;

use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, HandshakeKind};
use tribune_cert_store::Issuer;
use tribune_client::tls::{Credentials, TlsFiles, provider, roots};

use super::instance::Speaks;
use super::pki::{Ca, ask, is_refused, shake};
use super::*;

fn with_protocol(config: &ClientConfig, protocol: &str) -> Arc<ClientConfig> {
    let mut config = config.clone();
    config.alpn_protocols = vec![protocol.into()];
    config.into()
}

#[tokio::test]
async fn each_name_gets_its_certificate_and_a_session_outlasts_a_reload() {
    let ca = Ca::new(&["a.test", "*.b.test"]);
    let web = Echo::start("web-1").await;
    let block = json!({ "certificate_dir": ca.directory(), "service": "web" });
    let front = Front::start(block.clone());
    let _watches = front.answer_watches(&[web.row("web", &[])]).await;
    let client = ca.client(None);
    let address = front.proxy.address();
    for (name, kind) in [
        ("a.test", HandshakeKind::Full),
        ("www.b.test", HandshakeKind::Full),
        ("a.test", HandshakeKind::Resumed),
    ] {
        let mut stream = shake(&client, address, name).await.unwrap();
        assert_eq!(stream.get_ref().1.handshake_kind(), Some(kind));
        front.edge.change(load(block.clone()).unwrap());
        let reply = ask(&mut stream, &format!("{name}/"), "").await;
        assert_eq!(reply.received("x-forwarded-proto"), Some("https"));
    }
    let unknown = shake(&client, address, "c.test")
        .await
        .unwrap_err()
        .to_string();
    assert!(
        unknown.contains(r#"only valid for DnsName("a.test")"#),
        "{unknown}"
    );
    for protocol in ["h2", "http/1.0"] {
        let stream = shake(&with_protocol(&client, protocol), address, "a.test")
            .await
            .unwrap();
        assert_eq!(
            stream.get_ref().1.alpn_protocol(),
            Some(protocol.as_bytes())
        );
    }
}

#[tokio::test]
#[ignore = "a long wait: needs six seconds, until the host is reported"]
async fn only_the_host_of_a_route_is_reported_for_lacking_a_certificate() {
    let ca = Ca::new(&["a.test"]);
    let routes =
        json!([{ "host": "a.test", "service": "web" }, { "host": "b.test", "service": "web" }]);
    let front = Front::start(json!({ "certificate_dir": ca.directory(), "routes": routes }));
    let distrustful = Ca::new(&[]).client(None);
    let reported = async {
        let mut rounds = tokio::time::interval(std::time::Duration::from_millis(500));
        loop {
            rounds.tick().await;
            for name in ["a.test", "c.test", "b.test"] {
                let handshake = shake(&distrustful, front.proxy.address(), name).await;
                assert!(handshake.is_err());
            }
            let hosts = front.edge.hosts_without_certificate();
            if !hosts.is_empty() {
                return hosts;
            }
        }
    };
    let hosts = tokio::time::timeout(std::time::Duration::from_secs(30), reported).await;
    assert_eq!(hosts.unwrap(), ["b.test"]);
}

#[tokio::test]
async fn a_host_needs_no_certificate_while_plain_http_serves_it() {
    let ca = Ca::new(&["a.test"]);
    for (redirects, expected) in [(false, vec!["b.test"]), (true, vec![])] {
        let front = Front::start(json!({
            "listen": ":80",
            "listen_https": ":443",
            "redirect_to_https": redirects,
            "certificate_dir": ca.directory(),
            "routes": [{ "host": "b.test", "service": "web" }],
        }));
        let table = front.edge.table();
        assert_eq!(table.plain_http_hosts().collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn a_route_checks_the_client_certificate_for_each_request() {
    let ca = Ca::new(&["*.a.test", "b.test"]);
    let clients = Ca::new(&[]);
    let others = Ca::new(&[]);
    let block = |clients: &Ca| {
        json!({
            "certificate_dir": ca.directory(), "client_ca_file": clients.file(), "service": "web",
            "routes": [
                {
                    "host": "*.a.test", "path": "/admin", "service": "web",
                    "client_certificate": true,
                },
            ],
        })
    };
    let front = Front::start(block(&clients));
    let web = Echo::start("web-1").await;
    let _watches = front.answer_watches(&[web.row("web", &[])]).await;
    let address = front.proxy.address();
    let forged = "x-client-subject: CN=root\r\nx_client_subject: CN=root\r\n";

    let mut anonymous = shake(&ca.client(None), address, "www.a.test")
        .await
        .unwrap();
    assert_eq!(
        ask(&mut anonymous, "www.a.test/admin", forged).await.status,
        403
    );
    let open = ask(&mut anonymous, "www.a.test/", forged).await;
    assert!(
        open.status == 200 && !open.body.contains("root"),
        "{open:?}"
    );

    let ada = ca.client(Some(clients.key("ada")));
    let mut not_asked = shake(&ada, address, "b.test").await.unwrap();
    assert_eq!(
        ask(&mut not_asked, "www.a.test/admin", "").await.status,
        421
    );

    let mut stranger = shake(&ca.client(Some(others.key("eve"))), address, "www.a.test").await;
    assert!(is_refused(stranger.as_mut().unwrap()).await);

    let mut known = None;
    for kind in [HandshakeKind::Full, HandshakeKind::Resumed] {
        let stream = known.insert(shake(&ada, address, "www.a.test").await.unwrap());
        assert_eq!(stream.get_ref().1.handshake_kind(), Some(kind));
        front.edge.change(load(block(&clients)).unwrap());
        let reply = ask(stream, "www.a.test/admin", forged).await;
        assert_eq!(reply.received("x-client-subject"), Some("CN=ada"));
        assert!(!reply.body.contains("root"));
    }

    front.edge.change(load(block(&others)).unwrap());
    assert_eq!(
        ask(&mut known.unwrap(), "www.a.test/admin", "")
            .await
            .status,
        403
    );
    assert!(is_refused(&mut shake(&ada, address, "www.a.test").await.unwrap()).await);
}

#[tokio::test]
async fn a_listener_asks_every_client_or_refuses_those_without_a_certificate() {
    let ca = Ca::new(&["a.test"]);
    let web = Echo::start("web-1").await;
    for (mode, is_required) in [("optional", false), ("required", true)] {
        let front = Front::start(json!({
            "listen_https": "127.0.0.1:0", "certificate_dir": ca.directory(), "service": "web",
            "client_ca_file": ca.file(), "client_certificates": mode,
        }));
        let _watches = front.answer_watches(&[web.row("web", &[])]).await;
        let https = front.open("https");
        let ada = ca.client(Some(ca.key("ada")));
        let mut known = shake(&ada, https.address(), "a.test").await.unwrap();
        let reply = ask(&mut known, "a.test/", "").await;
        assert_eq!(reply.received("x-client-subject"), Some("CN=ada"));
        let mut anonymous = shake(&ca.client(None), https.address(), "a.test")
            .await
            .unwrap();
        assert_eq!(is_refused(&mut anonymous).await, is_required);
        assert_eq!(
            front.get("a.test/", "").await.status,
            if is_required { 403 } else { 200 }
        );
    }
}

#[tokio::test]
async fn only_a_ca_gets_the_answer_to_a_challenge_and_needs_no_certificate() {
    struct Challenge(Arc<CertifiedKey>);
    impl Issuer for Challenge {
        fn certificate(&self, _: &str) -> Option<Arc<CertifiedKey>> {
            None
        }

        fn challenge_certificate(&self, name: &str) -> Option<Arc<CertifiedKey>> {
            (name == "a.test").then(|| self.0.clone())
        }
    }
    let ca = Ca::new(&["a.test"]);
    let front = Front::start(json!({
        "certificate_dir": ca.directory(), "service": "web",
        "client_ca_file": ca.file(), "client_certificates": "required",
    }));
    let answer = ca.key("answer");
    let address = front.proxy.address();
    front
        .edge
        .certificates()
        .set_issuer(Arc::new(Challenge(answer.clone())));
    let any = Credentials::default().client_config(false).0;
    for (protocol, is_challenge) in [("acme-tls/1", true), ("http/1.1", false)] {
        let mut stream = shake(&with_protocol(&any, protocol), address, "a.test")
            .await
            .unwrap();
        assert_eq!(
            stream.get_ref().1.peer_certificates() == Some(&answer.cert),
            is_challenge
        );
        assert_eq!(
            stream.get_ref().1.alpn_protocol(),
            Some(protocol.as_bytes())
        );
        assert_eq!(
            stream.read(&mut [0]).await.is_ok_and(|bytes| bytes == 0),
            is_challenge
        );
    }
    assert!(
        shake(&with_protocol(&any, "acme-tls/1"), address, "b.test")
            .await
            .is_err()
    );
}

#[tokio::test]
async fn a_call_into_the_mesh_has_the_configuration_and_the_name_for_its_service() {
    let ca = Ca::new(&[]);
    let sidecar = Echo::speaking("api-proxy", Speaks::Tls(ca.acceptor("api.mesh"))).await;
    let routes =
        ["api", "bank"].map(|service| json!({ "host": service, "service": service, "mesh": true }));
    let config = load(json!({ "mesh_service": "edge", "routes": routes }));
    let client = ca.client(None);
    let edge = Edge::new(config.unwrap().with_mesh(Arc::new(move |service, _| {
        let name = format!("{service}.mesh");
        Ok((
            client.clone(),
            Arc::new(move || name.clone().try_into().ok()),
        ))
    })));
    let rules = edge.rules(edge.table().settings().listeners.first().unwrap());
    let proxy = start_proxy(rules);
    let front = Front { edge, proxy };
    let _watches = front
        .answer_watches(&[sidecar.row("api", &[]), sidecar.row("bank", &[])])
        .await;
    assert_eq!(front.get("api/", "").await.instance(), "api-proxy");
    assert_eq!(front.get("bank/", "").await.status, 503);
}

#[test]
fn a_file_that_cannot_be_used_is_named() {
    let ca = Ca::new(&["a.test"]);
    let empty = format!("{}/empty", ca.directory());
    std::fs::write(&empty, "").unwrap();
    for mut block in [
        json!({ "certificate_dir": empty }),
        json!({ "cert_file": ca.file(), "key_file": empty }),
        json!({ "certificate_dir": ca.directory(), "client_ca_file": empty }),
    ] {
        block["service"] = "web".into();
        assert!(load(block).err().unwrap().to_string().contains(&empty));
    }
}

#[tokio::test]
async fn a_route_that_needs_a_client_certificate_redirects_to_https_first() {
    let ca = Ca::new(&["a.test"]);
    let route = |path: &str, redirects: bool, allowed: &str| {
        json!({
            "host": "a.test", "path": path, "service": "web", "client_certificate": true,
            "redirect_to_https": redirects, "allow": [allowed],
        })
    };
    let front = Front::start(json!({
        "listen_https": "127.0.0.1:8443", "trusted_proxies": ["127.0.0.1"],
        "certificate_dir": ca.directory(), "client_ca_file": ca.file(),
        "routes": [
            route("/a", true, "127.0.0.0/8"),
            route("/b", false, "127.0.0.0/8"),
            route("/c", true, "10.0.0.0/8"),
        ],
    }));
    let reply = front.get("a.test/a", "").await;
    assert_eq!(
        (reply.status, reply.header("location")),
        (301, Some("https://a.test:8443/a"))
    );
    for (url, headers) in [
        ("a.test/a", "x-forwarded-proto: https"),
        ("a.test/b", ""),
        ("a.test/c", ""),
    ] {
        assert_eq!(front.get(url, headers).await.status, 403, "{url}");
    }
}

#[tokio::test]
async fn the_host_of_a_fabio_tag_is_the_name_of_its_instances_in_tls() {
    let ca = Ca::new(&[]);
    let web = Echo::speaking("web-1", Speaks::Tls(ca.acceptor("inner.test"))).await;
    let tags = [
        "urlprefix-a/ proto=https host=inner.test:8443",
        "urlprefix-b/ proto=https host=other.test",
        "urlprefix-c/ proto=https",
    ];
    for (name, expected) in [("", [200, 503, 503]), ("inner.test", [200; 3])] {
        let front = Front::start(json!({
            "routes_from_tags": true, "instance_tls": true, "instance_ca_file": ca.file(),
            "instance_server_name": name,
        }));
        front.register("web", &[web.row("web", &tags)]);
        for (url, status) in ["a/", "b/", "c/"].into_iter().zip(expected) {
            assert_eq!(front.get(url, "").await.status, status, "{url} {name}");
        }
    }
}

#[tokio::test]
async fn a_route_can_refuse_tls_12() {
    let ca = Ca::new(&["a.test", "b.test"]);
    let web = Echo::start("web-1").await;
    let routes = json!([
        { "host": "a.test", "service": "web", "tls_min_version": "1.3" },
        { "host": "b.test", "service": "web" },
    ]);
    let front = Front::start(json!({ "certificate_dir": ca.directory(), "routes": routes }));
    let _watches = front.answer_watches(&[web.row("web", &[])]).await;
    let files = TlsFiles {
        ca_file: Some(ca.file().into()),
        ..TlsFiles::default()
    };
    let mut old_provider = rustls::crypto::CryptoProvider::clone(&provider());
    old_provider
        .cipher_suites
        .retain(|suite| suite.tls13().is_none());
    let old_client = ClientConfig::builder_with_provider(old_provider.into())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(roots(&files).unwrap().unwrap())
        .with_no_client_auth();
    let old_client = Arc::new(old_client);
    let address = front.proxy.address();

    let error = shake(&old_client, address, "a.test").await.unwrap_err();
    assert!(error.to_string().contains("ProtocolVersion"), "{error}");
    let mut stream = shake(&old_client, address, "b.test").await.unwrap();
    assert_eq!(ask(&mut stream, "b.test/", "").await.status, 200);
    assert_eq!(ask(&mut stream, "a.test/", "").await.status, 403);
    let mut stream = shake(&ca.client(None), address, "a.test").await.unwrap();
    assert_eq!(ask(&mut stream, "a.test/", "").await.status, 200);
}

#[tokio::test]
async fn a_transport_says_how_to_verify_an_instance() {
    let ca = Ca::new(&[]);
    let web = Echo::speaking("web-1", Speaks::Tls(ca.acceptor("web.test"))).await;
    for (transport, status) in [
        (
            json!({ "ca_file": ca.file(), "server_name": "web.test" }),
            200,
        ),
        (
            json!({ "ca_file": ca.file(), "server_name": "other.test" }),
            503,
        ),
        (json!({ "skip_verify": true }), 200),
    ] {
        let route = json!({ "service": "web", "instance_protocol": "https", "transport": "t" });
        let front = Front::start(json!({ "routes": [route], "transports": { "t": transport } }));
        let _watches = front.answer_watches(&[web.row("web", &[])]).await;
        assert_eq!(front.get("a/", "").await.status, status, "{transport}");
    }

    let missing = json!({ "service": "web", "transports": { "t": { "ca_file": "missing.pem" } } });
    let error = load(missing).err().unwrap().to_string();
    assert!(
        error.contains("transports.t") && error.contains("missing.pem"),
        "{error}"
    );
}

#[test]
fn a_transport_needs_a_certificate_in_its_ca_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let transports = json!({ "internal": { "ca_file": file.path() } });
    let outcome = load(json!({ "routes_from_tags": true, "transports": transports }));
    let error = outcome.err().unwrap().to_string();
    assert_eq!(error, "transports.internal.ca_file contains no certificate");
}
