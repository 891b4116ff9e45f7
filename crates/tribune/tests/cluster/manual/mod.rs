//! Runs the commands of the user guide, and compares their output with the pages.

mod page;
mod play;
mod shell;
pub mod stage;
mod targets;

use std::collections::BTreeSet;

/// One test for each page, so that they run in parallel. A page that calls more than the basic
/// programs of a system names them. `@` says what else a page needs that a Mac lacks.
macro_rules! pages {
    ($($test:ident $page:literal $(: $needs:literal)? $(@ $linux:literal)?)*) => {
        const PAGES: &[&str] = &[$($page),*];
        $(
            #[test]
            $(#[ignore = $needs])?
            $(#[cfg_attr(tribune_portable, ignore = $linux)])?
            fn $test() {
                play::page($page);
            }
        )*
    };
}

pages! {
    access "access/README": "needs curl"
    access_login "access/login": "needs openssl"
    access_policies "access/policies"
    addresses "nodes/addresses"
    backup "backup"
    chinese_eureka "../zh/eureka": "needs curl, dig and python3"
    chinese_getting_started "../zh/getting-started": "needs curl and dig"
    chinese_nacos "../zh/nacos": "needs curl, dig and python3"
    chinese_production "../zh/production": "needs curl, dig and python3"
    chinese_readme "../zh/README": "needs curl and dig"
    checks_of_every_kind "checks": "needs curl"
    cluster "cluster": "needs curl and dig"
    concepts "concepts/README"
    concepts_discovery "concepts/discovery"
    concepts_failures "concepts/failures"
    concepts_mesh "concepts/mesh"
    configuration "configuration/README" @ "needs more loopback addresses"
    configuration_history "configuration/history": "needs curl"
    configuration_nodes "configuration/nodes"
    configuration_push "configuration/push"
    datacenters "datacenters/README": "needs curl and dig"
    datacenters_copies "datacenters/copies"
    datacenters_primary "datacenters/primary"
    datacenters_prepared_queries "datacenters/prepared-queries": "needs curl and dig"
    details_access_control "../reference/details/access-control"
    details_agent "../reference/details/agent"
    details_backups "../reference/details/backups"
    details_cluster "../reference/details/cluster" @ "needs more loopback addresses"
    details_kv "../reference/details/kv": "needs curl"
    details_services "../reference/details/services": "needs curl"
    details_watching "../reference/details/watching"
    durable_server "durable-server"
    eureka "eureka": "needs curl, dig and python3"
    finding_services "finding-services": "needs curl and dig"
    front_door "front-door/README": "needs curl and python3"
    front_door_certificates "front-door/certificates": "needs curl, openssl and python3"
    front_door_from_fabio_traefik "front-door/from-fabio-traefik"
    front_door_logs "front-door/logs": "needs curl and python3"
    front_door_operating "front-door/operating": "needs curl and python3"
    front_door_public_https "front-door/public-https"
    front_door_routes "front-door/routes": "needs curl and python3"
    getting_started "getting-started": "needs curl and dig"
    grpc "grpc"
    index "README"
    install "install"
    kv_sessions_locks "kv-sessions-locks": "needs curl"
    load_balancing "load-balancing": "needs curl and python3"
    maintenance "nodes/maintenance": "needs curl"
    mesh "mesh/README": "needs curl and python3"
    mesh_envoy "mesh/envoy"
    mesh_intentions "mesh/intentions"
    mesh_operating "mesh/operating": "needs curl and python3"
    mesh_proxies "mesh/proxies"
    mesh_routing "mesh/routing": "needs curl and python3"
    migration "migration/README"
    migration_empty_servers "migration/empty-servers"
    migration_in_place "migration/in-place"
    migration_new_machines "migration/new-machines"
    migration_troubleshooting "migration/troubleshooting"
    nacos "nacos": "needs curl, dig and python3"
    nomad "nomad"
    operating "operating": "needs curl"
    other_programs "other-programs"
    platforms_cloud_auto_join "platforms/cloud-auto-join"
    platforms_command_line "platforms/command-line"
    platforms_kubernetes "platforms/kubernetes"
    platforms_kubernetes_sync "platforms/kubernetes-sync": "needs curl"
    platforms_monitoring "platforms/monitoring"
    platforms_mute "platforms/mute"
    platforms_remembered_state "platforms/remembered-state": "needs curl"
    platforms_status "platforms/status"
    platforms_terraform "platforms/terraform"
    platforms_vault "platforms/vault"
    production "production": "needs curl, dig and python3"
    readme "../../README": "needs curl"
    registering_services "registering-services": "needs curl"
    rust "rust"
    security "security/README" @ "needs more loopback addresses"
    security_audit "security/audit"
    security_lost_servers "security/lost-servers" @ "needs more loopback addresses"
    ui "ui/README": "needs curl"
    watching "watching": "needs curl"
    when_servers_fail "when-servers-fail": "needs curl"
    why "why": "needs curl"
}

#[test]
fn every_page_is_played_and_in_the_index() {
    let folder = play::folder();
    let index = std::fs::read_to_string(folder.join("README.md")).expect("the index");
    let mut found = BTreeSet::new();
    let list = |folder| {
        std::fs::read_dir(folder)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    for path in list(folder.clone())
        .chain(list(folder.clone()).flat_map(list))
        .filter(|path| path.is_file())
    {
        let name = path
            .strip_prefix(&folder)
            .expect("a page")
            .to_string_lossy();
        let page = name.strip_suffix(".md").expect("only pages").to_owned();
        assert!(
            page == "README" || index.contains(&format!("({name})")),
            "{name} is not in it"
        );
        found.insert(page);
    }
    // The project's README and the translations are in other folders.
    let here = PAGES.iter().filter(|page| !page.starts_with(".."));
    let played: BTreeSet<String> = here.map(|page| (*page).to_owned()).collect();
    assert_eq!(found, played);
}

#[test]
fn every_page_outside_the_guide_is_played_if_it_has_commands() {
    for folder in ["../reference/details", "../zh"] {
        for entry in std::fs::read_dir(play::folder().join(folder)).expect("a folder") {
            let path = entry.expect("an entry").path();
            let text = std::fs::read_to_string(&path).expect("a page");
            let steps = page::parse(&text).expect("valid blocks");
            let has_commands = steps
                .iter()
                .any(|step| !matches!(step.what, page::What::File(_)));
            let stem = path.file_stem().expect("a name").to_string_lossy();
            let name = format!("{folder}/{stem}");
            assert!(!has_commands || PAGES.contains(&name.as_str()), "{name}");
        }
    }
}
