//! What goes wrong in the drill. Each fault is repaired at its end.

use std::fs::{self, File};
use std::io;
use std::time::{Duration, Instant};

use tribune_testkit::{Signal, wait_until, wait_until_equal};

use super::actions::{PUSH, assert_applied, backup, push};
use super::promises::version_on;
use super::site::{CANARY, SERVERS, Site, word_after};
use crate::kv::{assert_has, finish, read};

/// Kills an agent as soon as it has replaced its first file, and so mostly between two renames.
fn kill_in_update(site: &mut Site) -> u8 {
    let host = site.any_agent();
    site.avoid(host);
    site.version = site.new_version("good");
    let push = site.spawn(PUSH);
    let began = Instant::now();
    let first = site.path(&format!("{host}/etc/common/10"));
    while read(&first).trim() != site.version && began.elapsed() < Duration::from_secs(10) {
        std::thread::yield_now();
    }
    site.kill(host);
    finish(push, 0);
    host
}

pub fn kill_agent(site: &mut Site) {
    let host = kill_in_update(site);
    site.boot(host);
}

/// The first node leaves or dies during the hold. Until then, no other write gets in between.
pub fn lose_canary(site: &mut Site) {
    site.avoid(CANARY);
    let version = site.new_version("good");
    let push = site.spawn(&format!("{PUSH} -wait -percent=1 -hold=10s"));
    wait_until_equal("the canary", &version, || version_on(site, CANARY)).expect("in time");
    site.put(409, "kv-push/app/only/", r#"[{"Key":"app/only/rival"}]"#);
    site.put(409, "kv-undo/app/?index=1", "");
    assert_has(
        &site.run(1, "snapshot restore -prefix=app/ 0.snap"),
        "a staged rollout is in progress",
    );
    let signal = [Signal::TERM, Signal::KILL][site.draw(2)];
    site.running[&CANARY].signal(signal).expect("it runs");
    assert_has(&finish(push, 2), "undone at step 1: n11");
    site.kill(CANARY);
    site.boot(CANARY);
}

pub fn kill_server(site: &mut Site) {
    let host = site.any_server();
    site.avoid(host);
    site.kill(host);
    push(site);
    site.boot(host);
}

pub fn pause(site: &mut Site) {
    let host = site.any_server();
    site.avoid(host);
    site.running[&host].pause().expect("it runs");
    push(site);
    site.running[&host].signal(Signal::CONT).expect("it runs");
}

/// Leaves room for only some of the files of a version.
fn with_full_disk(site: &mut Site, host: u8, work: impl FnOnce(&mut Site)) {
    let path = site.path(&format!("{host}/filler"));
    let mut filler = File::create(&path).expect("a file");
    io::copy(&mut io::repeat(0), &mut filler).expect_err("the disk is small");
    let free = 4096 * site.draw(30) as u64;
    filler
        .set_len(filler.metadata().expect("its length").len() - free)
        .expect("less");
    work(site);
    fs::remove_file(path).expect("it is there");
}

pub fn full_agent_disk(site: &mut Site) {
    let host = site.any_agent();
    with_full_disk(site, host, |site| {
        let version = site.new_version("good");
        assert_has(&site.run(2, &format!("{PUSH} -wait")), "no space left");
        assert_eq!(version_on(site, host).expect("one version"), site.version);
        site.version = version;
    });
}

pub fn full_server_disk(site: &mut Site) {
    let host = site.any_server();
    with_full_disk(site, host, push);
}

/// An agent that died in an update repairs its files without a server.
pub fn servers_down(site: &mut Site) {
    let host = kill_in_update(site);
    SERVERS.into_iter().for_each(|server| site.kill(server));
    site.boot(host);
    wait_until("one version", || version_on(site, host).map(drop)).expect("in time");
    SERVERS.into_iter().for_each(|server| site.boot(server));
}

/// The recipe of the manual. The tokens come first, so that the nodes see the empty cluster.
pub fn servers_lost(site: &mut Site) {
    backup(site);
    SERVERS.into_iter().for_each(|server| site.wipe(server));
    SERVERS.into_iter().for_each(|server| site.boot(server));
    site.entry = site.any_server();
    site.token = String::new();
    site.token = word_after(&site.await_output("acl bootstrap", "SecretID"), "SecretID:");
    let (file, _) = site.backups.last().expect("a backup");
    site.run(0, &format!("snapshot restore -only=acl {file}"));
    site.await_output("kv applied app/", "seems to have lost its data");
    assert_applied(site);
    site.run(0, &format!("snapshot restore {file}"));
}
