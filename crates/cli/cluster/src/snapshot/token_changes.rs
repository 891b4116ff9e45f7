//! Describes, for an operator, how restoring a backup file changes the cluster's ACL tokens.

use tribune_api::operator::backup::{TokenChanges, UnreportedAgent};
use tribune_api::visible;

/// How many items of each list are shown.
const SHOWN_MAX: usize = 20;

/// Describes all changes, including the warnings. The result is empty if the file has the same
/// tokens as the cluster.
pub(super) fn text(changes: &TokenChanges) -> String {
    let mut text = [
        list(
            "Tokens that stay, because you or the agents need them",
            &changes.kept,
        ),
        list(
            "Tokens that stop working, because the file lacks them",
            &changes.removed,
        ),
        list(
            "Tokens in the backup that become valid, even if they were deleted",
            &changes.added,
        ),
    ]
    .concat();
    if let Some(primary) = &changes.copied_from {
        text.push_str(&format!(
            "Global tokens, policies and roles are copied from {primary:?} again, with all \
             changes since the file was saved.\n"
        ));
    }
    text + &warnings(changes)
}

/// Formats the warnings about a restore's effect on ACL tokens. They cover only the cases in which
/// the operator must act.
pub(super) fn warnings(changes: &TokenChanges) -> String {
    let agents: Vec<_> = changes
        .unreported_agents
        .iter()
        .map(describe_agent)
        .collect();
    let mut text = [
        list(
            "Warning: these tokens outlive their auth method. Replace and delete them",
            &changes.without_method,
        ),
        list(
            "Warning: these agents did not report their tokens, and may lose one",
            &agents,
        ),
    ]
    .concat();
    if !agents.is_empty() {
        text.push_str(
            "Such an agent is down or cut off, runs an earlier version, or lacks node:write.\n",
        );
    }
    if changes.has_older_servers {
        text.push_str(
            "Warning: a server runs an earlier version, so agents that did not report their \
             tokens cannot be named.\n",
        );
    }
    text
}

/// Formats `items` below a title. Returns an empty string if there are no items.
fn list(title: &str, items: &[String]) -> String {
    if items.is_empty() {
        return String::new();
    }
    let mut text = format!("{title}:\n");
    for item in items.iter().take(SHOWN_MAX) {
        text.push_str(&format!("  {}\n", visible::line(item)));
    }
    if items.len() > SHOWN_MAX {
        text.push_str(&format!("  and {} more\n", items.len() - SHOWN_MAX));
    }
    text
}

fn describe_agent(agent: &UnreportedAgent) -> String {
    let node = &agent.node;
    if agent.has_earlier_report {
        format!("{node}: the tokens of its last report stay")
    } else {
        format!("{node}: the leader has no report of it")
    }
}
