//! What the operator of the drill does.

use std::time::{Duration, Instant};

use serde_json::json;
use tribune_testkit::{Signal, wait_until, wait_until_equal};

use super::promises::{self, assert_lacks, version_on};
use super::site::{BAD, CANARY, Site, word_after};
use crate::access_control::login::Issuer;
use crate::kv::{assert_has, finish, replay};

pub const PUSH: &str = "kv push -yes -delete app/ source";

/// A wait that succeeds proves that the files are there.
pub fn push(site: &mut Site) {
    site.version = site.new_version("good");
    site.run(0, &format!("{PUSH} -wait"));
    assert_applied(site);
}

#[track_caller]
pub fn assert_applied(site: &Site) {
    for host in site.agents.keys() {
        assert_eq!(
            version_on(site, *host).expect("one version"),
            site.version,
            "on {host}"
        );
    }
}

/// The push waits for a paused node while somebody undoes it.
pub fn bad_push(site: &mut Site) {
    site.avoid(CANARY);
    site.new_version(BAD);
    site.running[&CANARY].pause().expect("it runs");
    let push = site.spawn(&format!("{PUSH} -wait"));
    site.await_output("kv applied app/", BAD);
    push.pause().expect("it runs");
    site.run(0, "kv undo -yes app/");
    site.running[&CANARY].signal(Signal::CONT).expect("it runs");
    promises::check(site);
    push.signal(Signal::CONT).expect("it runs");
    finish(push, 2);
}

pub fn rival_push(site: &mut Site) {
    let seen = site
        .send(site.entry, "GET", "kv/app/?recurse", "")
        .expect("the keys")
        .index();
    push(site);
    for route in ["dry-run/kv-push", "kv-push"] {
        site.put(
            409,
            &format!("{route}/app/?cas={seen}"),
            r#"[{"Key":"app/rival"}]"#,
        );
    }
}

pub fn steps(site: &mut Site) {
    site.version = site.new_version("good");
    site.run(0, &format!("{PUSH} -wait -percent=1,100 -hold=100ms"));
    assert_applied(site);
}

pub fn bad_steps(site: &mut Site) {
    site.new_version(BAD);
    let percent = [1, 100][site.draw(2)];
    assert_has(
        &site.run(2, &format!("{PUSH} -wait -percent={percent}")),
        BAD,
    );
    site.put(409, "kv-undo/app/", "");
    // This token may read the keys, but no node.
    let steps = site.run(
        0,
        &format!("kv steps -format=json -token={} app/", site.agents[&CANARY]),
    );
    [BAD, "n11"]
        .iter()
        .for_each(|hidden| assert_lacks(&steps, hidden));
    site.run(0, "kv purge -yes app/");
    assert_lacks(&site.run(0, "kv steps app/"), BAD);
}

pub fn undo(site: &mut Site) {
    let before = site.version.clone();
    push(site);
    site.run(0, "kv undo -yes -wait app/");
    site.version = before;
    assert_applied(site);
}

/// Two spaces stand for an empty variable.
pub fn slips(site: &mut Site) {
    push(site);
    std::fs::create_dir_all(site.path("empty")).expect("a folder");
    for line in [
        "kv push -yes -delete app/ empty",
        "kv push -yes -delete / source",
        "kv limits  -history=1",
        "kv limits -history=0",
        "kv undo -yes  -recurse",
        "kv purge -yes -recurse",
    ] {
        assert_has(&site.run(1, line), "-all");
    }
    for path in [
        "snapshot?prefx=app/",
        "kv-purge/?recurse=false",
        "kv/app/top?dry-run",
    ] {
        site.put(400, path, "");
    }
}

pub fn purge(site: &mut Site) {
    for key in ["secret/password", "vault/core"] {
        let [old, new] = [(); 2].map(|()| format!("secret-{}", site.draw(1 << 30)));
        let from = site
            .send(site.entry, "GET", "kv/?keys", "")
            .expect("an index")
            .index();
        [&old, &new]
            .iter()
            .for_each(|value| site.put(200, &format!("kv/{key}"), value));
        if key.starts_with("secret") {
            site.run(0, "kv purge -yes secret/");
        }
        // The feed may come from a follower, which must have the purge.
        site.get(site.entry, &format!("kv/{key}")).expect("the key");
        let query = format!("topic=key:{key}&from={from}&token={}", site.token);
        let events = replay((site.address(site.entry), 8500).into(), &query, &new);
        assert_lacks(&events.expect("the feed"), &old);
        site.purged.push(old);
    }
}

pub fn backup(site: &mut Site) {
    let file = format!("{}.snap", site.backups.len());
    site.run(0, &format!("snapshot save {file}"));
    site.backups.push((file, site.version.clone()));
}

