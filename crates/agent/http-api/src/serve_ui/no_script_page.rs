//! The page for browsers without JavaScript, and for `curl`: the nodes, the services with their
//! health, and the keys. Failing nodes and services are listed first. Each list is a `First`, which
//! holds only the first rows of a table, and the total number.
//!
//! Invariant: `escape` escapes all data on the page, and the page stays short with any amount of
//! data.

use std::fmt::Write as _;
use std::sync::Arc;

use tribune_state::acl::Resource;
use tribune_state::catalog::{CheckRow, CheckStatus, Instance, NodeInfo};
use tribune_state::summary::First;
use tribune_state::{Caller, Key, query};

use super::balancers;
use crate::{Api, HttpError, access, lookup};

/// The most failing checks that the page lists for one node or instance.
const CHECKS_MAX: usize = 8;
/// Strings such as tags or keys are truncated to this length on the page.
const TEXT_CHARS_MAX: usize = 200;

/// Renders the HTML content of the page, with what `caller` may read.
///
/// # Errors
/// If the cluster fails a request.
pub(super) async fn content(api: &Api, caller: &Caller) -> Result<String, HttpError> {
    let permit = api.budgets.no_script_pages.acquire().await;
    let _permit = permit.map_err(|error| HttpError::internal(error.to_string()))?;
    let summary = lookup::ask(api, caller, query::summary()).await?;
    let permissions = access::permissions(api, caller).await?;
    let mut html = String::new();
    put_nodes(&mut html, &summary.nodes);
    put_services(&mut html, summary.services, &summary.instances);
    if permissions.allows(Resource::Agent.read(&api.config.node.name)) {
        balancers::put(&mut html, &api.monitoring.load_balancers);
    }
    put_keys(&mut html, &summary.keys);
    Ok(html)
}

fn put_nodes(html: &mut String, nodes: &First<NodeInfo>) {
    let mut rows = String::new();
    for NodeInfo { node, checks, .. } in &nodes.rows {
        let name = shown(node.node.as_str());
        let address = shown(&node.address);
        let _ = write!(
            rows,
            "<tr><td>{name}</td><td>{address}</td>{}</tr>",
            health_cell(checks)
        );
    }
    table(
        html,
        &format!("Nodes ({})", nodes.total),
        &["Node", "Address", "Health"],
        &rows,
    );
    and_more_with_health(html, nodes, |node| &node.checks);
}

/// Appends a heading and a table. `rows` is the finished HTML of the table's rows.
pub(super) fn table(html: &mut String, title: &str, columns: &[&str], rows: &str) {
    let columns = columns.join("</th><th>");
    let _ = write!(
        html,
        "<h2>{title}</h2><table><tr><th>{columns}</th></tr>{rows}</table>"
    );
}

fn put_services(html: &mut String, service_count: usize, instances: &First<Instance>) {
    let mut rows = String::new();
    for instance in &instances.rows {
        put_instance_row(&mut rows, instance);
    }
    let columns = ["Service", "Instance", "Node", "Address", "Tags", "Health"];
    table(
        html,
        &format!("Services ({service_count})"),
        &columns,
        &rows,
    );
    and_more_with_health(html, instances, |instance| &instance.checks);
}

fn put_instance_row(html: &mut String, instance: &Instance) {
    let service = &instance.service;
    let address: &str = if service.address.is_empty() {
        &instance.node.address
    } else {
        &service.address
    };
    let tags = service.tags.as_deref().unwrap_or_default().join(", ");
    let _ = write!(
        html,
        "<tr><td>{}</td><td>{}</td><td>{}</td><td>{}:{}</td><td>{}</td>{}</tr>",
        shown(service.service.as_str()),
        shown(service.id.as_str()),
        shown(instance.node.node.as_str()),
        shown(address),
        service.port,
        shown(&tags),
        health_cell(&instance.checks),
    );
}

