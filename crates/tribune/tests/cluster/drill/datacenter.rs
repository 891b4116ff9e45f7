//! The second datacenter of the drill. Once it is drawn, it stays through all later steps.

use anyhow::{Result, ensure};
use tribune_testkit::{Process, Signal};

use super::actions::{PUSH, push};
use super::site::{SERVERS, Site, word_after};
use crate::kv::{assert_has, column};

const HOST: u8 = 41;

pub struct Secondary {
    server: Process,
    replication_token: String,
    /// True during a step that has taken the primary back in time.
    may_differ: bool,
}

/// As `setup` says.
pub fn add(site: &mut Site) {
    if site.secondary.is_some() {
        return;
    }
    let line = format!(
        "setup -primary=out -datacenter=dc2 -servers={} -out=out2",
        site.address(HOST)
    );
    let replication_token = word_after(&site.run(0, &line), "-secret=");
    let config = r#"kv_replication = { "app/" = "dc1" }"#;
    std::fs::write(site.path("copy.hcl"), config).expect("a file");
    site.secondary = Some(Secondary {
        server: boot(site),
        replication_token,
        may_differ: false,
    });
}

fn boot(site: &Site) -> Process {
    let folder = format!("out2/server-{}", site.address(HOST)).replace('.', "-");
    site.spawn(&format!("agent -config-dir={folder} -config-file=copy.hcl"))
}

pub fn push_everywhere(site: &mut Site) {
    add(site);
    super::promises::check(site);
    site.version = site.new_version("good");
    assert_has(
        &site.run(0, &format!("{PUSH} -wait -all-datacenters")),
        "dc2 has a copy",
    );
    assert_eq!(
        site.send(HOST, "GET", "kv/app/top?raw", "")
            .expect("a key")
            .text()
            .trim(),
        site.version
    );
}

/// The primary goes on, and the secondary catches up.
pub fn lose(site: &mut Site) {
    add(site);
    let mut secondary = site.secondary.take().expect("it was added");
    secondary.server.pause().expect("it runs");
    push(site);
    if site.draw(2) == 0 {
        secondary.server.kill();
        secondary.server = boot(site);
    } else {
        secondary.server.signal(Signal::CONT).expect("it runs");
    }
    site.secondary = Some(secondary);
}

pub fn allow_differences(site: &mut Site, may_differ: bool) {
    site.secondary
        .iter_mut()
        .for_each(|secondary| secondary.may_differ = may_differ);
}

/// It has the keys and the tokens of the primary, and no others.
pub fn is_current(site: &Site) -> Result<()> {
    let Some(Secondary {
        replication_token,
        may_differ,
        ..
    }) = &site.secondary
    else {
        return Ok(());
    };
    // The operator creates the token, and again after the restore of an older backup.
    if site
        .get(
            site.entry,
            &format!("acl/token/self?token={replication_token}"),
        )
        .is_err()
    {
        let policies = r#""Policies":[{"Name":"global-management"}]"#;
        site.send(
            site.entry,
            "PUT",
            "acl/token",
            &format!(r#"{{"SecretID":"{replication_token}",{policies}}}"#),
        )?;
    }
    let status = site.get(site.entry, "operator/datacenters")?;
    // Servers that have lost their data would need up to a minute to hear of it again.
    if column(&status, "Name").len() < 2 {
        site.send(
            SERVERS[0],
            "PUT",
            &format!("agent/join/{}?wan=1", site.address(HOST)),
            "",
        )?;
    }
    // The operator has restored in order to undo the later changes.
    if *may_differ {
        site.send(
            site.entry,
            "PUT",
            "operator/copies?dc=dc2",
            r#"{"Keep":"source"}"#,
        )?
        .good()?;
    }
    let [here, there] = ["dc1", "dc2"].map(|name| -> Result<_> {
        let keys = site.get(site.entry, &format!("kv/app/?recurse&dc={name}"))?;
        let mut tokens = site.get(site.entry, &format!("acl/tokens?dc={name}"))?;
        if let Some(all) = tokens.as_array_mut() {
            all.retain(|token| token["Local"] != true && token["ExpirationTime"].is_null());
        }
        let rows = [
            column(&keys, "Key"),
            column(&keys, "Value"),
            column(&tokens, "AccessorID"),
        ];
        Ok(format!("{rows:?}"))
    });
    let here = here?;
    let there = there.map_err(|error| error.context(status.to_string()))?;
    ensure!(here == there, "dc2 has {there} for {here}: {status}");
    Ok(())
}
