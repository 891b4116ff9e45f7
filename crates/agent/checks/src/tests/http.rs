//! HTTP checks.

use super::*;

#[tokio::test]
async fn an_answers_status_decides_and_its_output_reads_as_consuls() {
    for (line, status) in [
        ("200 OK", "passing"),
        ("429 Too Many Requests", "warning"),
        ("404 Not Found", "critical"),
    ] {
        let answer = format!("HTTP/1.1 {line}\r\nContent-Length: 2\r\n\r\n[]");
        let server = Canned::start(&answer).await;
        let (found, output) = server.probe(get("/x?keys")).await;
        let expected = format!("HTTP GET http://127.0.0.1:<port>/x?keys: {line} Output: []");
        assert_eq!(
            (found.as_str(), server.without_port(&output)),
            (status, expected)
        );
    }
}

#[tokio::test]
async fn an_http_probe_sends_the_configured_request() {
    let server = Canned::start("HTTP/1.1 204 No Content\r\n\r\n").await;
    let probe = HttpProbe {
        method: "POST".into(),
        headers: [
            ("X-A".to_owned(), vec!["1".to_owned(), "zwölf".to_owned()]),
            ("Host".to_owned(), vec!["example.com".to_owned()]),
        ]
        .into(),
        body: "ping".into(),
        ..get("/health")
    };
    assert_eq!(server.probe(probe).await.0, "passing");
    let request = server.requests().remove(0).to_lowercase();
    for part in [
        "post /health http/1.1\r\n",
        "user-agent: consul health check\r\n",
        "accept: text/plain, text/*, */*\r\n",
        "host: example.com\r\n",
        "x-a: 1\r\nx-a: zwölf\r\n",
        "connection: close\r\n",
        "\r\n\r\nping",
    ] {
        assert!(request.contains(part), "{part:?} not in {request:?}");
    }
}

#[tokio::test]
async fn redirects_are_followed_unless_disabled() {
    let last = Canned::start("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await;
    let answer = format!(
        "HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:{}/b\r\n\r\n",
        last.port
    );
    let first = Canned::start(&answer).await;
    assert_eq!(first.probe(get("/a")).await.0, "passing");
    assert!(last.requests()[0].starts_with("GET /b "));
    let stays = HttpProbe {
        follow_redirects: false,
        ..get("/a")
    };
    let (status, output) = first.probe(stays).await;
    assert_eq!(status, "critical");
    assert!(output.contains(": 302 Found Output: "), "{output}");
}

fn with_secrets() -> HttpProbe {
    let header = |name: &str, value: &str| (name.to_owned(), vec![value.to_owned()]);
    HttpProbe {
        headers: [
            header("Authorization", "Bearer s1"),
            header("cookie", "s2"),
            header("WWW-Authenticate", "s3"),
            header("Cookie2", "s4"),
            header("Proxy-Authorization", "s5"),
            header("Proxy-Authenticate", "s6"),
            header("X-Other", "kept"),
        ]
        .into(),
        ..get("/a")
    }
}

/// True if all of them came, false if none did.
fn has_secrets(request: &str) -> bool {
    let request = request.to_lowercase();
    assert!(request.contains("x-other: kept\r\n"), "{request}");
    let count = (1..=6)
        .filter(|number| request.contains(&format!("s{number}\r\n")))
        .count();
    assert!(count == 0 || count == 6, "{request}");
    count == 6
}

#[tokio::test]
async fn credentials_are_not_sent_to_another_host_after_a_redirect() {
    let last = Canned::start("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await;
    let leads = |host: &str, port: u16| {
        format!("HTTP/1.1 307 Go\r\nLocation: http://{host}:{port}/b\r\n\r\n")
    };
    // To itself, if only at another port.
    let same = Canned::start(&leads("127.0.0.1", last.port)).await;
    assert_eq!(same.probe(with_secrets()).await.0, "passing");
    assert!(has_secrets(&same.requests()[0]) && has_secrets(&last.requests()[0]));
    // To another one.
    let other = Canned::start(&leads("localhost", last.port)).await;
    assert_eq!(other.probe(with_secrets()).await.0, "passing");
    assert!(has_secrets(&other.requests()[0]) && !has_secrets(&last.requests()[1]));
    // And back by the other one's word.
    let through = Canned::start(&leads("localhost", same.port)).await;
    assert_eq!(through.probe(with_secrets()).await.0, "passing");
    assert!(!has_secrets(&same.requests()[1]) && !has_secrets(&last.requests()[2]));
}

#[tokio::test]
async fn a_circle_of_redirections_ends() {
    let server = Canned::start("HTTP/1.1 307 Go\r\nLocation: /again\r\n\r\n").await;
    let (status, output) = server.probe(get("/")).await;
    let expected = "Get \"http://127.0.0.1:<port>/\": stopped after 10 redirects";
    assert_eq!(
        (status.as_str(), server.without_port(&output).as_str()),
        ("critical", expected)
    );
    assert_eq!(server.requests().len(), 11);
}

#[tokio::test]
async fn an_answer_is_read_to_its_end_so_that_its_program_can_send_it() {
    for line in ["200 OK", "302 Found\r\nLocation: http://127.0.0.1:1/closed"] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let answer = format!("HTTP/1.1 {line}\r\nContent-Length: {LONG_BYTES}\r\n\r\n");
        let sends = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            head(&mut stream).await;
            stream.write_all(answer.as_bytes()).await.unwrap();
            stream.write_all(&vec![b'x'; LONG_BYTES]).await.unwrap();
            // A connection that was cut off would be reset.
            assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
            drop(listener);
        };
        let ((status, output), ()) = tokio::join!(run(ProbeSpec::Http(get(&url)), LIMIT), sends);
        let is_redirection = line.starts_with('3');
        assert_eq!(status == "critical", is_redirection, "{output}");
    }
}

