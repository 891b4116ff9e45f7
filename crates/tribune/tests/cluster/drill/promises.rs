//! What must hold after each step of the drill.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

use anyhow::{Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tribune_testkit::http::request;
use tribune_testkit::{command, wait_until};

use super::site::{BAD, OWNER, SERVERS, Site, files};
use crate::kv::{column, read};

pub fn check(site: &Site) {
    wait_until("a working cluster", || works(site)).expect("in time");
    let keys = site.get(site.entry, "kv/app/?recurse").expect("the keys");
    let value = STANDARD.encode(format!("{}\n", site.version));
    assert_eq!(
        column(&keys, "Value"),
        vec![value; files(&site.version).len()]
    );
    for host in site.agents.keys() {
        assert_eq!(version_on(site, *host).expect("one version"), site.version);
        let private = site
            .path(&format!("{host}/etc/top"))
            .metadata()
            .expect("a file");
        assert_eq!(
            (private.mode() & 0o777, private.uid()),
            (0o600, OWNER),
            "on {host}"
        );
        for reload in read(&site.path(&format!("{host}.seen"))).lines() {
            let seen: Vec<_> = reload.split(' ').collect();
            assert!(
                seen[0].starts_with("good"),
                "the program of {host} has seen {reload:?}"
            );
            assert_eq!(
                seen,
                vec![seen[0]; files(seen[0]).len()],
                "the program of {host}"
            );
        }
    }
    for (token, _) in site
        .expiring
        .iter()
        .filter(|(_, end)| *end < Instant::now())
    {
        assert_eq!(
            hosts_that_accept(site, token).expect("answers"),
            [0_u8; 0],
            "an expired token works"
        );
    }
    for log in site.running.values().map(|agent| agent.log()) {
        assert!(
            !log.contains(BAD) && !log.contains(&site.token),
            "a secret is in:\n{log}"
        );
    }
    let answers = [
        "kv/?history&limit=10000",
        "kv/secret/?diff",
        "kv/vault/?history",
        "kv-push/",
    ];
    let answers = answers.map(|path| site.send(site.entry, "GET", path, "").expect(path).text());
    site.purged
        .iter()
        .for_each(|value| assert_lacks(&answers.concat(), value));
}

/// The agents that show a key to a token. They may use their own copies.
pub fn hosts_that_accept(site: &Site, token: &str) -> Result<Vec<u8>> {
    let path = format!("/v1/kv/app/top?stale&token={token}");
    let mut hosts = Vec::new();
    for host in site.running.keys() {
        let answer = request((site.address(*host), 8500).into(), "GET", &path, &[], None)?;
        hosts.extend((answer.status == 200).then_some(*host));
    }
    Ok(hosts)
}

/// Lets even a short drill see a token expire.
pub fn check_after_expiry(site: &Site) {
    while Instant::now() <= site.expiring[0].1 {
        site.get(site.entry, "kv/app/top?index=999999999&wait=1s")
            .expect("the key");
    }
    check(site);
}

/// The operator's token works everywhere, each agent has its own, and all nodes are current.
fn works(site: &Site) -> Result<()> {
    let health = site.get(site.entry, "operator/autopilot/health")?;
    ensure!(
        column(&health["Servers"], "Voter") == [true; SERVERS.len()],
        "{health}"
    );
    let applied = site.get(site.entry, "kv/app/?applied")?;
    ensure!(
        column(&applied["Nodes"], "State") == vec!["current"; site.agents.len()],
        "{applied}"
    );
    let critical = site.get(site.entry, "health/state/critical")?;
    ensure!(column(&critical, "Node").is_empty(), "{critical}");
    for host in site.agents.keys() {
        let own = site.get(*host, "agent/sync")?;
        ensure!(
            own[0]["Applied"].is_object() && own[0]["Error"] == "",
            "{own}"
        );
        ensure!(
            version_on(site, *host)? == site.version,
            "{host} has another version"
        );
    }
    for host in site.running.keys() {
        site.get(*host, "acl/token/self")?;
        let question = format!(
            "+short +tries=1 -p 8600 @{} consul.service.consul",
            site.address(*host)
        );
        let answer = command("dig").args(question.split(' ')).output()?;
        ensure!(answer.stdout.starts_with(b"127."), "DNS fails on {host}");
    }
    super::datacenter::is_current(site)
}

/// The version of a node's files; an error unless they are one whole version.
pub fn version_on(site: &Site, host: u8) -> Result<String> {
    let root = site.path(&format!("{host}/etc"));
    let found = listing(&root, "")?;
    let version = std::fs::read_to_string(root.join("top"))?;
    let is_whole =
        found == files(&version) && found.iter().all(|it| read(&root.join(it)) == version);
    ensure!(is_whole, "{host} has a mix: {found:?}");
    Ok(version.trim().to_owned())
}

fn listing(root: &Path, folder: &str) -> Result<Vec<String>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(root.join(folder))? {
        match format!("{folder}{}", entry?.file_name().display()) {
            name if name.contains(".tribune-") => {}
            name if root.join(&name).is_dir() => all.extend(listing(root, &format!("{name}/"))?),
            name => all.push(name),
        }
    }
    all.sort();
    Ok(all)
}

#[track_caller]
pub fn assert_lacks(text: &str, value: &str) {
    assert!(
        !text.contains(value) && !text.contains(&STANDARD.encode(value)),
        "{value} is in {text}"
    );
}
