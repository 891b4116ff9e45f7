//! What Consul does not have: answers from all datacenters and from nearby, copies of keys, watches
//! of queries, and the commands for operators.

use super::*;
use crate::kv::{assert_has, column};
use crate::stop;

/// What `why datacenter dc2` prints for a secondary whose links all work.
const ALL_LINKS_WORK: &str = "\
dc1 to dc2
  gossip:      ok
  port:        ok
  TLS name:    ok
  key:         ok
  primary:     ok
  token:       ok
  replication: not used
dc2 to dc1
  gossip:      ok
  port:        ok
  TLS name:    ok
  key:         ok
  replication: ok
";

/// Replaces each lag with `N`: it grows while a copy fails.
fn without_lags(output: &str) -> String {
    let parts = output
        .split(" s behind")
        .map(|part| part.trim_end_matches(char::is_numeric));
    Vec::from_iter(parts).join("N s behind")
}

#[test]
fn one_answer_from_all_datacenters_names_the_silent_ones() {
    let sites = Sites::start("dc2", "");
    sites.register("dc1", 1, json!({}));
    sites.await_link();
    let path = "/v1/health/service/db?dc=*";
    let index = sites.ask("GET", path, "").index();
    let waiting = sites
        .client
        .connect()
        .unwrap()
        .begin_get(&format!("{path}&token=root&index={index}"))
        .unwrap();
    sites.register(
        "dc2",
        2,
        json!({ "Check": { "Name": "c", "Status": "passing" } }),
    );
    let both = waiting().unwrap();
    ["192.0.2.1", r#""Address":"198.51.100.2""#]
        .iter()
        .for_each(|it| assert_has(&both.text(), it));
    assert_eq!(both.header("X-Tribune-Unanswered-Datacenters"), None);
    let checks = eventually(
        sites.client.http,
        "root",
        "GET",
        "/v1/health/node/n2?dc=*",
        "",
    );
    assert_eq!(column(&checks, "Datacenter"), ["dc2"]);
    assert_eq!(
        send(sites.client.http, "", "GET", path, "").unwrap().text(),
        "[]"
    );
    assert_eq!(sites.ask("PUT", "/v1/kv/a?dc=*", "").status, 400);
    let found = sites.lookup("db.service.all.consul SRV");
    ["addr.dc2.consul", "192.0.2.1", "198.51.100.2"]
        .iter()
        .for_each(|it| assert_has(&found, it));

    sites.far.process.pause().unwrap();
    let partial = sites
        .command("catalog nodes", "-service=db -datacenter=*")
        .unwrap_err();
    ["192.0.2.1", "the token: dc2"]
        .iter()
        .for_each(|it| assert_has(&partial, it));
    let found = sites.lookup("db.service.all.consul A");
    ["192.0.2.1", "unanswered=dc2"]
        .iter()
        .for_each(|it| assert_has(&found, it));
    assert_has(&sites.lookup("unknown.service.all.consul A"), "SERVFAIL");

    stop(sites.home);
    let home = sites.home_command.start().unwrap();
    await_text(home.http, "root", path, "192.0.2.1");
    assert_has(
        send(home.http, "root", "GET", path, "")
            .unwrap()
            .header("X-Tribune-Unanswered-Datacenters")
            .unwrap(),
        "dc2",
    );
}

#[test]
fn a_watched_query_follows_its_failover_to_other_services_and_datacenters() {
    let sites = Sites::start("dc2", "");
    let targets = json!([{ "Service": "spare" }, { "Datacenter": "dc2" }]);
    let service = json!({ "Service": "db", "Failover": { "Targets": targets } });
    let query = json!({ "Name": "q", "Token": "root", "Service": service });
    eventually(
        sites.client.http,
        "root",
        "POST",
        "/v1/query",
        &query.to_string(),
    );
    let mut index = sites.ask("GET", "/v1/query/q/execute?watch", "").index();
    for (datacenter, host, name) in [("dc2", 1, "db"), ("dc1", 2, "spare"), ("dc1", 3, "db")] {
        // Without a token, the agent cannot see the instances that it waits for.
        let path = format!("/v1/query/q/execute?watch&wait=25s&index={index}");
        let waiting = sites.client.connect().unwrap().begin_get(&path).unwrap();
        sites.ask("GET", "/v1/query/q/execute", "").good().unwrap();
        sites.register(datacenter, host, json!({ "Service": { "Service": name } }));
        let answer = waiting().unwrap();
        let result: Value = serde_json::from_str(&answer.text()).unwrap();
        assert_eq!(
            [&result["Datacenter"], &result["Service"]],
            [datacenter, name]
        );
        assert_eq!(result["Nodes"][0]["Node"]["Node"], format!("n{host}"));
        index = answer.index();
    }
    assert_has(
        &sites.command("watch", "-type=query -name=q").unwrap(),
        "192.0.2.3",
    );
    sites.await_link();
    assert_has(
        &sites.command("watch", "-type=nodes -datacenter=*").unwrap(),
        "198.51.100.1",
    );
}

#[test]
fn keys_are_copied_and_a_push_waits_for_the_nodes_of_all_datacenters() {
    let files = temp_dir();
    let sync = format!(
        r#"sync {{ prefix = "app/" folder = {:?} token = "root" }}"#,
        files.path().join("app")
    );
    let sites = Sites::start(
        "dc2",
        &format!(r#"{SECONDARY} {sync} kv_replication = {{ "app/" = "dc1" }}"#),
    );
    let source = sites.folder.path().join("source");
    let far = sites.far.http;
    std::fs::create_dir(&source).unwrap();
    await_text(far, "root", "/v1/kv/app/?applied", "current");
    for (name, other) in [("a", "b"), ("b", "a")] {
        std::fs::write(source.join(name), name).unwrap();
        let _ = std::fs::remove_file(source.join(other));
        let output = sites.command("kv push", "-yes -delete -wait -all-datacenters app/ source");
        assert_has(&output.unwrap(), "1 of 1 node has it");
        assert!(
            files.path().join("app").join(name).exists()
                && !files.path().join("app").join(other).exists()
        );
    }
    for (words, why) in [
        ("other/", "No datacenter copies"),
        ("-datacenter=dc2 app/", "from dc1"),
    ] {
        let words = format!("-dry-run -wait -all-datacenters {words} source");
        assert_has(&sites.command("kv push", &words).unwrap_err(), why);
    }
    assert_eq!(
        send(far, "root", "PUT", "/v1/kv/app/b", "a local change")
            .unwrap()
            .status,
        409
    );
    await_text(far, "root", "/v1/kv/app/b", r#""Yg==""#);
    await_text(
        far,
        "root",
        "/v1/kv/app/b?history",
        "copied from datacenter dc1",
    );
    ["", "mesh entries", "app/"]
        .iter()
        .for_each(|prefix| sites.await_copy(prefix, is_current));
    assert!(
        !send(far, "", "GET", "/v1/operator/datacenters", "")
            .unwrap()
            .text()
            .contains("app/")
    );
    let tables = sites.command("operator datacenters", "").unwrap();
    let (_, copies) = tables.split_once("\n\n").expect(&tables);
    assert_eq!(
        Vec::from_iter(copies.lines().map(str::trim_end)),
        [
            "Datacenter  Copies               From  Lag    Error",
            "dc2         tokens and policies  dc1   0.0 s",
            "dc2         mesh entries         dc1   0.0 s",
            "dc2         app/                 dc1   0.0 s",
        ]
    );
    assert_eq!(
        sites.command("why datacenter", "dc2").unwrap(),
        ALL_LINKS_WORK
    );

    // A token that sees no keys must not look like a source without any.
    eventually(
        far,
        "root",
        "PUT",
        "/v1/agent/token/replication",
        r#"{"Token":""}"#,
    );
    for prefix in ["", "mesh entries", "app/"] {
        sites.await_copy(prefix, |copy| {
            copy["Error"].as_str().is_some_and(|why| !why.is_empty())
        });
    }
    eventually(sites.home.http, "root", "PUT", "/v1/kv/app/c", "");
    let broken = "  replication: broken
    tokens and policies, N s behind: acl.tokens.replication is not set
    mesh entries, N s behind: the source datacenter refuses acl.tokens.replication: Permission \
     denied: anonymous token lacks permission 'operator:write'. The anonymous token is used \
     implicitly when a request does not specify a token.
    app/, N s behind: the source datacenter refuses acl.tokens.replication: Permission denied: \
     anonymous token lacks permission 'key:read' on \"app/\". The anonymous token is used \
     implicitly when a request does not specify a token.
Broken: replication from dc2 to dc1
";
    let why = sites.command("why datacenter", "dc2").unwrap_err();
    assert_eq!(
        without_lags(&why),
        ALL_LINKS_WORK.replace("  replication: ok\n", broken)
    );
    let output = sites.command(
        "kv push",
        "-yes -wait -timeout=1s -all-datacenters app/ source",
    );
    assert_has(&output.unwrap_err(), "app/c is not copied");
    keeps_its_keys_when_the_source_loses_its_data(sites);
}

/// That happens while the copy's server is down.
fn keeps_its_keys_when_the_source_loses_its_data(sites: Sites) {
    let Sites {
        folder,
        home,
        far,
        home_command,
        far_command,
        ..
    } = sites;
    home.process.kill();
    stop(far);
    std::fs::remove_dir_all(folder.path().join("home")).expect("its data");
    let home = home_command.start().expect("an agent");
    eventually(home.http, "root", "PUT", "/v1/kv/app/new", "");
    let far = far_command.start().expect("an agent");
    await_text(
        far.http,
        "root",
        "/v1/operator/datacenters",
        "has lost its data",
    );
    send(far.http, "root", "GET", "/v1/kv/app/b", "")
        .and_then(|it| it.good())
        .expect("the key");
}

#[test]
fn a_circle_of_copies_is_refused_and_loses_no_key() {
    let copy =
        |prefix, source| format!(r#"{SECONDARY} kv_replication = {{ "{prefix}" = "{source}" }}"#);
    let Sites {
        folder: _folder,
        home,
        far,
        home_command,
        ..
    } = Sites::start("dc2", &copy("app/", "dc1"));
    eventually(home.http, "root", "PUT", "/v1/kv/app/part/a", "");
    stop(home);
    let home = home_command
        .config(&copy("app/part/", "dc2"))
        .start()
        .unwrap();
    await_text(
        far.http,
        "root",
        "/v1/operator/datacenters",
        "copies these keys from this one",
    );
    assert_eq!(
        send(home.http, "root", "PUT", "/v1/kv/app/part/b", "")
            .unwrap()
            .status,
        409
    );
    send(home.http, "root", "GET", "/v1/kv/app/part/a", "")
        .unwrap()
        .good()
        .unwrap();
}

#[test]
fn a_token_of_one_datacenter_rotates_its_key_and_serves_dns_without_losing_the_other() {
    let sites = Sites::start("dc2", "");
    let client = sites.client.http;
    let manager = r#"{"Policies":[{"Name":"global-management"}]}"#;
    let token = eventually(client, "root", "PUT", "/v1/acl/token", manager);
    let secret = token["SecretID"].as_str().unwrap();
    sites.register("dc2", 1, json!({}));
    let query = r#"{"Name":"q","Service":{"Service":"db"}}"#;
    eventually(client, "root", "POST", "/v1/query?dc=dc2", query);
    eventually(
        client,
        "root",
        "PUT",
        "/v1/agent/token/dns",
        &json!({ "Token": secret }).to_string(),
    );
    assert_has(&sites.lookup("q.query.dc2.consul A"), "NXDOMAIN");

    for (method, key) in [("POST", NEW_KEY), ("PUT", NEW_KEY), ("DELETE", OLD_KEY)] {
        eventually(
            client,
            secret,
            method,
            "/v1/operator/keyring",
            &json!({ "Key": key }).to_string(),
        );
    }
    stop(sites.far);
    let far = sites.far_command.start().unwrap();
    await_text(
        far.http,
        "root",
        "/v1/operator/keyring?local-only=true",
        OLD_KEY,
    );
    eventually(client, "root", "PUT", "/v1/kv/a?dc=dc2", "");
    eventually(far.http, "root", "PUT", "/v1/kv/a?dc=dc1", "");
}

#[test]
fn a_second_primary_is_reported_and_only_a_dead_datacenter_is_removed() {
    let mut sites = Sites::start("dc2", "");
    sites
        .home
        .process
        .wait_for_log("there are several primary datacenters")
        .unwrap();
    let broken = "primary:     broken
    the primary of dc1 is dc1, and that of dc2 is dc2: set the same primary_datacenter and \
     acl.enabled on all servers, or choose one with `tribune operator promote`";
    assert_has(
        &sites.command("operator datacenters", "").unwrap(),
        "the primary is disputed",
    );
    await_text(
        sites.home.http,
        "root",
        "/v1/agent/metrics",
        r#"primary_disputed","Value":1"#,
    );
    await_text(
        sites.home.http,
        "root",
        "/v1/status/problems",
        r#""primary-disputed""#,
    );
    let links = ALL_LINKS_WORK
        .replace("primary:     ok", broken)
        .replace("replication: ok", "replication: not used");
    let why = sites.command("why datacenter", "dc2").unwrap_err();
    assert_eq!(why, links + "Broken: primary from dc1 to dc2\n");
    let unknown = "dc1 to dc3
  gossip:      broken
    node1 knows no server of dc3. Check the name, and set retry_join_wan
Broken: gossip from dc1 to dc3
";
    assert_eq!(sites.command("why datacenter", "dc3").unwrap_err(), unknown);
    for (name, why) in [
        ("dc1", "own datacenter"),
        ("dc2", "is alive"),
        ("dc3", "no such"),
    ] {
        assert_has(
            &sites
                .command("operator remove-datacenter", name)
                .unwrap_err(),
            why,
        );
    }

    // Only from here on: such quick probes also take a server on a busy machine for failed.
    let quick = r#"gossip_wan { probe_interval = "200ms" probe_timeout = "100ms" }"#;
    let Sites {
        folder,
        home,
        far,
        far_command,
        ..
    } = sites;
    stop(far);
    let far = far_command.config(quick).start().unwrap();
    eventually(far.http, "root", "GET", "/v1/catalog/nodes?dc=dc1", "");
    home.process.kill();
    let at = format!("-http-addr={} -token=root dc1", far.http);
    let why = try_run(folder.path(), &format!("why datacenter {at}")).unwrap_err();
    assert_has(&why, "port from dc2 to dc1");
    let remove = || Ok(try_run(folder.path(), &format!("operator remove-datacenter {at}")).is_ok());
    wait_until_equal("the removal", &true, remove).unwrap();
    await_text(far.http, "", "/v1/catalog/datacenters", r#"["dc2"]"#);
}

/// The procedure of the manual.
#[test]
fn the_primary_can_be_moved() {
    let sites = Sites::start("dc2", SECONDARY);
    // Before its first copy, a secondary keeps new tokens to itself.
    sites.await_copy("", is_current);
    let manager = r#"{"Policies":[{"Name":"global-management"}]}"#;
    let [kept, deleted] =
        [(); 2].map(|()| eventually(sites.far.http, "root", "PUT", "/v1/acl/token", manager));
    // The first step of the manual.
    sites.await_copy("", is_current);
    let Sites {
        folder: _folder,
        home,
        far,
        home_command,
        far_command,
        ..
    } = sites;
    let moved = SECONDARY.replace("dc1", "dc2");
    stop(far);
    let far = far_command.config(&moved).start().unwrap();
    stop(home);
    let home = home_command.config(&moved).start().unwrap();
    await_text(
        home.http,
        "",
        "/v1/acl/replication",
        r#""Running":true,"SourceDatacenter":"dc2""#,
    );

    let secret = kept["SecretID"].as_str().unwrap();
    let path = format!("/v1/acl/token/{}", deleted["AccessorID"].as_str().unwrap());
    eventually(home.http, secret, "DELETE", &path, "");
    [&far, &home]
        .iter()
        .for_each(|agent| await_text(agent.http, secret, &path, "ACL not found"));
    assert_eq!(
        send(far.http, "", "PUT", "/v1/acl/bootstrap", "")
            .unwrap()
            .status,
        403
    );
    home.process.kill();
    eventually(
        far.http,
        secret,
        "PUT",
        "/v1/acl/policy",
        r#"{"Name":"without-dc1"}"#,
    );
}

#[test]
fn balancers_and_the_feed_use_the_wan_addresses_of_another_datacenter() {
    let port = tribune_testkit::free_port();
    let block = format!(
        r#"load_balancer {{ service = "db" datacenter = "dc1" listen = "127.0.0.1:{port}"
        allow_on_server = true }}
        translate_wan_addrs = true acl {{ tokens {{ dns = "root" }} }}"#
    );
    let sites = Sites::start("dc2", &block);
    let service = json!({ "Service": "db", "Port": sites.home.http.port(), "Tags": ["ZW5k"] });
    sites.register(
        "dc1",
        1,
        json!({ "TaggedAddresses": { "wan": "127.0.0.1" }, "Service": service }),
    );
    await_text(
        ([127, 0, 0, 1], port).into(),
        "",
        "/v1/catalog/datacenters",
        r#"["dc1","dc2"]"#,
    );
    // The tag is "end" in base64.
    let events = crate::kv::replay(sites.far.http, "topic=service:db&dc=dc1&token=root", "end");
    assert_has(&events.unwrap(), r#""Node":"n1","Address":"127.0.0.1""#);
    assert_has(
        &sites
            .command("why service", "-datacenter=dc2 consul")
            .unwrap(),
        "DNS:     in",
    );
}

#[test]
fn dns_prefers_the_zone_of_the_caller_and_ignores_a_mass_failure() {
    let config = r#"dns_config { prefer_zone = true udp_answer_limit = 4 }
        locality { region = "eu" zone = "a" }"#;
    let data = temp_dir();
    let server = AgentCommand::dev(program_path());
    let command = AgentCommand::client(
        program_path(),
        "client",
        data.path(),
        std::slice::from_ref(&server),
    );
    let command = command.config(config);
    let _server = server.start().unwrap();
    let agent = command.start().unwrap();
    await_text(agent.http, "", "/v1/catalog/nodes", "client");
    let set = |host: u8, zone: &str, check: &str, status: &str| {
        let node = json!({
            "Node": format!("n{host}"), "Address": format!("127.0.0.{host}"),
            "Locality": { "Region": if zone == "far" { "us" } else { "eu" }, "Zone": zone },
            "Service": { "Service": "db", "Meta": { "panic-threshold": "50" } },
            "Check": { "Name": check, "Status": status },
        });
        agent
            .put("/v1/catalog/register", &node.to_string())
            .unwrap();
    };
    let hosts = |options: &str| {
        let found = dig(command.dns(), &format!("db.service.consul A{options}"))
            .unwrap()
            .join("\n")
            + "\n";
        (2..6)
            .filter(|host| found.contains(&format!("A 127.0.0.{host}\n")))
            .collect::<Vec<_>>()
    };
    [(2, "a"), (3, "b"), (4, "far"), (5, "far")]
        .iter()
        .for_each(|(host, zone)| set(*host, zone, "c", "passing"));
    let expect =
        |wanted: &[u8]| wait_until_equal("DNS", &wanted.to_vec(), || Ok(hosts(""))).unwrap();
    expect(&[2]);
    let zone_notes = || {
        let why = agent.get("/v1/agent/why/service/db").unwrap();
        why.matches(r#"not for callers in zone \"a\" of region \"eu\""#)
            .count()
    };
    assert_eq!(zone_notes(), 3);
    assert_eq!(hosts(" +subnet=192.0.2.9/32"), [2]);
    let caller =
        json!({ "Node": "caller", "Address": "192.0.2.1", "Locality": { "Region": "us" } });
    agent
        .put("/v1/catalog/register", &caller.to_string())
        .unwrap();
    assert_eq!(
        [hosts(" +subnet=192.0.2.1/32"), hosts("")],
        [vec![4, 5], vec![2]]
    );
    set(2, "a", "c", "critical");
    expect(&[3]);
    assert_eq!(zone_notes(), 2);
    set(3, "b", "c", "critical");
    expect(&[4, 5]);
    set(4, "far", "c", "critical");
    expect(&[2, 3, 4, 5]);
    assert_eq!(zone_notes(), 0);
    assert_has(
        &agent.get("/v1/agent/why/service/db").unwrap(),
        "1 of 4 instances pass",
    );
    set(2, "a", "_node_maintenance", "critical");
    expect(&[3, 4, 5]);
}
