//! The two files through which a server's owner gets a token: `acl.initial_file`, and the file that
//! allows another bootstrap.
//!
//! Source: docs/reference/details/access-control.md.

use std::fs;

use serde_json::json;
use tempfile::TempDir;
use tribune_config::RuntimeConfig;
use tribune_fixtures::MemoryCluster;
use tribune_state::acl::{AclCommand, AclSettings};
use tribune_state::{Outcome, Refusal};

use super::{apply, assert_outcome, block_on, client_config, server_config};
use crate::agent_tokens::new_id;
use crate::initial_file;
use crate::token_tasks::allow_bootstrap;

const ID: &str = "11111111-2222-3333-4444-555555555555";
const SECRET: &str = "99999999-2222-3333-4444-555555555555";

/// `expected` has the kinds of the rows, or the error.
#[track_caller]
fn check_initial_file(case: &str, text: &str, expected: Result<&str, &str>) {
    let directory = TempDir::new().unwrap();
    let file = directory.path().join("initial.json");
    fs::write(&file, text).unwrap();
    let mut config = server_config();
    config.security.acl_initial_file = Some(file);
    let found = initial_file::read(&config)
        .map_err(|error| error.to_string())
        .map(|rows| {
            let kinds: Vec<_> = rows.iter().map(|row| row.kind().noun()).collect();
            kinds.join(", ")
        });
    assert!(!format!("{found:?}").contains(SECRET), "{case}");
    assert_outcome(case, found, expected);
}

#[test]
fn an_initial_file_counts_only_if_all_of_it_is_valid() {
    let file = |policy_id: &str, rules: &str, accessor: &str, secret: &str| {
        let policy = json!({ "ID": policy_id, "Name": "first", "Rules": rules });
        let token = json!({ "AccessorID": accessor, "SecretID": secret });
        json!({ "Policies": [policy], "Tokens": [token] }).to_string()
    };
    let rules = r#"acl = "write""#;
    let damaged = Err("it is damaged");
    check_initial_file(
        "a policy and a token",
        &file(ID, rules, ID, SECRET),
        Ok("policy, token"),
    );
    check_initial_file("empty lists", r#"{"Policies": [], "Tokens": []}"#, Ok(""));
    check_initial_file(
        "a policy without an id",
        &file("", rules, ID, SECRET),
        damaged,
    );
    check_initial_file(
        "invalid rules",
        &file(ID, r#"acl = "all""#, ID, SECRET),
        damaged,
    );
    check_initial_file(
        "a token without an accessor",
        &file(ID, rules, "", SECRET),
        damaged,
    );
    check_initial_file(
        "a token without a secret",
        &file(ID, rules, ID, ""),
        damaged,
    );
    check_initial_file(
        "a secret that is not a UUID",
        &file(ID, rules, ID, "root"),
        damaged,
    );
    check_initial_file("a missing list", r#"{"Policies": []}"#, damaged);
    check_initial_file(
        "an unknown list",
        r#"{"Policies": [], "Tokens": [], "Roles": []}"#,
        damaged,
    );
    check_initial_file("only a secret", &json!(SECRET).to_string(), damaged);
}

#[test]
fn only_a_server_reads_an_initial_file_and_only_a_regular_one() {
    let directory = TempDir::new().unwrap();
    let present = directory.path().to_owned();
    let deleted = directory.path().join("deleted");
    for (case, mut config, path, expected) in [
        ("a deleted file", server_config(), deleted, Ok("0 rows")),
        (
            "a directory",
            server_config(),
            present.clone(),
            Err("not a regular file"),
        ),
        ("a client agent", client_config(), present, Ok("0 rows")),
    ] {
        config.security.acl_initial_file = Some(path);
        let found = initial_file::read(&config).map(|rows| format!("{} rows", rows.len()));
        assert_outcome(case, found.map_err(|error| error.to_string()), expected);
    }
}

fn bootstrap(cluster: &MemoryCluster) -> Outcome {
    let secret = new_id().as_str().into();
    apply(
        cluster,
        AclCommand::Bootstrap {
            accessor: new_id(),
            secret,
        },
    )
}

/// `text` makes the content of the file from the reset index.
#[track_caller]
fn check_reset(case: &str, mut config: RuntimeConfig, text: fn(u64) -> String, expected: bool) {
    let cluster = MemoryCluster::new();
    for built_in in AclCommand::missing(cluster.view().acl(), &AclSettings::default(), "") {
        apply(&cluster, built_in);
    }
    bootstrap(&cluster);
    let Outcome::Refused(Refusal::Bootstrapped(index)) = bootstrap(&cluster) else {
        panic!("{case}: a second bootstrap is not refused with the reset index");
    };
    let data_dir = TempDir::new().unwrap();
    fs::write(data_dir.path().join("acl-bootstrap-reset"), text(index)).unwrap();
    config.role.data_dir = Some(data_dir.path().to_owned());

    block_on(Box::pin(allow_bootstrap(&config, &cluster)));
    assert_eq!(
        matches!(bootstrap(&cluster), Outcome::Acl(_)),
        expected,
        "{case}"
    );
    block_on(Box::pin(allow_bootstrap(&config, &cluster)));
    assert!(
        matches!(bootstrap(&cluster), Outcome::Refused(_)),
        "{case}, a second time"
    );
}

#[test]
fn the_reset_index_on_a_server_allows_one_more_bootstrap() {
    check_reset(
        "the index",
        server_config(),
        |index| index.to_string(),
        true,
    );
    check_reset(
        "with a line break",
        server_config(),
        |index| format!("{index}\n"),
        true,
    );
    check_reset(
        "another index",
        server_config(),
        |index| (index + 1).to_string(),
        false,
    );
    check_reset("zero", server_config(), |_| "0".to_owned(), false);
    check_reset("an empty file", server_config(), |_| String::new(), false);
    check_reset(
        "on a client agent",
        client_config(),
        |index| index.to_string(),
        false,
    );
}
