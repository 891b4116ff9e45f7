//! The client against a scripted API server on a loopback port.

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tribune_fixtures::log::TestLog;

use super::*;
use crate::objects::{Pod, Service};

/// Sends each response to one request. The task returns the heads of the requests.
async fn scripted(responses: &[&str]) -> (Kubernetes, JoinSet<Vec<String>>) {
    scripted_with("server: 'http://ADDRESS/'", "token: secret", responses).await
}

/// `ADDRESS` in the cluster's section stands for the scripted server.
async fn scripted_with(
    cluster: &str,
    user: &str,
    responses: &[&str],
) -> (Kubernetes, JoinSet<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let cluster = cluster.replace("ADDRESS", &listener.local_addr().unwrap().to_string());
    let kubeconfig = format!(
        "{{current-context: c,
          contexts: [{{name: c, context: {{cluster: c, user: u, namespace: team}}}}],
          clusters: [{{name: c, cluster: {{{cluster}}}}}], users: [{{name: u, user: {{{user}}}}}]}}"
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, kubeconfig).unwrap();
    let responses: Vec<_> = responses
        .iter()
        .map(|rest| format!("HTTP/1.1 {rest}"))
        .collect();
    let mut server = JoinSet::new();
    server.spawn(async move {
        let mut requests = Vec::new();
        for response in responses {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
            }
            stream.write_all(response.as_bytes()).await.unwrap();
            requests.push(head);
        }
        requests
    });
    (Kubernetes::new(file.path().to_str()).unwrap(), server)
}

fn ok(body: &str) -> String {
    format!("200 OK\r\n\r\n{body}")
}

#[tokio::test]
async fn a_list_follows_its_pages() {
    let (kubernetes, server) = scripted(&[
        &ok(r#"{"kind": "PodList", "metadata": {"continue": "a+="}, "items": null}"#),
        &ok(r#"{"kind": "PodList", "metadata": {"resourceVersion": "7"},
            "items": [{"metadata": {"name": "web-0"}}]}"#),
    ])
    .await;
    let selection = Selection {
        namespace: "shop",
        label_selector: "app=web",
        field_selector: "",
    };
    let mut names = Vec::new();
    let version = kubernetes
        .list(selection, |pod: Pod| names.push(pod.metadata.name))
        .await;
    assert_eq!(version.unwrap(), "7");
    assert_eq!(names, ["web-0"]);
    let second = &server.join_all().await[0][1];
    let target = "/api/v1/namespaces/shop/pods?limit=500&continue=a%2B%3D&labelSelector=app%3Dweb";
    assert!(second.starts_with(&format!("GET {target} ")), "{second}");
    assert!(
        second.contains("authorization: Bearer secret\r\n"),
        "{second}"
    );
}

#[tokio::test]
async fn a_request_impersonates_and_takes_the_proxy_even_to_this_machine() {
    let cluster = "server: 'http://127.0.0.1:1', proxy-url: 'http://a:b@ADDRESS'";
    let user = "as: ann, as-uid: 7, as-groups: [dev, ops], as-user-extra: {a.test/b: [c]}";
    let (kubernetes, server) = scripted_with(cluster, user, &[&ok(r#"{"kind": "List"}"#)]).await;
    kubernetes
        .list(Selection::default(), drop::<Pod>)
        .await
        .unwrap();
    let request = &server.join_all().await[0][0];
    for line in [
        "GET http://127.0.0.1:1/api/v1/pods?limit=500 HTTP/1.1",
        "proxy-authorization: Basic YTpi",
        "impersonate-user: ann",
        "impersonate-uid: 7",
        "impersonate-group: dev",
        "impersonate-group: ops",
        "impersonate-extra-a.test%2fb: c",
    ] {
        assert!(
            request.lines().any(|sent| sent == line),
            "{line} in {request}"
        );
    }
}

#[tokio::test]
async fn a_server_without_tls_needs_no_plugin_and_each_warning_is_logged_once() {
    let (log, _guard) = TestLog::start();
    let empty = ok(r#"{"kind": "List"}"#);
    let user = "exec: {command: ./absent}, misspelt: a";
    let (kubernetes, _server) =
        scripted_with("server: 'http://ADDRESS'", user, &[&*empty; 3]).await;
    for namespace in ["shop", "", "default"] {
        let selection = Selection {
            namespace,
            ..Selection::default()
        };
        kubernetes.list(selection, drop::<Pod>).await.unwrap();
    }
    assert_eq!(
        (log.with("./absent").len(), log.with("misspelt").len()),
        (1, 1)
    );
}

#[tokio::test]
async fn other_json_is_not_an_empty_list() {
    for body in ["{}", "null", r#"{"kind": "Status"}"#] {
        let (kubernetes, _server) = scripted(&[&ok(body)]).await;
        let error = kubernetes
            .list(Selection::default(), drop::<Pod>)
            .await
            .unwrap_err();
        assert!(
            matches!(error, KubernetesError::Unreachable(ResponseError::NotAList)),
            "{body}"
        );
    }
}

#[tokio::test]
async fn a_refusal_has_the_message_and_the_pause_of_the_server() {
    let (kubernetes, _server) = scripted(&[
        "403 Forbidden\r\n\r\n{\"code\": 403, \"message\": \"cannot list resource\"}",
        "429 Too Many Requests\r\nretry-after: 3\r\n\r\nslow down",
    ])
    .await;
    let denied = kubernetes
        .list(Selection::default(), drop::<Pod>)
        .await
        .unwrap_err();
    assert_eq!(
        denied.to_string(),
        "Kubernetes' API server answered 403: cannot list resource"
    );
    assert!(denied.is_misconfiguration());
    let throttled = kubernetes
        .list(Selection::default(), drop::<Pod>)
        .await
        .unwrap_err();
    assert_eq!(throttled.retry_after(), Duration::from_secs(3));
    assert!(!throttled.is_misconfiguration());
}

#[tokio::test]
async fn a_watch_passes_on_the_events_before_an_error() {
    let events = concat!(
        r#"{"type": "ADDED", "object": {"metadata": {"resourceVersion": "8"}}}"#,
        "\n",
        r#"{"type": "ERROR", "object": {"code": 410}}"#,
        "\n",
    );
    let (kubernetes, server) = scripted(&[&ok(events)]).await;
    let watch = kubernetes
        .watch::<Service>(Selection::default(), "7")
        .await
        .unwrap();
    let mut versions = Vec::new();
    let on_event = |event: Event<Service>| versions.push(event.resource_version().to_owned());
    assert!(watch.read(on_event).await.unwrap_err().is_expired());
    assert_eq!(versions, ["8"]);
    let request = &server.join_all().await[0][0];
    let start = "GET /api/v1/services?watch=true&allowWatchBookmarks=true&resourceVersion=7&";
    assert!(request.starts_with(start), "{request}");
}

#[tokio::test]
async fn a_server_without_tls_gets_no_password() {
    let cluster = "server: 'http://ADDRESS'";
    let user = "username: a, password: b";
    let (kubernetes, server) = scripted_with(cluster, user, &[&ok(r#"{"kind": "List"}"#)]).await;
    kubernetes
        .list(Selection::default(), drop::<Pod>)
        .await
        .unwrap();
    let request = &server.join_all().await[0][0];
    assert!(!request.contains("authorization"), "{request}");
}