/// More than what lies between two programs on one machine, so that it must be read.
const LONG_BYTES: usize = 12_000_000;

#[tokio::test]
async fn the_head_of_an_answer_decides_if_its_body_does_not_end() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let sends = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        head(&mut stream).await;
        stream
            .write_all(b"HTTP/1.1 200 OK\r\n\r\nsome")
            .await
            .unwrap();
        // The probe runs on this thread, and needs a few turns to read what has arrived.
        time_out_after(async {
            for _ in 0..1000 {
                tokio::task::yield_now().await;
            }
        })
        .await;
        assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
    };
    let ((status, output), ()) = tokio::join!(run(ProbeSpec::Http(get(&url)), LIMIT), sends);
    assert_eq!(status, "passing");
    assert!(output.ends_with("Output: some"), "{output}");
}

#[tokio::test]
async fn of_an_endless_body_no_more_is_read_than_the_limit() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut tasks = JoinSet::new();
    tasks.spawn(boxed(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        head(&mut stream).await;
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await;
        // Ends only when the probe hangs up.
        while stream.write_all(&[b'x'; 4096]).await.is_ok() {}
    }));
    let (status, output) = run(
        ProbeSpec::Http(get(&format!("http://127.0.0.1:{port}/"))),
        LIMIT,
    )
    .await;
    assert_eq!(status, "passing");
    assert!(
        output.ends_with(&format!("Output: {}", "x".repeat(64))),
        "{output}"
    );
    tokio::time::timeout(LIMIT, tasks.join_next())
        .await
        .unwrap()
        .unwrap()
        .unwrap();
}

#[tokio::test]
async fn a_probe_ends_at_its_limit() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", silent.local_addr().unwrap());
    let limit = Duration::from_millis(100);
    let (status, output) = run(ProbeSpec::Http(get(&url)), limit).await;
    assert_eq!(status, "critical");
    assert!(output.contains("context deadline exceeded"), "{output}");
}
