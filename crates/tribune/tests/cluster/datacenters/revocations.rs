//! Ways on which something that was revoked could return to a copy.

use super::*;
use crate::kv::assert_has;

#[test]
fn a_token_that_a_restore_keeps_gets_no_permission_back_in_the_copy() {
    let sites = Sites::start("dc2", SECONDARY);
    let home = sites.home.http;
    let far = sites.far.http;
    let write = |path: &str, body: Value| eventually(home, "root", "PUT", path, &body.to_string());
    for (name, resource) in [("keys", "key"), ("nodes", "node"), ("services", "service")] {
        let rules = format!(r#"{resource}_prefix "" {{ policy = "write" }}"#);
        write("/v1/acl/policy", json!({ "Name": name, "Rules": rules }));
    }
    let with =
        |name| json!({ "Description": name, "Policies": [{ "Name": "nodes" }, { "Name": name }] });
    let token = write("/v1/acl/token", with("keys"));
    let path = format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap());
    let may_write = |at| {
        let answer = send(
            at,
            token["SecretID"].as_str().unwrap(),
            "PUT",
            "/v1/kv/a",
            "",
        );
        answer.unwrap().status == 200
    };
    sites.command("snapshot save", "old.snap").unwrap();
    write(&path, with("services"));
    sites.command("snapshot save", "new.snap").unwrap();
    await_text(far, "root", &path, "services");

    // The second one keeps what the first has added. A new policy shows that the copy has followed.
    for backup in ["old", "new"] {
        sites
            .command("snapshot restore", &format!("{backup}.snap"))
            .unwrap();
        write("/v1/acl/policy", json!({ "Name": backup }));
        await_text(
            far,
            "root",
            &format!("/v1/acl/policy/name/{backup}"),
            "ModifyIndex",
        );
        assert_eq!([may_write(home), may_write(far)], [true, false], "{backup}");
    }
    let name = token["AccessorID"].as_str().unwrap();
    sites
        .command(
            "operator copies",
            &format!("-datacenter=dc2 -keep=copy {name}"),
        )
        .unwrap();
    assert!(!may_write(home));
}

#[test]
fn a_copy_that_does_not_follow_cannot_be_written_into_its_source() {
    let sites = Sites::start("dc2", SECONDARY);
    let home = sites.home.http;
    let far = sites.far.http;
    sites.command("snapshot save", "old.snap").unwrap();
    let token = Token::create(home);
    token.await_state(far, true);
    let output = sites.command("snapshot restore", "old.snap").unwrap();
    assert_has(&output, "keep working in the datacenters that copy");
    await_text(far, "root", "/v1/operator/copies", r#""Count":1"#);
    eventually(
        far,
        "root",
        "PUT",
        "/v1/agent/token/replication",
        r#"{"Token":"wrong"}"#,
    );
    sites.await_copy("", |copy| copy["LagMs"].as_u64() >= Some(1000));
    let listed = sites.command("operator copies", "").unwrap_err();
    assert_has(
        &listed,
        "dc2 cannot compare tokens and policies with dc1: the source datacenter refuses",
    );
    let path = format!("/v1/acl/token/{}", token.accessor);
    assert_eq!(send(home, "root", "DELETE", &path, "").unwrap().status, 404);
    let refused = sites
        .command("operator copies", "-datacenter=dc2 -keep=copy")
        .unwrap_err();
    assert_has(&refused, "may lack changes of dc1");
    assert!(!token.works(home));
}

#[test]
fn a_promotion_that_is_forced_without_a_replication_token_loses_no_revocation() {
    let sites = Sites::start("dc2", SECONDARY);
    let home = sites.home.http;
    let far = sites.far.http;
    let revoked = Token::create(home);
    revoked.await_state(far, true);
    sites.await_copy("mesh entries", is_current);
    eventually(
        far,
        "root",
        "PUT",
        "/v1/agent/token/replication",
        r#"{"Token":"wrong"}"#,
    );
    sites.await_copy("", |copy| {
        copy["Error"].as_str().unwrap().contains("refuses")
    });
    revoked.delete(home);
    sites.await_link();
    assert_has(
        &sites.command("operator promote", "-force dc2").unwrap(),
        "it needs its own",
    );
    assert!(!revoked.works(far));
}

#[test]
fn deleting_an_intention_that_a_restore_has_removed_reaches_the_copy() {
    let sites = Sites::start("dc2", SECONDARY);
    let home = sites.home.http;
    let far = sites.far.http;
    sites.command("snapshot save", "old.snap").unwrap();
    intend(home, "allow");
    await_text(far, "root", INTENTION_CHECK, r#""Allowed":true"#);
    sites.command("snapshot restore", "old.snap").unwrap();
    await_text(far, "root", "/v1/operator/copies", r#""Count":1"#);
    sites.command("intention delete", "web db").unwrap();
    await_text(far, "root", INTENTION_CHECK, r#""Allowed":false"#);
    await_text(far, "root", "/v1/operator/copies", r#""Count":0"#);
}

#[test]
fn entries_that_only_the_copy_has_can_be_deleted_there_while_the_primary_does_the_same() {
    let config = format!(r#"{SECONDARY} kv_replication = {{ "app/" = "dc1" }}"#);
    let sites = Sites::start("dc2", &config);
    let home = sites.home.http;
    let far = sites.far.http;
    let names = ["a", "b", "c", "d", "e", "f"];
    sites.command("snapshot save", "old.snap").unwrap();
    for name in names {
        let entry = json!({ "Kind": "service-defaults", "Name": name });
        eventually(far, "root", "PUT", "/v1/config", &entry.to_string());
    }
    await_text(far, "root", "/v1/config/service-defaults/f", "ModifyIndex");
    sites.command("snapshot restore", "old.snap").unwrap();
    await_text(far, "root", "/v1/operator/copies", r#""Count":6"#);
    for name in names {
        let path = format!("/v1/config/service-defaults/{name}");
        send(far, "root", "DELETE", &path, "")
            .unwrap()
            .good()
            .unwrap();
        assert_eq!(
            [home, far].map(|at| send(at, "root", "GET", &path, "").unwrap().status),
            [404; 2]
        );
    }
}
