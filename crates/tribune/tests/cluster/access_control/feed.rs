//! The feed, views and keepers show each token only what it may read.

use super::*;
use crate::agent::shutdown::gauge;
use crate::client_agents::feed::{Reader, instance};
use crate::temp_dir;

const NODES: &str = r#"node_prefix "" { policy = "read" }"#;

#[test]
fn a_reader_gets_only_its_rows_and_loses_them_with_its_right() {
    let (agent, root) = closed("");
    let user = root.grant(r#"key_prefix "a/" { policy = "read" }"#);
    ["a/1", "b/1"]
        .iter()
        .for_each(|key| drop(root.write(&format!("/v1/kv/{key}"), &json!(1))));
    let [mut all, mut one] =
        ["kv:", "key:a/1"].map(|it| Reader::new(agent.http, &user.secret, &[it]));
    assert_eq!(
        [all.next(3), one.next(3)],
        ["reset start, key a/1, ready"; 2]
    );
    assert_eq!(user.get("/v1/feed?topic=key:b/1").status, 403);
    ["b/2", "a/2"]
        .iter()
        .for_each(|key| drop(root.write(&format!("/v1/kv/{key}"), &json!(1))));
    assert_eq!(all.next(1), "key a/2");
    root.narrow(&user);
    assert_eq!(
        [all.next(2), one.next(2)],
        ["reset rights, ready", "reset rights, error 403"]
    );
    root.send("DELETE", &format!("/v1/acl/token/{}", user.accessor()), "");
    assert_eq!(all.next(2), "reset rights, error 403");
}

#[test]
fn a_reader_gets_only_the_entries_of_its_services() {
    let (agent, root) = closed("");
    let user = root.grant(r#"service "db" { policy = "read" }"#);
    let mut readers =
        ["config", "intentions"].map(|it| Reader::new(agent.http, &user.secret, &[it]));
    assert_eq!(
        readers.each_mut().map(|it| it.next(2)),
        ["reset start, ready"; 2]
    );
    for name in ["bank", "db"] {
        root.write(
            "/v1/config",
            &json!({ "Kind": "service-defaults", "Name": name }),
        );
        root.write(
            &format!("/v1/connect/intentions/exact?source=web&destination={name}"),
            &json!({ "Action": "deny" }),
        );
    }
    assert_eq!(
        readers.map(|mut it| it.next(1)),
        ["config service-defaults/db", "config service-intentions/db"]
    );
}

#[test]
fn views_and_keepers_serve_only_tokens_that_the_agent_knows() {
    let dir = temp_dir();
    let servers = [AgentCommand::server(program_path(), &dir.path().join("server")).config(CLOSED)];
    let server = servers[0].start().unwrap();
    let root = User::of(&server, ROOT);
    let reads = |name| {
        root.grant(&format!(
            r#"{NODES} service_prefix "{name}" {{ policy = "read" }}"#
        ))
    };
    let [all, web, revoked, unused] = ["", "web", "web", "web"].map(reads);
    let client = |name: &str, token: &User, config| {
        let tokens = format!(
            "acl {{ tokens {{ agent = {0:?} dns = {0:?} }} }} {config}",
            token.secret
        );
        let command = AgentCommand::client(program_path(), name, &dir.path().join(name), &servers);
        command.config(CLOSED).config(&tokens)
    };
    for service in ["web", "web-seen", "db"] {
        root.write("/v1/catalog/register", &instance(service, 1));
    }
    let keeper = client("keeper", &root, "keeper = true").start().unwrap();
    let asking = client("asker", &all, "");
    let asker = asking.start().unwrap();
    let outsider = client("outsider", &web, "").start().unwrap();
    let read = |agent, user: &User, service| {
        let answer =
            User::of(agent, &user.secret).get(&format!("/v1/health/service/{service}?stale"));
        (answer.status, answer.text().contains("10.0.0.1"))
    };
    for (agent, user) in [(&asker, &web), (&asker, &revoked), (&outsider, &web)] {
        assert!((0..5).all(|_| read(agent, user, "web-seen") == (200, true)));
    }
    root.narrow(&revoked);
    wait_until_equal("the right is lost", &(200, false), || {
        Ok(read(&asker, &revoked, "web-seen"))
    })
    .unwrap();
    assert_eq!(read(&asker, &web, "web-seen"), (200, true));
    let is_ready = || {
        Ok((
            gauge(&keeper, RECOVERY, "keeper.services"),
            dir.path().join("asker/keeper-rights.bin").exists(),
        ))
    };
    wait_until_equal("the keeper", &(4, true), is_ready).unwrap();

    drop(server);
    assert_eq!(read(&asker, &web, "web"), (200, true));
    assert_eq!(read(&asker, &web, "db"), (200, false));
    assert!(!read(&asker, &revoked, "web").1 && !read(&asker, &revoked, "web-seen").1);
    for service in ["web", "web-seen"] {
        assert_eq!(read(&asker, &unused, service), (500, false));
    }
    assert_eq!(
        read(&outsider, &web, "web"),
        (500, false),
        "its agent token reads too little"
    );
    assert_eq!(read(&outsider, &web, "web-seen"), (200, true));

    crate::stop(asker);
    let restarted = asking.spawn().unwrap();
    User::of(&restarted, &all.secret).await_text("/v1/health/service/db?stale", "10.0.0.1", true);
}
