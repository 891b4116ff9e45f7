//! A client agent from `setup` whose machine gets another name.

use std::fs;
use std::net::Ipv4Addr;

use super::setup::{folder_of, setup, start, start_client};
use crate::support::calls::{await_text, eventually};
use crate::{stop, temp_dir};

#[test]
#[ignore = "a long wait: needs twenty seconds, and loopback addresses besides 127.0.0.1"]
fn a_renamed_agent_joins_under_a_free_name_only() {
    let dir = temp_dir();
    let dir = dir.path();
    let [server_ip, client_ip, other_ip] = [1, 2, 3].map(|host| Ipv4Addr::new(127, 0, 144, host));
    let root = setup(dir, &[server_ip], "").unwrap();
    let _server = start(&[], &folder_of(dir, server_ip), server_ip, &[]);
    let join_and_stop = |ip, name| {
        let client = start_client(&[], dir, ip, name);
        eventually(client.http, &root, "PUT", "/v1/kv/name", name);
        stop(client);
    };
    join_and_stop(other_ip, "other");
    for name in ["first", "second", "first"] {
        join_and_stop(client_ip, name);
    }

    let mut impostor = start_client(&[], dir, client_ip, "other");
    impostor.process.wait_for_log("is already taken").unwrap();
    stop(impostor);

    // An earlier version did not record which name its token is for.
    let data = dir.join(client_ip.to_string());
    fs::remove_file(data.join("node-token-name")).unwrap();
    let mut locked_out = start_client(&[], dir, client_ip, "third");
    let advice = "delete the file node-token";
    locked_out.process.wait_for_log(advice).unwrap();
    await_text(locked_out.http, "", "/v1/status/problems", advice);
    stop(locked_out);
    // The refused start has not tied the secret to the wrong name.
    assert!(!data.join("node-token-name").exists());
    let mut restored = start_client(&[], dir, client_ip, "first");
    let accepted = "got a certificate from the servers";
    restored.process.wait_for_log(accepted).unwrap();
    stop(restored);
    let recorded = fs::read_to_string(data.join("node-token-name")).unwrap();
    assert_eq!(recorded, "first");

    // The other remedy keeps the new name.
    fs::remove_file(data.join("node-token-name")).unwrap();
    fs::remove_file(data.join("node-token")).unwrap();
    join_and_stop(client_ip, "third");
}
