//! The audit log, `-hardened`, and fair limits.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;

use serde_json::{Value, json};
use tribune_testkit::http::request;
use tribune_testkit::{Agent, AgentCommand, wait_until_equal};

use crate::support::calls::{CLOSED, await_text, eventually, run, send};
use crate::support::loop_disk::LoopDisk;
use crate::{program_path, temp_dir};

fn audited(file: &Path, guarantee: &str) -> Agent {
    let sink = format!("sink \"a\" {{ path = {file:?} delivery_guarantee = {guarantee:?} }}");
    let agent = AgentCommand::dev(program_path()).config(CLOSED);
    agent
        .config(&format!("audit {{ enabled = true {sink} }}"))
        .start()
        .expect("an agent")
}

fn lines(file: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(file).expect("the audit log");
    text.lines()
        .map(|line| serde_json::from_str(line).expect(line))
        .collect()
}

#[test]
fn each_change_and_refusal_has_one_line_in_any_spelling_and_no_secret() {
    let dir = temp_dir();
    let file = dir.path().join("audit.json");
    let agent = audited(&file, "enforced");
    let ask = |token, method, path: &str, body: &str| {
        let before = lines(&file).len();
        (
            send(agent.http, token, method, path, body).unwrap(),
            lines(&file).split_off(before),
        )
    };
    let token = eventually(agent.http, "root", "PUT", "/v1/acl/token", "{}");
    let secret = token["SecretID"].as_str().unwrap();
    let accessor = &token["AccessorID"];
    for path in [
        "/v1/kv/a/b",
        "/v1/k%76/a/b",
        "/v1/kv/a%2fb",
        "/v1/kv/x/%2e%2e/a/b",
        "/v1//kv/a/b",
        "/V1/KV/a/b",
    ] {
        for (token, verdict) in [("root", "allowed"), (secret, "denied")] {
            let (answer, new) = ask(token, "PUT", path, "planted");
            let found: Vec<_> = new
                .iter()
                .map(|line| json!([line["path"], line["verdict"]]))
                .collect();
            let has_no_effect = [307, 400, 404].contains(&answer.status) && found.is_empty();
            // A key with `..` is refused before access control.
            let verdict = if answer.status == 500 {
                "failed"
            } else {
                verdict
            };
            assert!(
                has_no_effect || found == [json!(["/v1/kv/a/b", verdict])],
                "{path}: {new:?}"
            );
        }
    }
    let (_, written) = ask("root", "PUT", "/v1/kv/a/b?token=root", "planted again");
    let (read, none) = ask("root", "GET", "/v1/kv/a/b", "");
    assert!(none.is_empty() && written[0]["index"].as_u64() >= Some(read.index()));
    assert_eq!(
        ask(secret, "GET", "/v1/kv/a/b", "").1[0]["accessor"],
        *accessor
    );
    let (_, txn) = ask(
        secret,
        "PUT",
        "/v1/txn",
        r#"[{"KV":{"Verb":"set","Key":"k","Value":"cGxhbnRlZA=="}}]"#,
    );
    assert_eq!(
        [&txn[0]["names"][0], &txn[0]["verdict"]],
        ["set key k", "denied"]
    );
    assert_eq!(
        ask("root", "PUT", "/v1/kv/%2fa", "").1[0]["path"],
        "/v1/kv//a"
    );
    assert_eq!(
        ask("root", "PUT", &format!("/v1/acl/policy/{secret}"), "{}")
            .1
            .len(),
        1
    );
    let (_, deleted) = ask("root", "DELETE", &format!("/v1/acl/token/{secret}"), "");
    assert_eq!(
        deleted[0]["names"][0],
        format!("token {}", accessor.as_str().unwrap())
    );
    let mut stream = TcpStream::connect(agent.http).unwrap();
    let head = "PUT /v1/kv/gone HTTP/1.1\r\nHost: a\r\nX-Consul-Token: root";
    write!(stream, "{head}\r\nContent-Length: 9\r\n\r\n1").unwrap();
    drop(stream);
    let text = || std::fs::read_to_string(&file).unwrap();
    wait_until_equal("the line of a client that hung up", &true, || {
        Ok(text().contains("/v1/kv/gone"))
    })
    .unwrap();
    assert!(
        ["planted", "cGxhbnRlZA", secret, "root"]
            .iter()
            .all(|it| !text().contains(it)),
        "{}",
        text()
    );
}

