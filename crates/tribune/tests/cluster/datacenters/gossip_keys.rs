//! `keyring -use` and `-remove` change nothing unless every datacenter can follow.

use super::plain::PlainSites;
use super::*;
use crate::kv::assert_has;
use crate::stop;

/// Runs the command, which must fail with this cause and leave the keys of `east` as they are.
fn assert_refused(sites: &PlainSites, east: &Agent, words: &str, cause: &str) {
    let keys = || {
        let file = |pool| {
            sites
                .folder
                .path()
                .join(format!("east-1/gossip-keys-{pool}.json"))
        };
        ["lan", "wan"].map(|pool| std::fs::read_to_string(file(pool)).expect("saved keys"))
    };
    let before = keys();
    let error = sites
        .command(east, "keyring", words)
        .expect_err("a refusal");
    [cause, "\nNothing was changed", "remove-datacenter"]
        .iter()
        .for_each(|it| assert_has(&error, it));
    assert_eq!(keys(), before);
}

#[test]
fn a_dead_datacenter_stops_a_change_of_the_key_until_it_is_removed() {
    let (sites, east) = PlainSites::start();
    let west = sites.west("west-1").start().unwrap();
    eventually(east.http, "", "GET", "/v1/catalog/nodes?dc=west", "");
    let [install, select, remove] = [("install", NEW_KEY), ("use", NEW_KEY), ("remove", OLD_KEY)]
        .map(|(a, b)| format!("-{a}={b}"));
    sites.command(&east, "keyring", &install).unwrap();
    west.process.kill();
    assert_refused(&sites, &east, &select, "west (LAN) error");

    // After a restart, a server counts those that it knew as failed.
    stop(east);
    let east = sites.east_command.start().unwrap();
    for words in [&select, &format!("-remove={NEW_KEY}")] {
        assert_refused(
            &sites,
            &east,
            words,
            "west (LAN) error: all its servers have failed",
        );
    }
    let partly = sites.command(&east, "keyring", &install).unwrap_err();
    assert_has(&partly, "The change was made in WAN, east (LAN).");

    sites
        .command(&east, "operator remove-datacenter", "west")
        .unwrap();
    for words in [select, remove] {
        sites.command(&east, "keyring", &words).unwrap();
    }
}

#[test]
fn a_running_server_that_the_wan_pool_does_not_reach_stops_a_change_of_the_key() {
    let (sites, east) = PlainSites::start();
    let first = sites.west("west-1");
    let mut second = sites.west("west-2").arg("-bootstrap-expect=0").join(&first);
    let west = first.start().unwrap();
    let cut_off = second.start().unwrap();
    let known = sites.folder.path().join("east-1/known-wan-servers.json");
    let knows_both = || {
        let text = std::fs::read_to_string(&known)?;
        Ok(text.contains("west-1") && text.contains("west-2"))
    };
    wait_until_equal("the servers on the disk", &true, knows_both).unwrap();
    eventually(
        east.http,
        "",
        "POST",
        "/v1/operator/keyring",
        &json!({ "Key": NEW_KEY }).to_string(),
    );

    // After these restarts, no server remembers west-2 as alive.
    [east, west, cut_off].into_iter().for_each(stop);
    second.ports.remove("serf_wan");
    let cut_off = second.arg("-serf-wan-port=-1").spawn().unwrap();
    let _west = first.spawn().unwrap();
    let east = sites.east_command.start().unwrap();
    await_text(
        east.http,
        "",
        "/v1/operator/datacenters",
        r#""Servers":2,"AliveServers":1"#,
    );
    eventually(east.http, "", "PUT", "/v1/kv/a?dc=west", "");
    wait_until("west-2", || cut_off.get("/v1/kv/a").map(drop)).unwrap();
    assert_refused(
        &sites,
        &east,
        &format!("-use={NEW_KEY}"),
        "WAN error: west-2.west runs, but",
    );
}

#[test]
fn a_datacenter_without_a_leader_stops_a_change_of_the_key() {
    let (sites, east) = PlainSites::start();
    sites
        .command(&east, "keyring", &format!("-install={NEW_KEY}"))
        .unwrap();
    let _west = sites
        .west("west-1")
        .arg("-bootstrap-expect=3")
        .spawn()
        .unwrap();
    await_text(
        east.http,
        "",
        "/v1/operator/datacenters",
        r#""HasLeader":false"#,
    );
    let cause = r#"west (LAN) error: No cluster leader"#;
    assert_refused(&sites, &east, &format!("-remove={NEW_KEY}"), cause);
    await_text(
        east.http,
        "",
        "/v1/status/problems",
        "datacenter-no-leader/west",
    );
}

#[test]
fn no_datacenter_changes_its_key_while_another_one_cannot() {
    let sites = Sites::start("dc2", "");
    sites.await_link();
    let home = sites.home.http;
    let far = sites.far.http;
    let manager = r#"{"Policies":[{"Name":"global-management"}]}"#;
    // Each of these tokens changes the WAN pool and its own datacenter, and skips the other one.
    let [of_home, of_far] = [home, far].map(|at| {
        let token = eventually(at, "root", "PUT", "/v1/acl/token", manager);
        token["SecretID"].as_str().unwrap().to_owned()
    });
    let route = "/v1/operator/keyring";
    let body = |key| json!({ "Key": key }).to_string();
    let in_use = || {
        let pools = eventually(home, "root", "GET", route, "");
        pools
            .as_array()
            .unwrap()
            .iter()
            .map(|pool| pool["PrimaryKeys"].clone())
            .collect::<Vec<_>>()
    };
    let before = in_use();
    eventually(home, &of_home, "POST", route, &body(NEW_KEY));
    let error = sites
        .command("keyring", &format!("-use={NEW_KEY}"))
        .unwrap_err();
    assert_has(
        &error,
        "dc2 (LAN) error: 1/1 nodes cannot follow: Requested key is not in",
    );
    let error = send(far, "root", "PUT", route, &body(NEW_KEY))
        .unwrap()
        .text();
    ["dc2 (LAN) error", "Nothing was changed"]
        .iter()
        .for_each(|it| assert_has(&error, it));
    assert_eq!(in_use(), before);

    eventually(home, &of_home, "PUT", route, &body(NEW_KEY));
    let error = sites
        .command("keyring", &format!("-remove={OLD_KEY}"))
        .unwrap_err();
    assert_has(
        &error,
        "dc2 (LAN) error: 1/1 nodes cannot follow: Removing the primary key",
    );
    assert_eq!(
        eventually(home, "root", "GET", route, "")[0]["Keys"][OLD_KEY],
        2
    );

    for method in ["POST", "PUT"] {
        eventually(far, &of_far, method, route, &body(NEW_KEY));
    }
    sites
        .command("keyring", &format!("-remove={OLD_KEY}"))
        .unwrap();
}