/// Renders a table cell with the worst status of the checks, and the names of those not passing.
fn health_cell(checks: &[Arc<CheckRow>]) -> String {
    let mut worst_status = None;
    let mut failing_names = Vec::new();
    let mut failing_count = 0_usize;
    for check in checks {
        worst_status = worst_status.max(Some(&check.status));
        if check.status != CheckStatus::Passing {
            failing_count += 1;
            if failing_names.len() < CHECKS_MAX {
                failing_names.push(shown(&check.name));
            }
        }
    }
    let Some(worst_status) = worst_status else {
        return "<td class=\"none\">no checks</td>".to_owned();
    };
    let class = match worst_status {
        CheckStatus::Passing => "passing",
        CheckStatus::Warning => "warning",
        CheckStatus::Critical | CheckStatus::Other(_) => "critical",
    };
    let unnamed_count = failing_count - failing_names.len();
    if unnamed_count > 0 {
        failing_names.push(format!("and {unnamed_count} more"));
    }
    let status = escape(worst_status.as_str());
    format!(
        "<td class=\"{class}\">{status} {}</td>",
        failing_names.join(", ")
    )
}

fn put_keys(html: &mut String, keys: &First<Key>) {
    let _ = write!(html, "<h2>Keys ({})</h2><ul>", keys.total);
    for key in &keys.rows {
        let _ = write!(html, "<li><code>{}</code></li>", shown(&key.to_string()));
    }
    html.push_str("</ul>");
    and_more(html, keys.total, keys.rows.len());
}

/// Appends "and N more" if only `listed` of `total` rows are on the page.
pub(super) fn and_more(html: &mut String, total: usize, listed: usize) {
    let more = total.saturating_sub(listed);
    if more > 0 {
        let _ = write!(html, "<p class=\"none\">and {more} more</p>");
    }
}

/// Appends "and N more" to a list of nodes or instances. Failing rows are sorted first, so if the
/// last listed row passes its checks, the note can say that none of the omitted rows fails.
fn and_more_with_health<T>(html: &mut String, list: &First<T>, checks: fn(&T) -> &[Arc<CheckRow>]) {
    let passes = |item: &T| {
        checks(item)
            .iter()
            .all(|row| row.status == CheckStatus::Passing)
    };
    if list.total > list.rows.len() && list.rows.last().is_some_and(passes) {
        let more = list.total - list.rows.len();
        let _ = write!(
            html,
            "<p class=\"none\">and {more} more, none of which fails</p>"
        );
    } else {
        and_more(html, list.total, list.rows.len());
    }
}

/// Truncates and escapes a stored string for display on the page.
pub(super) fn shown(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", escape(text.get(..end).unwrap_or_default())),
        None => escape(text),
    }
}

/// Escapes a string for HTML text or for a quoted attribute value.
pub fn escape(text: &str) -> String {
    let text = text
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;");
    text.replace('"', "&#34;").replace('\'', "&#39;")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(status: CheckStatus, name: &str) -> Arc<CheckRow> {
        Arc::new(CheckRow {
            name: name.into(),
            status,
            ..CheckRow::default()
        })
    }

    #[test]
    fn nothing_from_outside_can_end_a_tag_or_an_attribute() {
        assert_eq!(
            escape("<a b='c' d=\"&\">"),
            "&lt;a b=&#39;c&#39; d=&#34;&amp;&#34;&gt;"
        );
    }

    #[test]
    fn the_worst_check_decides_and_the_failing_are_named() {
        let checks = [
            check(CheckStatus::Passing, "fine"),
            check(CheckStatus::Critical, "<bad>"),
        ];
        let cell = health_cell(&checks);
        assert_eq!(cell, "<td class=\"critical\">critical &lt;bad&gt;</td>");
        assert!(health_cell(&[]).contains("no checks"));
    }

    #[test]
    fn long_texts_are_cut_and_many_checks_are_counted() {
        let long = "ü".repeat(TEXT_CHARS_MAX);
        assert_eq!(shown(&long), long);
        assert_eq!(shown(&format!("{long}<")), format!("{long}…"));
        let many: Vec<_> = (0..20)
            .map(|n| check(CheckStatus::Warning, &format!("c{n}")))
            .collect();
        assert!(health_cell(&many).ends_with("c6, c7, and 12 more</td>"));
    }

    #[test]
    fn omitted_rows_are_counted() {
        let omitted = |total| {
            let mut html = String::new();
            and_more(&mut html, total, 500);
            html
        };
        assert_eq!(omitted(500), "");
        assert_eq!(omitted(502), "<p class=\"none\">and 2 more</p>");
    }
}
