//! Runs the commands of the user guide, and compares their output with the pages.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a tool tells its user")]
#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "what a test expected is said by its failing; helpers of tests count as tests"
)]

mod page;
mod play;
mod shell;
mod stage;
mod targets;

use std::collections::BTreeSet;

/// One test for each page, so that they run in parallel.
macro_rules! pages {
    ($($test:ident $page:literal)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(
            #[test]
            fn $test() {
                play::page($page);
            }
        )*
    };
}

pages! {
    access "access/README"
    access_login "access/login"
    access_policies "access/policies"
    addresses "addresses"
    backup "backup"
    chinese_getting_started "../zh/getting-started"
    chinese_readme "../zh/README"
    checks_of_every_kind "checks"
    cluster "cluster"
    configuration "configuration/README"
    configuration_history "configuration/history"
    configuration_nodes "configuration/nodes"
    configuration_push "configuration/push"
    durable_server "durable-server"
    finding_services "finding-services"
    getting_started "getting-started"
    index "README"
    install "install"
    kv_sessions_locks "kv-sessions-locks"
    limits "limits"
    load_balancing "load-balancing"
    maintenance "maintenance"
    operating "operating"
    other_programs "other-programs"
    readme "../../README"
    registering_services "registering-services"
    rust "rust"
    security "security/README"
    security_audit "security/audit"
    ui "ui/README"
    watching "watching"
    when_servers_fail "when-servers-fail"
    why "why"
}

#[test]
fn every_page_is_played_and_in_the_index() {
    let folder = play::folder();
    let index = std::fs::read_to_string(folder.join("README.md")).expect("the index");
    let mut found = BTreeSet::new();
    let list = |folder| {
        std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
    };
    for path in list(folder.clone())
        .chain(list(folder.clone()).flat_map(list))
        .filter(|path| path.is_file())
    {
        let name = path.strip_prefix(&folder).expect("a page").to_string_lossy();
        let page = name.strip_suffix(".md").expect("only pages").to_owned();
        assert!(page == "README" || index.contains(&format!("({name})")), "{name} is not in it");
        found.insert(page);
    }
    // The project's README and the translations are in other folders.
    let here = PAGES.iter().filter(|page| !page.starts_with(".."));
    let played: BTreeSet<String> = here.map(|page| (*page).to_owned()).collect();
    assert_eq!(found, played);
}
