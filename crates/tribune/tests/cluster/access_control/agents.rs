//! The tokens of agents, their caches, and what outlasts a restart or a restore.

use tribune_testkit::free_port;

use super::login::Issuer;
use super::*;
use crate::client_agents::resolve;
use crate::{program, stop, temp_dir};

#[test]
fn a_client_agent_keeps_only_what_each_token_may_see() {
    let dir = temp_dir();
    let servers = [AgentCommand::server(program_path(), &dir.path().join("server")).config(CLOSED)];
    let client = |name: &str, config| {
        AgentCommand::client(program_path(), name, &dir.path().join(name), &servers)
            .config(CLOSED)
            .config(config)
    };
    let server = servers[0].start().unwrap();
    let command = client("usual", "");
    let strict = client("strict", r#"acl { down_policy = "deny" }"#)
        .start()
        .unwrap();
    let lax = client("lax", r#"acl { down_policy = "allow" }"#)
        .start()
        .unwrap();
    let quick = client("quick", r#"acl { down_policy = "async-cache" }"#)
        .start()
        .unwrap();
    let off = client("off", "acl { enabled = false }").start().unwrap();
    let usual = command.start().unwrap();
    let root = User::of(&usual, ROOT);
    let issuer = Issuer::new();
    issuer.trust(&root);
    let web = root.with(text(&parsed(&issuer.login(&root, &json!({})))["SecretID"]));

    // The token of the service suffices, without one for the agent.
    let register = || {
        web.write(
            "/v1/agent/service/register",
            &json!({ "Name": "web", "Port": 80 }),
        );
        root.await_text("/v1/catalog/services", "web", true);
    };
    register();
    web.write("/v1/agent/service/deregister/web", &Value::Null);
    root.await_text("/v1/catalog/services", "web", false);

    // So does the token that removes it, if the first one has ended.
    let first = root.grant(r#"service "web" { policy = "write" }"#);
    let check = json!({ "TTL": "1h" });
    first.write(
        "/v1/agent/service/register",
        &json!({ "Name": "web", "Check": check }),
    );
    root.await_text("/v1/catalog/services", "web", true);
    root.narrow(&first);
    web.write("/v1/agent/service/deregister/web", &Value::Null);
    root.await_text("/v1/catalog/services", "web", false);
    register();

    let addresses = || {
        Ok(resolve(command.dns(), "web.service.consul")
            .unwrap_or_default()
            .len())
    };
    assert_eq!(addresses().unwrap(), 0);
    let dns = root.token(&json!({ "TemplatedPolicies": [{ "TemplateName": "builtin/dns" }] }));
    root.write("/v1/agent/token/dns", &json!({ "Token": dns.secret }));
    assert!((0..20).all(|_| addresses().unwrap() == 1));
    let path = "/v1/catalog/services?stale";
    let at_strict = User::of(&strict, &web.secret);
    [&web, &dns, &at_strict]
        .iter()
        .for_each(|user| user.await_text(path, "web", true));
    root.narrow(&dns);
    wait_until_equal("DNS without the right", &0, addresses).unwrap();
    dns.await_text("/v1/agent/services", "web", false);

    let brief = root.with(text(&parsed(&issuer.login(&root, &json!({})))["SecretID"]));
    let statuses = [
        ("GET", "agent/services"),
        ("POST", "acl/logout"),
        ("GET", "agent/services"),
    ]
    .map(|(method, path)| brief.send(method, &format!("/v1/{path}"), "").status);
    assert_eq!(statuses, [200, 200, 403]);

    let fire = |agent, secret| User::of(agent, secret).put("/v1/event/fire/a", &json!(1));
    User::of(&off, ROOT).await_text(path, "web", true);
    assert_eq!(
        [fire(&off, ""), fire(&off, ROOT), fire(&quick, ROOT)],
        [403, 200, 200]
    );
    drop(server);
    at_strict.await_text(path, "web", false);
    assert!(web.get(path).text().contains("web"));
    for other in [&dns, &root.with(""), &root.with("unknown")] {
        assert_eq!(other.get(path).status, 500);
    }
    for (agent, secret) in [(&strict, RECOVERY), (&lax, "unknown"), (&quick, ROOT)] {
        assert_eq!(
            User::of(agent, secret).get("/v1/agent/metrics").status,
            200,
            "{secret}"
        );
    }
}

#[test]
fn tokens_outlast_a_restart_and_a_lost_one_is_replaced() {
    let dir = temp_dir();
    let config =
        r#"acl { enabled = true default_policy = "deny" enable_token_persistence = true }"#;
    let command = crate::server(dir.path()).config(config);
    let agent = command.start().unwrap();
    let nobody = User::of(&agent, "");
    let root = nobody.with(text(
        &nobody.write("/v1/acl/bootstrap", &json!({}))["SecretID"],
    ));
    let reader = root.grant(r#"key "a" { policy = "read" }"#);
    root.write(
        "/v1/agent/token/default",
        &json!({ "Token": reader.secret }),
    );
    stop(agent);
    let _agent = command.start().unwrap();
    assert_eq!(
        ["/v1/kv/a", "/v1/kv/b"].map(|path| nobody.get(path).status),
        [404, 403]
    );
    let reason = |user: &User| {
        user.send("PUT", "/v1/kv/a", "")
            .header("X-Tribune-ACL-Reason")
            .map(str::to_owned)
    };
    assert!(
        reason(&reader)
            .unwrap()
            .ends_with(r#"has the rule key "a" { policy = "read" }"#)
    );
    assert_eq!(reason(&nobody), None);
    for (verb, key, end) in [
        ("set", "a", r#"{ policy = "read" }"#),
        ("check-index", "b", ""),
    ] {
        let ops = json!([{ "KV": { "Verb": verb, "Key": key } }]).to_string();
        let other = root.grant(r#"key "a" { policy = "read" }"#);
        let [of_other, of_nobody] = [&other, &nobody].map(|user| user.send("PUT", "/v1/txn", &ops));
        assert!(
            of_other
                .header("X-Tribune-ACL-Reason")
                .unwrap()
                .ends_with(end)
        );
        assert_eq!(
            (of_nobody.status, of_nobody.header("X-Tribune-ACL-Reason")),
            (409, None)
        );
    }

    let refusal = nobody.send("PUT", "/v1/acl/bootstrap", "").text();
    let index: String = refusal.chars().filter(char::is_ascii_digit).collect();
    for (content, status) in [
        ("1", 403),
        (&format!("\u{feff}{index}\r\n"), 200),
        (&index, 403),
    ] {
        std::fs::write(dir.path().join("acl-bootstrap-reset"), content).unwrap();
        assert_eq!(nobody.put("/v1/acl/bootstrap", &json!({})), status);
    }
}

#[test]
fn archives_have_the_tokens_in_both_formats() {
    let (_agent, root) = closed("");
    let dir = temp_dir();
    let issuer = Issuer::new();
    issuer.trust(&root);
    let user = root.grant(r#"key "a" { policy = "write" }"#);
    user.write("/v1/kv/a", &json!(1));
    let template = json!({ "TemplateName": "builtin/node", "TemplateVariables": { "Name": "a" } });
    root.token(&json!({ "ExpirationTTL": "1h", "TemplatedPolicies": [template] }));
    let snapshot = |at: &User, words: &[&str]| {
        let mut command = program(&[&["snapshot"], words, &["file"]].concat());
        command
            .env("CONSUL_HTTP_ADDR", at.http.to_string())
            .env("CONSUL_HTTP_TOKEN", ROOT);
        assert!(
            command.current_dir(&dir).output().unwrap().status.success(),
            "{words:?}"
        );
    };
    for (save, restore, is_whole) in [
        (&["save"][..], &["restore"][..], true),
        (
            &["save", "-format=consul"],
            &["restore", "-only=acl"],
            false,
        ),
    ] {
        let (_agent, other) = closed("");
        snapshot(&root, save);
        snapshot(&other, restore);
        let is_same = |path: &str| parsed(&root.get(path)) == parsed(&other.get(path));
        assert!(is_same("/v1/acl/tokens") && is_same("/v1/acl/policies"));
        assert_eq!(is_same("/v1/connect/ca/roots"), is_whole);
        assert_eq!(
            other.with(&user.secret).get("/v1/kv/a").status,
            if is_whole { 200 } else { 404 }
        );
        assert_eq!(issuer.login(&other, &json!({})).status, 200);
        assert_eq!(other.put("/v1/acl/bootstrap", &json!({})), 403);
    }
    // A cluster without access control does not hand them out.
    let open = AgentCommand::dev(program_path()).start().unwrap();
    snapshot(&User::of(&open, ""), &["restore"]);
    snapshot(&User::of(&open, ""), &["save"]);
    let rows = program(&["snapshot", "inspect", "file"])
        .current_dir(&dir)
        .output()
        .unwrap()
        .stdout;
    let rows = String::from_utf8_lossy(&rows);
    assert!(
        rows.contains("KVS") && !rows.contains("ACL") && !rows.contains("ConnectCA"),
        "{rows}"
    );
}

#[test]
fn a_service_whose_token_is_gone_is_named() {
    let (_agent, root) = closed("");
    let web = root.grant(r#"service "web" { policy = "write" }"#);
    web.write("/v1/agent/service/register", &json!({ "Name": "web" }));
    let check = json!({ "CheckID": "_node_maintenance", "ServiceID": "web" });
    let of_node = json!({ "Node": "node1", "SkipNodeUpdate": true, "Check": check });
    assert_eq!(web.put("/v1/catalog/register", &of_node), 403);
    let places = ["/v1/agent/why/service/web", "/v1/acl/usage"];
    places
        .iter()
        .for_each(|path| root.await_text(path, "service web", false));
    root.narrow(&web);
    places
        .iter()
        .for_each(|path| root.await_text(path, "service web", true));
}

#[test]
fn why_applies_the_permissions_of_the_dns_token() {
    let command = AgentCommand::dev(program_path()).config(CLOSED);
    let agent = command.start().unwrap();
    let root = User::of(&agent, ROOT);
    let web = json!({ "Node": "far", "Address": "127.0.0.2", "Service": { "Service": "web" } });
    root.write("/v1/catalog/register", &web);

    let check = |problem: Option<&str>| {
        let why = parsed(&root.get("/v1/agent/why/service/web"));
        let instance = &why["Instances"][0];
        assert_eq!(instance["Passing"]["In"], true, "{why}");
        assert_eq!(instance["DNS"]["In"], problem.is_none(), "{why}");
        if let Some(problem) = problem {
            let reason = text(&instance["DNS"]["Reasons"][0]["Why"]);
            assert!(reason.contains(problem), "{reason}");
            assert!(reason.contains("acl set-agent-token dns"), "{reason}");
        }
        let addresses = resolve(command.dns(), "web.service.consul").unwrap_or_default();
        assert_eq!(addresses.is_empty(), problem.is_some(), "{why}");
    };
    check(Some(
        r#"DNS token may not read the service "web" or the node "far"."#,
    ));

    let of_service = root.grant(r#"service "web" { policy = "read" }"#);
    let of_node = root.grant(r#"node "far" { policy = "read" }"#);
    let of_both = root.token(&json!({ "TemplatedPolicies": [{ "TemplateName": "builtin/dns" }] }));
    let unknown = root.with("unknown");
    for (slot, user, problem) in [
        // DNS uses the default token until it has one of its own.
        ("default", &of_both, None),
        ("dns", &of_service, Some(r#"not read the node "far"."#)),
        ("dns", &of_node, Some(r#"not read the service "web"."#)),
        (
            "dns",
            &unknown,
            Some("does not know this agent's DNS token"),
        ),
        ("dns", &of_both, None),
    ] {
        let path = format!("/v1/agent/token/{slot}");
        root.write(&path, &json!({ "Token": user.secret }));
        check(problem);
    }
}

#[test]
fn dns_and_load_balancers_follow_their_token_at_once() {
    let instance = closed("").0;
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let command = AgentCommand::dev(program_path())
        .config(CLOSED)
        .config(&format!(
            r#"load_balancer {{ service = "web", listen = "{address}" }}"#
        ));
    let agent = command.start().unwrap();
    let root = User::of(&agent, ROOT);
    let web = json!({ "Name": "web", "Port": instance.http.port() });
    root.write("/v1/agent/service/register", &web);
    let finds = |is_found: bool, change: &dyn Fn()| {
        // A query that begins just after a change of permissions waits for the next one.
        let works = || {
            change();
            let addresses = resolve(command.dns(), "web.service.consul").unwrap_or_default();
            assert_eq!(addresses.len(), usize::from(is_found));
            Ok(request(address, "GET", "/v1/status/leader", &[], None)?.status == 200)
        };
        wait_until_equal("the load balancer", &is_found, works).unwrap();
    };
    let use_token =
        |user: &User| drop(root.write("/v1/agent/token/dns", &json!({ "Token": user.secret })));
    let blind = root.grant(r#"node_prefix "" { policy = "read" }"#);
    let narrow = |dns: &User| {
        let name = uuid::Uuid::new_v4();
        let rules = format!(r#"key "{name}" {{ policy = "read" }}"#);
        root.write("/v1/acl/policy", &json!({ "Name": name, "Rules": rules }));
        let token = json!({ "Policies": [{ "Name": name }] });
        root.write(&format!("/v1/acl/token/{}", dns.accessor()), &token);
    };
    let delete =
        |dns: &User| drop(root.send("DELETE", &format!("/v1/acl/token/{}", dns.secret), ""));
    finds(false, &|| ());
    for end in [
        &(|_: &User| use_token(&blind)) as &dyn Fn(&User),
        &narrow,
        &delete,
    ] {
        let dns = root.token(&json!({ "TemplatedPolicies": [{ "TemplateName": "builtin/dns" }] }));
        (0..3).for_each(|_| finds(true, &|| use_token(&dns)));
        finds(false, &|| end(&dns));
    }
    finds(true, &|| use_token(&root));
}

#[test]
fn a_caller_without_rights_writes_nothing_to_the_log() {
    let (_agent, root) = closed("");
    let index_of_a_write = |value: u8| {
        root.write("/v1/kv/a", &json!(value));
        root.get("/v1/kv/a").index()
    };
    let before = index_of_a_write(1);
    let nobody = root.with("");
    for _ in 0..50 {
        let path = format!("/v1/session/destroy/{}", uuid::Uuid::new_v4());
        assert_eq!(nobody.put(&path, &Value::Null), 200);
        assert_eq!(nobody.put("/v1/acl/bootstrap", &json!({})), 403);
    }
    assert!(index_of_a_write(2) < before + 25);
}
