//! `acl.initial_file`: the first policies and tokens of a cluster. The first leader stores them
//! together with the built-in rows, so nobody else can bootstrap in between. Then each server
//! deletes its file.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::sleep;
use tribune_api::acl::{Policy, Token};
use tribune_config::{RuntimeConfig, policy};
use tribune_state::View;
use tribune_state::acl::{AclRow, is_uuid};

use crate::agent_tokens::{AgentAccess, read_text};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The rows have the form of the API, with their ids.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct InitialFile {
    policies: Vec<Policy>,
    tokens: Vec<Token>,
}

/// The rows of the file; none if it has been deleted.
///
/// # Errors
/// If it cannot be read or is damaged. The text has no token.
pub(super) fn read(config: &RuntimeConfig) -> io::Result<Vec<AclRow>> {
    let file = config
        .security
        .acl_initial_file
        .as_ref()
        .filter(|_| config.role.server);
    let Some(file) = file else {
        return Ok(Vec::new());
    };
    let damaged = || io::Error::other("it is damaged: expected JSON with Policies and Tokens");
    let parsed = |text: String| parse(&text).ok_or_else(damaged);
    read_text(file)
        .and_then(|text| text.map_or(Ok(Vec::new()), parsed))
        .map_err(|why| io::Error::other(format!("acl.initial_file: cannot read {file:?}: {why}")))
}

/// For `validate`. A file that cannot be opened may be for another user or machine.
///
/// # Errors
/// If the agent would refuse its content.
pub fn try_initial_file(config: &RuntimeConfig) -> io::Result<()> {
    let is_here = config
        .security
        .acl_initial_file
        .iter()
        .any(|it| std::fs::File::open(it).is_ok());
    if is_here {
        read(config).map(drop)
    } else {
        Ok(())
    }
}

fn parse(text: &str) -> Option<Vec<AclRow>> {
    let InitialFile { policies, tokens } = serde_json::from_slice(text.as_bytes()).ok()?;
    let rows = policies
        .into_iter()
        .map(AclRow::from)
        .chain(tokens.into_iter().map(AclRow::from));
    let checked = |mut row: AclRow| {
        let is_valid = is_uuid(&row.id) && row.token().is_none_or(|it| is_uuid(it.secret.expose()));
        (is_valid && policy::compile(&mut row).is_ok()).then_some(row)
    };
    rows.map(checked).collect()
}

/// `view` returns the current state of this server.
pub async fn delete_when_stored(
    view: impl Fn() -> View,
    config: Arc<RuntimeConfig>,
    access: Arc<AgentAccess>,
) {
    let rows = &access.resolver.settings.initial_rows;
    let Some(file) = config
        .security
        .acl_initial_file
        .as_ref()
        .filter(|_| !rows.is_empty())
    else {
        return;
    };
    while !view().acl().is_initialized() {
        sleep(CHECK_INTERVAL).await;
    }
    let view = view();
    let path = file.display();
    if rows
        .iter()
        .all(|row| view.acl().get(row.kind(), &row.id).is_none())
    {
        tracing::warn!(%path, "acl.initial_file belongs to another cluster: delete it");
    } else if let Err(error) = tokio::fs::remove_file(file).await {
        tracing::warn!(
            %path, %error,
            "acl.initial_file still exists and contains tokens: delete it"
        );
    } else {
        tracing::info!(%path, "stored the initial tokens and deleted their file");
    }
}
