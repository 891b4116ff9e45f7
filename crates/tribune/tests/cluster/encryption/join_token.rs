//! Replacing the token with which new client agents join: `setup -join-token`.

#![allow(clippy::unwrap_used, reason = "helpers of tests count as tests")]

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tribune_testkit::{Agent, command};

use super::setup::{files, folder_of, setup, start, start_client};
use crate::support::calls::{await_text, eventually, run, send, try_run};
use crate::{program_path, stop, temp_dir};

const SECRET: &str = "aaaaaaaa-2222-3333-4444-555555555555";
const OTHER_SECRET: &str = "bbbbbbbb-2222-3333-4444-555555555555";

/// Returns a secret from the settings that `setup` has saved in the directory `out`.
fn saved_secret(out: &Path, name: &str) -> String {
    let plan: Value =
        serde_json::from_slice(&fs::read(out.join("ca/setup.json")).unwrap()).unwrap();
    plan[name].as_str().unwrap().to_owned()
}

fn files_containing(folder: &Path, text: &str) -> Vec<PathBuf> {
    let mut found = files(folder);
    found.retain(|file| fs::read_to_string(file).unwrap().contains(text));
    found.sort();
    found
}

#[test]
#[cfg_attr(
    tribune_portable,
    ignore = "needs loopback addresses besides 127.0.0.1"
)]
fn a_replaced_token_is_refused_and_agents_that_have_joined_keep_working() {
    let dir = temp_dir();
    let dir = dir.path();
    let ip = |host| Ipv4Addr::new(127, 0, 26, host);
    let root = setup(dir, &[ip(31)], "").unwrap();
    let server = start(&[], &folder_of(dir, ip(31)), ip(31), &[]);
    let assert_syncs = |client: &Agent, node: &str, service: &str| {
        let body = format!(r#"{{"Name":"{service}"}}"#);
        eventually(
            client.http,
            &root,
            "PUT",
            "/v1/agent/service/register",
            &body,
        );
        await_text(
            server.http,
            &root,
            &format!("/v1/catalog/node/{node}"),
            service,
        );
    };
    let early = start_client(&[], dir, ip(32), "early");
    assert_syncs(&early, "early", "before");

    // These machines keep the configuration with the old token.
    let stale = dir.join("stale");
    fs::create_dir_all(stale.join("out/clients/secrets")).unwrap();
    for file in ["out/clients/agent.hcl", "out/clients/secrets/ca.pem"] {
        fs::copy(dir.join(file), stale.join(file)).unwrap();
    }
    let forgotten = start_client(&[], &stale, ip(33), "forgotten");
    assert_syncs(&forgotten, "forgotten", "before");

    let old_secret = saved_secret(&dir.join("out"), "new_node_token");
    let old_token = eventually(server.http, &old_secret, "GET", "/v1/acl/token/self", "");
    let accessor = old_token["AccessorID"].as_str().unwrap();
    let access = format!("-http-addr={} -token={root}", server.http);
    run(
        dir,
        &format!("acl token delete {access} -accessor-id={accessor}"),
    );
    run(
        dir,
        &format!("acl token create {access} -policy-name=tribune-new-node -secret={SECRET}"),
    );
    run(dir, &format!("setup -out=out -join-token={SECRET}"));

    let answer = send(server.http, &old_secret, "GET", "/v1/acl/token/self", "").unwrap();
    assert_eq!(answer.status, 403);
    let mut refused = start_client(&[], &stale, ip(34), "refused");
    refused
        .process
        .wait_for_log("auto_encrypt.token: ACL not found")
        .unwrap();
    assert_syncs(&start_client(&[], dir, ip(35), "late"), "late", "after");
    assert_syncs(&early, "early", "after");

    // A restart renews the certificate, with the new file as well as with the old one.
    for (agent, folder, host, node) in [
        (early, dir, 32, "early"),
        (forgotten, stale.as_path(), 33, "forgotten"),
    ] {
        stop(agent);
        let mut agent = start_client(&[], folder, ip(host), node);
        agent.process.wait_for_log("got a certificate").unwrap();
        assert_syncs(&agent, node, "restarted");
    }
}

#[test]
fn the_new_token_replaces_the_old_one_in_every_file() {
    let dir = temp_dir();
    let dir = dir.path();
    let out = dir.join("out");
    run(dir, "setup -out=out -servers=a,b,c");
    let old_secret = saved_secret(&out, "new_node_token");
    let holders = files_containing(&out, &old_secret);

    // The operator has edited the file, and has replaced its token by hand once before.
    let config = out.join("clients/agent.hcl");
    let original = fs::read_to_string(&config).unwrap();
    let edited = format!("service {{\n  name = \"web\"\n  token = \"ours\"\n}}\n{original}");
    fs::write(&config, edited.replace(&old_secret, OTHER_SECRET)).unwrap();

    let replace = format!("setup -out=out -join-token={SECRET}");
    let said = run(dir, &replace);
    assert!(said.starts_with("Wrote the new join token"), "{said}");
    assert!(
        !said.contains("Nothing to do") && !said.contains(SECRET),
        "{said}"
    );
    assert_eq!(files_containing(&out, SECRET), holders);
    assert!(files_containing(&out, &old_secret).is_empty());
    assert_eq!(
        fs::read_to_string(&config).unwrap(),
        edited.replace(&old_secret, SECRET)
    );
    assert!(run(dir, &replace).starts_with("Nothing to do"));

    // Directories that are written later get the new token too.
    fs::remove_file(&config).unwrap();
    run(dir, "setup -out=out");
    assert_eq!(files_containing(&out, SECRET), holders);
    run(
        dir,
        "setup -out=west -primary=out -datacenter=west -servers=d",
    );
    let west = dir.join("west");
    let west_holders = [west.join("ca/setup.json"), west.join("clients/agent.hcl")];
    assert_eq!(files_containing(&west, SECRET), west_holders);
    run(dir, &format!("setup -out=west -join-token={OTHER_SECRET}"));
    assert_eq!(files_containing(&west, OTHER_SECRET), west_holders);
}

#[test]
fn the_first_run_uses_the_given_token() {
    let dir = temp_dir();
    run(
        dir.path(),
        &format!("setup -out=out -servers=a -join-token={SECRET}"),
    );
    let holders = [
        "out/ca/setup.json",
        "out/clients/agent.hcl",
        "out/server-a/secrets/first-tokens.json",
    ];
    assert_eq!(
        files_containing(dir.path(), SECRET),
        holders.map(|file| dir.path().join(file))
    );
}

#[test]
fn a_token_that_cannot_be_used_changes_nothing() {
    let dir = temp_dir();
    let dir = dir.path();
    let out = dir.join("out");
    let root = setup(dir, &[Ipv4Addr::LOCALHOST], "").unwrap();
    let old_secret = saved_secret(&out, "new_node_token");
    let holders = files_containing(&out, &old_secret);

    for (secret, reason) in [
        (String::new(), "lowercase UUID"),
        (SECRET.to_uppercase(), "lowercase UUID"),
        (saved_secret(&out, "dns_token"), "another use"),
        (saved_secret(&out, "recovery_token"), "another use"),
        (root.clone(), "another use"),
    ] {
        let output = command(program_path())
            .args(["setup", "-out=out", &format!("-join-token={secret}")])
            .env("CONSUL_HTTP_TOKEN", &root)
            .current_dir(dir)
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && errors.contains(reason),
            "{errors}"
        );
        assert_eq!(files_containing(&out, &old_secret), holders);
    }

    fs::write(dir.join("token"), format!("{root}\r\n")).unwrap();
    let output = command(program_path())
        .args(["setup", "-out=out", &format!("-join-token={root}")])
        .env("CONSUL_HTTP_TOKEN_FILE", "token")
        .current_dir(dir)
        .output()
        .unwrap();
    assert!(!output.status.success(), "{output:?}");
    assert_eq!(files_containing(&out, &old_secret), holders);

    fs::write(out.join("clients/agent.hcl"), "auto_encrypt { tls = true }").unwrap();
    let errors = try_run(dir, &format!("setup -out=out -join-token={SECRET}")).unwrap_err();
    assert!(errors.contains("contains no join token"), "{errors}");
    assert!(files_containing(&out, SECRET).is_empty());
}
