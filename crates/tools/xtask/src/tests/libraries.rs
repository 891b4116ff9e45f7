//! What the published libraries take from `tribune-os`, which may change in any version.

use crate::workspace;

fn read(path: &str) -> String {
    std::fs::read_to_string(workspace::root().join(path)).unwrap()
}

#[test]
fn the_libraries_require_one_version_of_the_seam() {
    for path in [
        "crates/client/Cargo.toml",
        "crates/libs/balancer/Cargo.toml",
    ] {
        let manifest = read(path);
        let line = manifest
            .lines()
            .find(|line| line.starts_with("tribune-os"))
            .unwrap();
        assert!(line.contains(r#"version = "="#), "{path}: {line}");
    }
}

/// The fuzzer's workspace has only the balancer with its proxy.
#[test]
fn the_proxy_builds_without_what_only_the_agent_needs() {
    let locked = read("crates/libs/balancer/fuzz/Cargo.lock");
    let has = |name: &str| locked.contains(&format!("name = {name:?}\n"));
    assert!(has("tribune-os"));
    for name in ["elf", "nix", "rustc-demangle", "uuid"] {
        assert!(!has(name), "{name}");
    }
}
