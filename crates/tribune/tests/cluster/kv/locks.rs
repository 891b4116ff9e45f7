//! Pushes, undo and partial restores leave held locks alone, and say so.

use serde_json::json;

use super::{Fleet, assert_has, column, get, push, run, send};

#[test]
fn no_command_or_route_changes_a_held_lock_and_each_names_it() {
    let mut fleet = Fleet::start(1, "");
    let http = fleet.add(&[fleet.node("a")]);
    let index = push(http, "", &[("leader", "0"), ("one", "0")]).expect("a push");
    let backup = fleet.path("backup").display().to_string();
    run(http, 0, &["snapshot save", &backup]);
    let session = send(http, "PUT", "/v1/session/create", "").expect("a session")["ID"].take();
    for key in ["leader", "other"] {
        let lock = format!(
            "/v1/kv/app/{key}?acquire={}",
            session.as_str().expect("an id")
        );
        assert_eq!(send(http, "PUT", &lock, "1").expect("a lock"), true);
    }
    let locks = || ["leader", "other"].map(|key| get(http, &format!("/v1/kv/app/{key}")));
    let before = locks();
    let both = json!(["app/leader", "app/other"]);

    let edits = r#"[{"Key": "app/leader", "Delete": true}, {"Key": "app/one", "Value": "Mg=="},
        {"Key": "app/other", "Value": "Mg=="}]"#;
    let put = |path: &str, body| send(http, "PUT", &format!("/v1/{path}"), body).expect(path);
    assert_eq!(put("dry-run/kv-push/app/", edits), json!(["app/one"]));
    let pushed = put("kv-push/app/", edits);
    assert_eq!((&pushed["Keys"], &pushed["Held"]), (&json!(1), &both));
    let undone = put(&format!("kv-undo/app/?index={index}"), "");
    assert_eq!((&undone["Keys"], &undone["Held"]), (&json!(1), &both));

    let source = fleet.source(&[("leader", "3"), ("one", "3")]);
    let index = format!("-index={index}");
    for (words, value) in [
        (&["kv push", "-yes", "-delete", "app/", &source][..], 3),
        (&["kv undo", "-dry-run", &index, "app/"], 3),
        (
            &["snapshot restore", "-dry-run", "-prefix=app/", &backup],
            3,
        ),
        (&["snapshot restore", "-prefix=app/", &backup], 0),
    ] {
        let output = run(http, 0, words);
        assert_has(&output, " app/leader");
        assert_has(&output, "  app/other\n");
        for key in ["app/leader", "app/other"] {
            assert_eq!(output.matches(key).count(), 1, "{output}");
        }
        assert!(
            !words.contains(&"-dry-run") || output.contains("app/one"),
            "{output}"
        );
        assert_eq!(get(http, "/v1/kv/app/one?raw"), value);
    }
    assert_has(
        &run(http, 1, &["kv undo", "-yes", "app/leader"]),
        "is a held lock",
    );
    assert_eq!(locks(), before);
}

#[test]
fn the_history_says_who_ended_the_session_of_a_deleted_key() {
    let fleet = Fleet::start(1, "");
    let http = fleet.servers[0].http;
    let put = |path: &str, body: &str| send(http, "PUT", &format!("/v1/{path}"), body).expect(path);
    let node = |status| {
        let check = json!({ "Name": "c", "Status": status });
        json!({ "Node": "n", "Address": "127.0.0.9", "Check": check }).to_string()
    };
    let txn = json!([
        { "KV": { "Verb": "set", "Key": "other" } },
        { "Node": { "Verb": "delete", "Node": { "Node": "n" } } },
    ]);
    for (path, body, author) in [
        ("session/destroy/ID", String::new(), "127.0.0.1"),
        (
            "catalog/deregister",
            r#"{"Node": "n"}"#.to_owned(),
            "127.0.0.1",
        ),
        ("catalog/register", node("critical"), "server"),
        ("txn", txn.to_string(), "127.0.0.1"),
    ] {
        put("catalog/register", &node("passing"));
        let session = r#"{"Node": "n", "NodeChecks": ["c"], "Behavior": "delete"}"#;
        let id = put("session/create", session)["ID"]
            .as_str()
            .expect("an id")
            .to_owned();
        put(&format!("kv/{id}?acquire={id}"), "1");
        put(&path.replace("ID", &id), &body);
        let last = get(http, &format!("/v1/kv/{id}?history&limit=1"));
        assert_eq!(column(&last, "Author"), [author], "{path}");
        assert_eq!(column(&last, "Reason"), ["session ended"]);
    }
    assert_eq!(column(&get(http, "/v1/kv/other?history"), "Reason"), [""]);
}
