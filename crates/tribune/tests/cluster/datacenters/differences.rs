//! Copies whose source is behind them, and what must reach a copy all the same.

use super::*;
use crate::kv::assert_has;
use crate::stop;

fn with_keys() -> String {
    format!(r#"{SECONDARY} kv_replication = {{ "app/" = "dc1" }}"#)
}

#[test]
fn a_restore_of_the_primary_rolls_no_copy_back_until_an_operator_decides() {
    let sites = Sites::start("dc2", &with_keys());
    let home = sites.home.http;
    let far = sites.far.http;
    let [revoked, later] = [(); 2].map(|()| Token::create(home));
    eventually(home, "root", "PUT", "/v1/kv/app/color", "blue");
    intend(home, "allow");
    sites.command("snapshot save", "old.snap").unwrap();
    revoked.delete(home);
    intend(home, "deny");
    eventually(home, "root", "PUT", "/v1/kv/app/color", "green");
    await_text(far, "root", "/v1/kv/app/color?raw", "green");
    await_text(far, "root", INTENTION_CHECK, r#""Allowed":false"#);
    later.await_state(far, true);
    revoked.await_state(far, false);

    sites.command("snapshot restore", "old.snap").unwrap();
    for prefix in ["", "mesh entries", "app/"] {
        sites.await_copy(prefix, |copy| {
            copy["Error"].as_str().unwrap().contains("1 row differs")
        });
    }
    await_text(far, "root", "/v1/status/problems", "copy-differs/dc1");
    let all_three = "1 row of tokens and policies, 1 row of mesh entries, 1 row of";
    await_text(far, "root", "/v1/status/problems", all_three);
    await_text(home, "root", "/v1/status/problems", all_three);
    let status = sites.command("status", "").unwrap_err();
    assert_has(&status, "copy-differs/dc2/copy");
    assert_has(&status, "tribune operator copies -datacenter=dc2");
    later.delete(home);
    later.await_state(far, false);
    assert_eq!([revoked.works(home), revoked.works(far)], [true, false]);
    let expected = format!(
        "token/{}: deleted in the copy
  dc2: (absent)
  dc1: policy global-management
service-intentions/db: the copy keeps its version
  dc2: web => db (deny)
  dc1: web => db (allow)
key/app/color: the copy keeps its version
  dc2: green
  dc1: blue
Settle 3 rows with -datacenter=dc2 and -keep=copy or -keep=source

A \"copy\" is a replica, and a \"row\" is a replicated object, such as a key or a token.
To resolve (\"settle\") the conflicts, keep the replica's versions with -keep=copy,
or the source's with -keep=source.
See docs/user/datacenters/copies.md
",
        revoked.accessor
    );
    assert_eq!(sites.command("operator copies", "").unwrap_err(), expected);
    assert_has(
        &sites.command("why datacenter", "dc2").unwrap_err(),
        "Broken: replication",
    );
    assert_has(
        &sites.command("operator promote", "dc2").unwrap_err(),
        "1 row differs",
    );
    for (token, is_named) in [("", false), ("root", true)] {
        for path in ["/v1/acl/replication", "/v1/operator/datacenters"] {
            let status = send(far, token, "GET", path, "").unwrap().text();
            assert_eq!(status.contains(&revoked.accessor), is_named, "{status}");
        }
    }
    let settle = r#"{"Keep":"source"}"#;
    assert_eq!(
        send(far, "", "PUT", "/v1/operator/copies", settle)
            .unwrap()
            .status,
        403
    );

    sites
        .command(
            "operator copies",
            "-datacenter=dc2 -keep=source key/app/color",
        )
        .unwrap();
    assert_eq!(
        send(far, "root", "GET", "/v1/kv/app/color?raw", "")
            .unwrap()
            .text(),
        "blue"
    );
    assert_has(
        &sites
            .command("operator copies", "-datacenter=dc2 -keep=copy")
            .unwrap(),
        "2 rows\n\nResolved 2 conflicts in favor of the replica in dc2.",
    );
    assert!(!revoked.works(home));
    assert_has(
        &sites.ask("GET", INTENTION_CHECK, "").text(),
        r#""Allowed":false"#,
    );
    assert_has(
        &sites.command("operator copies", "").unwrap(),
        "No copy keeps a row that differs from its source",
    );
    wait_until_equal("the end of the warning in the source", &false, || {
        let problems = send(home, "root", "GET", "/v1/status/problems", "")?;
        Ok(problems.good()?.contains("copy-differs"))
    })
    .unwrap();
}

#[test]
fn a_restored_secondary_fetches_the_revocations_since_its_backup() {
    let sites = Sites::start("dc2", &with_keys());
    let home = sites.home.http;
    let far = sites.far.http;
    let token = Token::create(home);
    eventually(home, "root", "PUT", "/v1/kv/app/old", "");
    await_text(far, "root", "/v1/kv/app/?keys", "app/old");
    token.await_state(far, true);
    sites
        .command("snapshot save", "-datacenter=dc2 far.snap")
        .unwrap();
    token.delete(home);
    eventually(home, "root", "DELETE", "/v1/kv/app/old", "");
    eventually(home, "root", "PUT", "/v1/kv/app/new", "");
    await_text(far, "root", "/v1/kv/app/?keys", r#"["app/new"]"#);

    sites
        .command("snapshot restore", "-datacenter=dc2 far.snap")
        .unwrap();
    token.await_state(far, false);
    await_text(far, "root", "/v1/kv/app/?keys", r#"["app/new"]"#);
    assert_has(
        &sites.command("operator copies", "").unwrap(),
        "No copy keeps a row",
    );
}

#[test]
fn a_restored_secondary_names_as_lost_only_the_tokens_that_do_not_return() {
    let sites = Sites::start("dc2", SECONDARY);
    let home = sites.home.http;
    let far = sites.far.http;
    Token::create(home).await_state(far, true);
    sites.await_link();
    sites.command("snapshot save", "old.snap").unwrap();
    sites
        .command("snapshot save", "-datacenter=dc2 far.snap")
        .unwrap();
    let only_in_copy = Token::create(home);
    only_in_copy.await_state(far, true);
    sites.command("snapshot restore", "old.snap").unwrap();
    await_text(far, "root", "/v1/operator/copies", r#""Count":1"#);
    let global = Token::create(home);
    await_text(far, "root", "/v1/acl/tokens", &global.accessor);
    let local = Token::of(&eventually(
        far,
        "root",
        "PUT",
        "/v1/acl/token",
        r#"{"Local":true}"#,
    ));

    let output = sites
        .command("snapshot restore", "-datacenter=dc2 far.snap")
        .unwrap();
    let tokens = [&global, &local, &only_in_copy];
    assert_eq!(
        tokens.map(|token| output.contains(&token.accessor)),
        [false, true, true],
        "{output}"
    );
    assert!(
        output.contains(r#"copied from "dc1" again"#) && !output.contains("Warning"),
        "{output}"
    );
    await_text(far, "root", "/v1/acl/tokens", &global.accessor);
    assert_eq!(tokens.map(|token| token.works(far)), [true, false, false]);
}

#[test]
fn a_first_copy_names_the_own_keys_and_later_writes_are_refused() {
    let mut sites = Sites::start("dc2", SECONDARY);
    eventually(sites.far.http, "root", "PUT", "/v1/kv/app/own", "mine");
    eventually(sites.home.http, "root", "PUT", "/v1/kv/app/a", "theirs");
    stop(sites.far);
    let copying = sites
        .far_command
        .clone()
        .config(r#"kv_replication = { "app/" = "dc1" }"#);
    sites.far = copying.start().unwrap();
    let far = sites.far.http;
    await_text(far, "root", "/v1/kv/app/?keys", r#"["app/a","app/own"]"#);
    sites.await_copy("app/", |copy| {
        copy["Error"].as_str().unwrap().contains("key app/own")
    });

    let txn = r#"[{"KV":{"Verb":"set","Key":"app/b","Value":"eA=="}}]"#;
    for (method, path, body) in [
        ("PUT", "/v1/kv/app/a", "x"),
        ("PUT", "/v1/kv/app/b", "x"),
        ("DELETE", "/v1/kv/app/a", ""),
        ("DELETE", "/v1/kv/?recurse", ""),
        ("PUT", "/v1/txn", txn),
    ] {
        let answer = send(far, "root", method, path, body).unwrap();
        assert_eq!(answer.status, 409, "{method} {path}: {}", answer.text());
        assert_has(&answer.text(), "dc1");
    }
    send(far, "root", "DELETE", "/v1/kv/app/own", "")
        .unwrap()
        .good()
        .unwrap();
    sites.await_copy("app/", is_current);
    assert_eq!(
        send(far, "root", "GET", "/v1/kv/app/?keys", "")
            .unwrap()
            .text(),
        r#"["app/a"]"#
    );
}

#[test]
fn a_purge_reaches_the_copies_or_names_them() {
    let sites = Sites::start("dc2", &with_keys());
    let home = sites.home.http;
    let far = sites.far.http;
    // "leaked" in base64.
    let history = "/v1/kv/app/password?history";
    let leaked = "bGVha2Vk";
    let has_leak = || {
        Ok(send(far, "root", "GET", history, "")?
            .good()?
            .contains(leaked))
    };
    let leak = || {
        for value in ["leaked", "changed"] {
            eventually(home, "root", "PUT", "/v1/kv/app/password", value);
            await_text(far, "root", "/v1/kv/app/password?raw", value);
        }
        assert!(has_leak().unwrap());
    };
    leak();
    let output = sites.command("kv purge", "-yes app/password").unwrap();
    assert!(!output.contains("dc2") && !has_leak().unwrap(), "{output}");

    leak();
    sites.far.process.pause().unwrap();
    let (Ok(output) | Err(output)) = sites.command("kv purge", "-yes app/password");
    assert_has(&output, "dc2");
    sites.far.process.signal(Signal::CONT).unwrap();
    wait_until_equal("the purge", &false, has_leak).unwrap();
}

#[test]
fn a_secondary_has_no_door_that_the_primary_cannot_close() {
    let own = "own-management";
    let copying = "9f0c54d6-6e0b-4c2f-8a57-3d1f0b7e2a41";
    let config = SECONDARY.replace(
        r#"replication = "root""#,
        &format!("replication = {copying:?} initial_management = {own:?}"),
    );
    let mut sites = Sites::start("dc2", &config);
    let home = sites.home.http;
    let far = sites.far.http;
    sites
        .far
        .process
        .wait_for_log("initial_management")
        .unwrap();
    let template = json!([{ "TemplateName": "tribune/replication" }]);
    let token = json!({ "SecretID": copying, "TemplatedPolicies": template });
    let token = Token::of(&eventually(
        home,
        "root",
        "PUT",
        "/v1/acl/token",
        &token.to_string(),
    ));
    token.await_state(far, true);
    assert_eq!(
        send(far, own, "GET", "/v1/acl/token/self", "")
            .unwrap()
            .status,
        403
    );
    assert_eq!(
        send(home, copying, "PUT", "/v1/kv/a", "").unwrap().status,
        403
    );

    token.delete(home);
    token.await_state(far, false);
    sites.await_copy("", |copy| {
        copy["Error"].as_str().unwrap().contains("ACL not found")
    });
}

#[test]
fn settling_keeps_policies_that_swap_or_lose_their_names_and_breaks_no_chain() {
    let sites = Sites::start("dc2", SECONDARY);
    let home = sites.home.http;
    let far = sites.far.http;
    let write = |path: &str, body: Value| eventually(home, "root", "PUT", path, &body.to_string());
    let name = |id: &str, name| write(&format!("/v1/acl/policy{id}"), json!({ "Name": name }));
    let redirect = |from, to| {
        let entry =
            json!({ "Kind": "service-resolver", "Name": from, "Redirect": { "Service": to } });
        write("/v1/config", entry)
    };
    let [a, b] = ["a", "b"].map(|it| format!("/{}", name("", it)["ID"].as_str().unwrap()));
    sites.command("snapshot save", "old.snap").unwrap();
    for (id, new) in [(&*a, "spare"), (&b, "a"), (&a, "b"), ("", "web")] {
        name(id, new);
    }
    redirect("two", "one");
    await_text(far, "root", "/v1/config/service-resolver", "two");
    await_text(far, "root", "/v1/acl/policies", r#""Name":"web""#);
    sites.command("snapshot restore", "old.snap").unwrap();
    await_text(far, "root", "/v1/operator/copies", r#""Count":4"#);
    name("", "web");
    redirect("one", "two");
    await_text(far, "root", "/v1/operator/copies", "web-kept-");
    await_text(far, "root", "/v1/config/service-resolver/one", "Redirect");

    let keep = |rows: &str| {
        sites.command(
            "operator copies",
            &format!("-datacenter=dc2 -keep=copy {rows}"),
        )
    };
    let listed = sites.command("operator copies", "").unwrap_err();
    let web = listed.lines().find_map(|it| {
        it.strip_suffix(": only in the copy")
            .filter(|it| it.contains("web"))
    });
    assert_has(&keep("service-resolver/two").unwrap_err(), "circular");
    keep(&format!("policy/a policy/b {}", web.unwrap())).unwrap();
    assert_eq!(
        eventually(home, "root", "GET", &format!("/v1/acl/policy{a}"), "")["Name"],
        "b"
    );
    await_text(home, "root", "/v1/acl/policies", "web-kept-");
    await_text(far, "root", "/v1/operator/copies", r#""Count":1"#);
}

#[test]
fn a_check_and_set_through_a_secondary_takes_the_index_that_was_read_there() {
    let sites = Sites::start("dc2", SECONDARY);
    let far = sites.far.http;
    let entry =
        |protocol| json!({ "Kind": "service-defaults", "Name": "db", "Protocol": protocol });
    sites.await_copy("mesh entries", is_current);
    // The primary's index counts too, so the two must not meet.
    let index_at = |at| {
        eventually(at, "root", "PUT", "/v1/kv/a", "");
        send(at, "root", "GET", "/v1/kv/a", "").unwrap().index()
    };
    let above = index_at(sites.home.http) + 20;
    while index_at(far) < above {
        eventually(far, "root", "DELETE", "/v1/kv/a", "");
    }
    eventually(far, "root", "PUT", "/v1/config", &entry("tcp").to_string());
    let index =
        &eventually(far, "root", "GET", "/v1/config/service-defaults/db", "")["ModifyIndex"];
    let path = format!("/v1/config?cas={index}");
    assert_eq!(
        eventually(far, "root", "PUT", &path, &entry("http").to_string()),
        true
    );
    assert_eq!(
        eventually(far, "root", "PUT", &path, &entry("grpc").to_string()),
        false
    );
    let stored = eventually(
        sites.home.http,
        "root",
        "GET",
        "/v1/config/service-defaults/db",
        "",
    );
    assert_eq!(stored["Protocol"], "http");
}

#[test]
fn the_status_names_another_server_whose_replication_token_does_not_work() {
    let sites = Sites::start("dc2", SECONDARY);
    sites.await_copy("", is_current);
    let path = sites.folder.path();
    let config = format!(
        "{}{STRICT}\n{CLOSED}\nencrypt = {OLD_KEY:?}\n{}",
        trust(path),
        show(path, "server-consul-0").replace("dc1-", "dc2-")
    );
    let far = std::slice::from_ref(&sites.far_command);
    let second = AgentCommand::client(program_path(), "second", &path.join("second"), far)
        .arg("-server")
        .arg("-datacenter=dc2")
        .config(&config)
        .config(&SECONDARY.replace("root", "outdated"));
    let second = second.start().unwrap();
    sites.await_copy("", |copy| {
        copy["Error"]
            .as_str()
            .unwrap()
            .contains("not work on second.dc2")
    });
    eventually(
        second.http,
        "root",
        "PUT",
        "/v1/agent/token/replication",
        r#"{"Token":"root"}"#,
    );
    sites.await_copy("", is_current);
}

#[test]
fn a_copy_of_keys_is_not_kept_as_a_whole_if_another_is_newer_or_silent() {
    let sites = Sites::start("dc2", &with_keys());
    let folder = sites.folder.path();
    let home = sites.home.http;
    run(folder, "tls cert create -server -dc=dc3");
    let command = far_server(folder, "third", "dc3", &sites.home_command);
    let command = command.arg("-datacenter=dc3").config(&with_keys());
    let write = |value: &str, copy: SocketAddr| {
        eventually(home, "root", "PUT", "/v1/kv/app/color", value);
        await_text(copy, "root", "/v1/kv/app/color?raw", value);
    };
    let third = command.start().unwrap();
    write("blue", third.http);
    sites.command("snapshot save", "old.snap").unwrap();
    write("green", third.http);
    third.process.kill();
    write("red", sites.far.http);
    sites.command("snapshot restore", "old.snap").unwrap();
    let third = command.start().unwrap();
    await_text(third.http, "root", "/v1/operator/copies", r#""Count":1"#);
    eventually(third.http, "root", "GET", "/v1/catalog/nodes?dc=dc2", "");
    let keep = |names: &str| {
        let body = format!(r#"{{"Keep":"copy","Names":[{names}]}}"#);
        send(third.http, "root", "PUT", "/v1/operator/copies", &body)
            .unwrap()
            .text()
    };
    assert_has(&keep(""), "dc2 has seen changes that this copy has missed");
    sites.far.process.kill();
    assert_has(&keep(""), "dc2 does not answer");
    let mut far = sites.far_command.start().unwrap();
    eventually(third.http, "root", "GET", "/v1/catalog/nodes?dc=dc2", "");
    send(far.http, "root", "PUT", "/v1/agent/leave", "")
        .unwrap()
        .good()
        .unwrap();
    far.process.wait().unwrap();
    await_text(
        third.http,
        "root",
        "/v1/catalog/datacenters",
        r#"["dc3","dc1"]"#,
    );
    assert_has(&keep(""), "dc2 does not answer");
    assert_has(&keep(r#""*""#), r#""Count":1"#);
    await_text(home, "root", "/v1/kv/app/color?raw", "green");
}
