//! Certificates as company CAs make them. Each kind forms a cluster, or `validate` says why not.

use std::net::Ipv4Addr;

use super::setup::start;
use super::*;

const CONFIG: &str = r#"paths_relative_to_file = true server = true bootstrap_expect = 2
    retry_join = ["127.0.41.1", "127.0.41.2"] retry_interval = "100ms" ports { https = 8501 }
    tls { defaults { ca_file = "ca.pem" cert_file = "leaf.pem" key_file = "leaf.key"
    verify_incoming = true } }"#;

#[test]
#[ignore = "needs root, openssl, keytool, vault and jq"]
fn each_kind_of_chain_forms_a_cluster_or_is_refused_with_its_reason() {
    let rows = include_str!("chains.txt")
        .lines()
        .filter(|it| !it.starts_with('#'));
    let failures: Vec<_> = rows
        .filter_map(|row| {
            let (reason, recipe) = row.split_once(" | ").expect(row);
            let found = try_chain(temp_dir().path(), recipe).unwrap_or_else(|why| why);
            (!found.contains(reason.trim())).then(|| format!("{row}: {found}"))
        })
        .collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

fn try_chain(dir: &Path, recipe: &str) -> Result<String, String> {
    println!("{recipe}");
    let script = format!("{}\n{recipe}\nfinish", include_str!("chains.sh"));
    let made = command("bash")
        .args(["-ec", &script])
        .env("TRIBUNE", program_path())
        .current_dir(dir)
        .output()
        .expect("bash");
    if !made.status.success() {
        return Err(String::from_utf8_lossy(&made.stderr).into_owned());
    }
    std::fs::write(
        dir.join("agent.hcl"),
        format!("{CONFIG} {STRICT} data_dir = \"data\""),
    )
    .expect("a file");
    try_run(dir, "validate agent.hcl")?;
    let servers = [1, 2].map(|host| {
        let ip = Ipv4Addr::new(127, 0, 41, host);
        let data = dir.join(format!("{host}"));
        let flags = [
            format!("-node=s{host}"),
            format!("-bind={ip}"),
            format!("-client={ip}"),
            format!("-data-dir={}", data.display()),
        ];
        start(&[], dir, ip, &flags.each_ref().map(String::as_str))
    });
    eventually(servers[0].http, "", "PUT", "/v1/kv/a", "works");
    try_run(
        dir,
        "kv get -http-addr=https://127.0.41.2:8501 -tls-server-name=server.dc1.consul \
         -ca-file=ca.pem -client-cert=client.pem -client-key=leaf.key a",
    )
}
