//! What a restore does to tokens, in words.

use tribune_api::operator::backup::{TokenChanges, UnreportedAgent};
use tribune_api::visible;

/// Of each list.
const SHOWN_MAX: usize = 20;

/// Empty if the file has the same tokens as the cluster.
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

/// The part that the operator must act on.
pub(super) fn warnings(changes: &TokenChanges) -> String {
    let agents: Vec<_> = changes.unreported_agents.iter().map(agent).collect();
    let orphans = &changes.without_method;
    let mut text = [
        list(
            "Warning: these tokens outlive their auth method. Replace and delete them",
            orphans,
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

fn list(title: &str, items: &[String]) -> String {
    let mut text = String::from_iter((!items.is_empty()).then(|| format!("{title}:\n")));
    text.extend(
        items
            .iter()
            .take(SHOWN_MAX)
            .map(|item| format!("  {}\n", visible::line(item))),
    );
    let more = items.len().saturating_sub(SHOWN_MAX);
    text.extend((more > 0).then(|| format!("  and {more} more\n")));
    text
}

fn agent(
    UnreportedAgent {
        node,
        has_earlier_report,
    }: &UnreportedAgent,
) -> String {
    if *has_earlier_report {
        format!("{node}: the tokens of its last report stay")
    } else {
        format!("{node}: the leader has no report of it")
    }
}