pub fn any_backup(site: &mut Site) -> (String, String) {
    let number = site.draw(site.backups.len());
    site.backups[number].clone()
}

/// With a token that no backup has. Half of the time, the operator goes back afterwards.
pub fn restore(site: &mut Site) {
    let token = site.run(0, "acl token create -policy-name=global-management");
    site.token = word_after(&token, "SecretID:");
    let (file, version) = any_backup(site);
    let dry_run = format!("snapshot restore -dry-run {file}");
    assert_has(&site.run(0, &dry_run), &word_after(&token, "AccessorID:"));
    let output = site.run(0, &format!("snapshot restore {file}"));
    super::datacenter::allow_differences(site, true);
    let before = std::mem::replace(&mut site.version, version);
    if site.draw(2) == 0 {
        promises::check(site);
        site.run(
            0,
            &format!(
                "snapshot restore {}",
                word_after(&output, "tribune snapshot restore")
            ),
        );
        site.version = before;
    }
}

pub fn restore_prefix(site: &mut Site) {
    let (file, version) = any_backup(site);
    site.run(0, &format!("snapshot restore -prefix=app/ {file}"));
    site.version = version;
}

pub fn rotate(site: &mut Site) {
    site.put(200, "operator/certificates/rotate", "");
}

pub fn replace_server(site: &mut Site) {
    let host = site.any_server();
    site.avoid(host);
    site.wipe(host);
    site.boot(host);
    push(site);
    wait_until("its data", || site.get(host, "kv/app/top").map(drop)).expect("in time");
}

/// Its block gets a token of its own.
pub fn add_agent(site: &mut Site) {
    let host = site.agents.keys().last().map_or(CANARY, |last| last + 1);
    let token = word_after(
        &site.run(0, "acl token create -policy-name=reader"),
        "SecretID:",
    );
    site.agents.insert(host, token);
    site.boot(host);
}

/// As the refusal of its name says.
pub fn reinstall_agent(site: &mut Site) {
    let host = site.any_agent();
    site.avoid(host);
    site.wipe(host);
    site.boot(host);
    site.running
        .get_mut(&host)
        .expect("it runs")
        .wait_for_log("operator readmit")
        .expect("a refusal");
    site.await_output(&format!("operator readmit n{host}"), "gets a new token");
}

/// Nodes that may read only some of their keys keep all of their files.
pub fn narrow_token(site: &mut Site) {
    let allow = |prefix: &str| {
        let rules = json!({ "key_prefix": { prefix: { "policy": "read" } } });
        site.run(0, &format!("acl policy update -name=reader -rules={rules}"));
    };
    allow("app/common/");
    site.await_output("kv applied app/", "\n0 of ");
    assert_applied(site);
    allow("app/");
}

/// The token of a login works at another agent, until its method is deleted.
pub fn login(site: &mut Site) {
    let issuer = Issuer::new();
    let config = json!({ "JWTValidationPubKeys": [issuer.0.public_key_pem()] });
    site.put(
        200,
        "acl/auth-method",
        &json!({ "Name": "m", "Type": "jwt", "Config": config }).to_string(),
    );
    site.run(
        0,
        "acl binding-rule create -method=m -bind-type=policy -bind-name=reader",
    );
    std::fs::write(site.path("jwt"), issuer.sign("ES256", &json!({}))).expect("a file");
    site.run(
        0,
        "login -method=m -bearer-token-file=jwt -token-sink-file=login.token",
    );
    site.avoid(site.entry);
    let read = "kv get -token-file=login.token app/top";
    assert_has(&site.run(0, read), &site.version);
    site.run(0, "acl auth-method delete -name=m");
    site.await_output(read, "ACL not found");
}

/// Each agent learns the token, and a backup has it. It expires during later steps.
pub fn expiring_token(site: &mut Site) {
    let token = word_after(
        &site.run(0, "acl token create -policy-name=reader -expires-ttl=1m"),
        "SecretID:",
    );
    site.expiring
        .push((token.clone(), Instant::now() + Duration::from_secs(61)));
    let hosts: Vec<_> = site.running.keys().copied().collect();
    wait_until_equal("the token works", &hosts, || {
        promises::hosts_that_accept(site, &token)
    })
    .expect("in time");
    backup(site);
}

pub fn renew_certificate(site: &mut Site) {
    site.entry = site.any_server();
    let folder = format!("out/server-{}", site.address(site.entry)).replace('.', "-");
    std::fs::remove_file(site.path(&folder).join("secrets/server.pem")).expect("a file");
    assert_has(&site.run(0, "setup -out=out"), "renewed");
    site.run(0, "reload");
}
