//! Tables of the tokens that an agent uses and starts with, and what the tests of logins share with
//! them.

mod agent_tokens;
mod first_tokens;

use std::sync::{Arc, LazyLock};

use tribune_cluster::{Cluster as _, Pending, Write};
use tribune_config::RuntimeConfig;
use tribune_fixtures::MemoryCluster;
use tribune_state::acl::AclCommand;
use tribune_state::{Command, Outcome};

/// A value must equal the expected one, and an error must contain the expected text.
#[track_caller]
pub(crate) fn assert_outcome(
    case: &str,
    found: Result<String, String>,
    expected: Result<&str, &str>,
) {
    let is_expected = match (&found, expected) {
        (Ok(value), Ok(expected_value)) => value == expected_value,
        (Err(error), Err(part)) => error.contains(part),
        _ => false,
    };
    assert!(
        is_expected,
        "{case}: expected {expected:?}, found {found:?}"
    );
}

/// Lets the rows of a table be plain function calls.
pub(crate) fn block_on<T>(future: Pending<'_, T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(future)
}

pub(crate) fn apply(cluster: &MemoryCluster, command: AclCommand) -> Outcome {
    block_on(cluster.propose(Command::Acl(command), Write::of_server())).unwrap()
}

/// The configuration of a server with access control.
fn server_config() -> RuntimeConfig {
    static LOADED: LazyLock<Arc<RuntimeConfig>> =
        LazyLock::new(|| tribune_fixtures::config("acl { enabled = true }"));
    RuntimeConfig::clone(&LOADED)
}

fn client_config() -> RuntimeConfig {
    let mut config = server_config();
    config.role.server = false;
    config
}