#[test]
fn the_reports_and_answers_of_a_load_balancer_are_logged_only_if_denied() {
    let dir = temp_dir();
    let file = dir.path().join("audit.json");
    let agent = audited(&file, "enforced");
    eventually(agent.http, "root", "PUT", "/v1/kv/ready", "");
    for (route, body) in [
        ("report", r#"{"Reporter": {"ID": "edge"}}"#),
        ("answer/1", "{}"),
    ] {
        let path = format!("/v1/agent/load-balancers/{route}");
        let status_and_lines = |token| {
            let before = lines(&file).len();
            let answer = send(agent.http, token, "PUT", &path, body).unwrap();
            (answer.status, lines(&file).len() - before)
        };
        assert_eq!(["root", ""].map(status_and_lines), [(200, 0), (403, 1)]);
    }
}

#[test]
fn keys_that_are_deleted_with_their_session_are_named_however_it_ends() {
    let dir = temp_dir();
    let sink = |name: &str| {
        let sink = format!(
            "path = {:?} delivery_guarantee = \"enforced\"",
            dir.path().join(name)
        );
        format!("audit {{ enabled = true sink \"a\" {{ {sink} }} }}")
    };
    let servers = AgentCommand::cluster(&program_path(), dir.path(), 1);
    let server = servers[0]
        .clone()
        .config(&sink("server.json"))
        .config(r#"session_ttl_min = "1s""#);
    let _server = server.start().expect("a server");
    let client = AgentCommand::client(program_path(), "a", &dir.path().join("a"), &servers);
    let client = client
        .config(&sink("client.json"))
        .config(r#"session_ttl_min = "1s""#)
        .start()
        .expect("an agent");
    let put = |path: &str, body: &str| {
        let answer = request(client.http, "PUT", &format!("/v1/{path}"), &[], Some(body));
        answer.expect(path).good().expect(path)
    };
    let lock = |node: &str, behavior: &str, ttl: &str| {
        let session =
            json!({ "Node": node, "NodeChecks": ["c"], "Behavior": behavior, "TTL": ttl });
        let created: Value =
            serde_json::from_str(&put("session/create", &session.to_string())).unwrap();
        let id = created["ID"].as_str().unwrap().to_owned();
        assert_eq!(put(&format!("kv/{id}?acquire={id}"), "1").trim(), "true");
        id
    };
    let names = |id: &str| json!([format!("end session {id}"), format!("delete key {id}")]);
    let (passing, critical) = ["passing", "critical"]
        .map(|status| json!({ "Name": "c", "Status": status }))
        .map(|check| json!({ "Node": "n", "Address": "127.0.0.9", "Check": check }).to_string())
        .into();
    let mut expected = Vec::new();
    for (node, path, body) in [
        ("n", "session/destroy/ID", ""),
        ("n", "catalog/register", &critical),
        ("n", "catalog/deregister", r#"{"Node": "n"}"#),
        (
            "n",
            "catalog/deregister",
            r#"{"Node": "n", "CheckID": "c"}"#,
        ),
        (
            "n",
            "txn",
            r#"[{"Node": {"Verb": "delete", "Node": {"Node": "N"}}}]"#,
        ),
        ("a", "agent/check/deregister/c", ""),
        ("a", "agent/check/fail/c", ""),
    ] {
        put("catalog/register", &passing);
        put(
            "agent/check/register",
            r#"{"Name": "c", "TTL": "1h", "Status": "passing"}"#,
        );
        let released = lock(node, "release", "");
        let id = lock(node, "delete", "");
        put(&path.replace("ID", &id), body);
        let named = lines(&dir.path().join("client.json")).pop().unwrap()["names"].to_string();
        assert!(
            named.contains(&format!("delete key {id}")),
            "{path}: {named}"
        );
        assert!(!named.contains(&released), "{path}: {named}");
        expected.push(names(&id));
    }
    expected.push(names(&lock("n", "delete", "1s")));
    let of_server = || {
        let text = std::fs::read_to_string(dir.path().join("server.json"))?;
        let names = |line| Ok(serde_json::from_str::<Value>(line)?["names"].take());
        text.lines().map(names).collect()
    };
    wait_until_equal("the server's own lines", &expected, of_server).unwrap();
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
fn a_full_disk_refuses_requests_or_delays_lines_as_configured() {
    let dir = temp_dir();
    let disk = LoopDisk::make(dir.path(), 16).expect("a disk on a loop device");
    let files = ["enforced", "best-effort"].map(|name| (name, disk.mount.join(name)));
    let agents = files
        .each_ref()
        .map(|(guarantee, file)| audited(file, guarantee));
    let put = |agent: usize| {
        send(
            agents[agent].http,
            "root",
            "PUT",
            &format!("/v1/kv/{}", "k".repeat(1000)),
            "",
        )
        .unwrap()
        .status
    };
    let ballast = disk.mount.join("ballast");
    std::fs::write(&ballast, vec![1; 16 << 20]).unwrap_err();
    let written = (0..10_000).take_while(|_| put(0) == 200).count();
    assert_eq!((put(0), lines(&files[0].1).len()), (503, written));
    assert!((0..1500).all(|_| put(1) == 200));
    std::fs::remove_file(ballast).unwrap();
    wait_until_equal("the end of the refusals", &200, || Ok(put(0))).unwrap();
    let count = || Ok(std::fs::read_to_string(&files[1].1)?.matches('\n').count());
    wait_until_equal("the lines that waited", &1500, count).unwrap();
}

/// Answers each request with a redirect to the next port under another host name, or with success.
fn serve(next: Option<SocketAddr>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let redirect =
        |to: SocketAddr| format!("302 Found\r\nLocation: http://localhost:{}/", to.port());
    let status = next.map_or("200 OK".to_owned(), redirect);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);
            let _ = write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
        }
    });
    address
}

#[test]
fn a_hardened_agent_refuses_what_another_one_names_as_open() {
    let redirects = serve(Some(serve(None)));
    for (flag, output, status) in [
        ("-hardened", "does not follow a redirect", 403),
        ("-hardened=false", "200 OK", 200),
    ] {
        let command = AgentCommand::dev(program_path())
            .arg(flag)
            .arg("-enable-script-checks");
        let mut agent = command.config(CLOSED).start().unwrap();
        let register = |check: Value| {
            send(
                agent.http,
                "root",
                "PUT",
                "/v1/agent/check/register",
                &check.to_string(),
            )
            .unwrap()
            .status
        };
        assert_eq!(
            register(
                json!({ "Name": "web", "HTTP": format!("http://{redirects}/"), "Interval": "1s" })
            ),
            200
        );
        assert_eq!(
            register(json!({ "Name": "run", "Args": ["true"], "Interval": "1h" })) == 200,
            status == 200
        );
        await_text(agent.http, "root", "/v1/agent/checks", output);
        assert_eq!(
            send(agent.http, "", "GET", "/v1/agent/self?token=root", "")
                .unwrap()
                .status,
            status
        );
        agent.process.wait_for_log("agent running").unwrap();
        assert_eq!(
            agent
                .process
                .log()
                .contains("script checks from the API, tokens in URLs"),
            status == 200
        );
    }
}

#[test]
fn a_token_that_floods_leaves_room_for_another_one_and_unknown_tokens_gain_nothing() {
    let limits = "limits { request_limits { mode = \"enforcing\" read_rate = 10 } }";
    let agent = AgentCommand::dev(program_path())
        .config(CLOSED)
        .config(limits)
        .start()
        .unwrap();
    let read = |token: &str| {
        send(agent.http, token, "GET", "/v1/kv/a", "")
            .unwrap()
            .status
    };
    eventually(agent.http, "root", "PUT", "/v1/kv/a", "1");
    let mut unknown = (0..10_000).map(|number| read(&format!("unknown-{number}")));
    assert_eq!(
        unknown
            .by_ref()
            .filter(|status| *status == 429)
            .take(20)
            .count(),
        20
    );
    assert_eq!(read("root"), 200);
}

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs /dev/stdout, which Linux lacks without procfs"
)]
fn the_standard_output_names_each_changed_key_and_is_never_rotated() {
    let dir = temp_dir();
    let link = dir.path().join("stdout");
    std::os::unix::fs::symlink("/dev/stdout", &link).unwrap();
    let sink = format!("sink \"a\" {{ path = {link:?} rotate_bytes = 1 }}");
    let agent =
        AgentCommand::dev(program_path()).config(&format!("audit {{ enabled = true {sink} }}"));
    let mut agent = agent.start().unwrap();
    for (method, path, body, names) in [
        (
            "PUT",
            "kv-push/a/",
            r#"[{"Key":"a/1"},{"Key":"a/2"}]"#,
            r#""set key a/1","set key a/2""#,
        ),
        ("DELETE", "kv/a/1?recurse", "", r#""delete key a/1""#),
        ("PUT", "kv-undo/a/", "", r#""set key a/1""#),
        ("PUT", "kv-purge/a/", "", r#""purge key a/1""#),
        (
            "PUT",
            "txn",
            r#"[{"KV":{"Verb":"set","Key":"\u009b"}}]"#,
            r#""set key \u009b""#,
        ),
    ] {
        eventually(agent.http, "", method, &format!("/v1/{path}"), body);
        agent
            .process
            .wait_for_log(&format!("\"names\":[{names}]"))
            .unwrap();
    }
    let slip = send(
        agent.http,
        "",
        "PUT",
        "/v1/kv/a?cas=1?token=a-long-secret",
        "",
    )
    .unwrap();
    assert!(slip.text().contains("1?token=hidden"), "{}", slip.text());
    agent
        .process
        .wait_for_log(r#""parameters":{"cas":"1"}"#)
        .unwrap();
    let at_agent = |words: &str| format!("{words} -http-addr={}", agent.http);
    run(dir.path(), &format!("{} saved", at_agent("snapshot save")));
    let restores = ["snapshot restore -prefix=a/", "snapshot restore"].map(at_agent);
    for (restore, key) in restores.iter().zip(["a/lost", "c/lost"]) {
        eventually(agent.http, "", "PUT", &format!("/v1/kv/{key}"), "1");
        run(dir.path(), &format!("{restore} saved"));
        agent
            .process
            .wait_for_log(&format!("\"names\":[\"delete key {key}\""))
            .unwrap();
    }
    assert!(link.is_symlink());
}
