//! `acl apply`. The suite `helm` covers auth methods and their rules.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};

use super::*;

const ACCESSOR: &str = "aaaaaaaa-0000-4000-8000-000000000001";
const SECRET: &str = "aaaaaaaa-0000-4000-8000-000000000002";

/// Returns the error message, which is empty on success.
fn apply(user: &User, file: &Value) -> String {
    let mut command = crate::program(&["acl", "apply", &format!("-config={file}")]);
    command
        .env("CONSUL_HTTP_ADDR", user.http.to_string())
        .env("CONSUL_HTTP_TOKEN", &user.secret);
    let output = command
        .stderr(std::process::Stdio::piped())
        .output()
        .expect("the program");
    assert_eq!(output.status.success(), output.stderr.is_empty());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_second_run_updates_what_the_first_created() {
    let (_agent, root) = closed("");
    for (access, status) in [("write", 200), ("read", 403)] {
        let file = json!({
            "Policies": [{ "Name": "p", "Rules": format!("key \"a\" {{ policy = {access:?} }}") }],
            "Roles": [{ "Name": "r", "Policies": [{ "Name": "p" }] }],
            "Tokens": [{
                "AccessorID": ACCESSOR, "SecretID": SECRET,
                "Roles": [{ "Name": "r" }], "ExpirationTTL": "1h",
            }],
        });
        assert_eq!(apply(&root, &file), "");
        assert_eq!(root.with(SECRET).put("/v1/kv/a", &json!(1)), status);
    }
}

#[test]
fn a_mistake_in_the_file_is_named() {
    let (_agent, root) = closed("");
    assert!(apply(&root, &json!({ "Polices": [] })).contains("unknown field `Polices`"));
    assert!(apply(&root, &json!({ "Tokens": [{}] })).contains("needs the field AccessorID"));
    assert!(apply(&root, &json!("acl.json")).contains("-config=@FILE"));
    let twice = json!({ "Roles": [{ "Name": "r" }, { "Name": "r" }] });
    assert!(apply(&root, &twice).contains("listed twice"));
    let empty = json!({ "Tokens": [{ "AccessorID": ACCESSOR, "SecretID": "@/dev/null" }] });
    assert!(apply(&root, &empty).contains("SecretID is empty"));
    assert!(apply(&root, &json!({ "Tokens": [SECRET] })).contains("type: string, expected"));
}

/// Answers like a follower with access control, whose leader refuses the first writes.
fn follower(refusals: usize, refusal: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("its address");
    let mut writes = std::iter::repeat_n(("401 Unauthorized", refusal), refusals);
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.expect("a connection"));
            let lines = stream
                .by_ref()
                .lines()
                .map(|line| line.expect("a line").to_lowercase());
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let length = head
                .iter()
                .find_map(|line| line.strip_prefix("content-length: "));
            let length = length.unwrap_or("0").parse().expect("a length");
            stream.read_exact(&mut vec![0; length]).expect("the body");
            let (status, body) = if head[0].starts_with("get") {
                ("200 OK", "[]")
            } else {
                writes.next().unwrap_or(("200 OK", "{}"))
            };
            let headers = format!("Connection: close\r\nContent-Length: {}", body.len());
            write!(
                stream.get_mut(),
                "HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}"
            )
            .expect("a response");
        }
    });
    address
}

#[test]
fn only_a_leader_without_access_control_is_waited_for() {
    for (wait, refusals, refusal, succeeds) in [
        ("1m", 2, "ACL support disabled", true),
        ("0s", 1, "ACL support disabled", false),
        ("1ms", usize::MAX, "ACL support disabled", false),
        ("1m", 1, "Invalid Policy", false),
    ] {
        let config = r#"-config={"Policies": [{"Name": "p"}]}"#;
        let mut command = crate::program(&["acl", "apply", config, &format!("-wait={wait}")]);
        command.env("CONSUL_HTTP_ADDR", follower(refusals, refusal).to_string());
        let output = command
            .stderr(std::process::Stdio::piped())
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.success(), succeeds, "{wait}: {errors}");
        assert!(errors.contains(refusal), "{errors}");
    }
}
