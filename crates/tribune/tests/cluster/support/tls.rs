//! Certificates, gossip keys and settings for agents that encrypt their traffic.

use std::path::Path;

use super::calls::run;

pub const OLD_KEY: &str = "AAAAAAAAAAAAAAAAAAAAAA==";
pub const NEW_KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";
pub const STRICT: &str =
    "tls { internal_rpc { verify_incoming = true verify_server_hostname = true } }";

/// Makes a CA in a folder, with the certificates of a server and of a client agent.
pub fn make_ca(folder: &Path) {
    for words in [
        "tls ca create",
        "tls cert create -server",
        "tls cert create -client",
    ] {
        run(folder, words);
    }
    let key = std::fs::read_to_string(folder.join("consul-agent-ca-key.pem")).expect("a key");
    assert!(
        key.starts_with("-----BEGIN EC PRIVATE KEY"),
        "Consul signs with no other form"
    );
}

/// Trusts the CA in a folder.
pub fn trust(folder: &Path) -> String {
    format!(
        "tls {{ defaults {{ ca_file = {:?} }} }}\n",
        folder.join("consul-agent-ca.pem")
    )
}

/// Shows a certificate in a folder, such as `server-consul-0`.
pub fn show(folder: &Path, name: &str) -> String {
    let [certificate, key] = ["", "-key"].map(|end| folder.join(format!("dc1-{name}{end}.pem")));
    format!("tls {{ defaults {{ cert_file = {certificate:?} key_file = {key:?} }} }}\n")
}
