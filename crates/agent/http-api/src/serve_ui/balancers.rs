//! Renders the routes and instances of load balancers as HTML, both for the agent's page without
//! JavaScript and for the status page of `tribune lb`.
//!
//! All stored text goes through `shown`, which truncates and escapes it. After a list that may have
//! been cut short, `and_more` says how many items were left out.

use std::fmt::Write as _;

use tribune_api::balancing::{BalancedInstance, BalancedService};
use tribune_routes::report::{RoutesQuery, RoutesReport};

use super::no_script_page::{and_more, shown, table};
use crate::api::balancers::Observers;

const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;max-width:60rem;margin:2rem auto;\
padding:0 1rem;color:#222}h1{font-size:1.4rem}h2{font-size:1.1rem;margin-top:2rem}\
table{border-collapse:collapse;width:100%}th,td{text-align:left;padding:.3rem .6rem;\
border-bottom:1px solid #ddd}code{word-break:break-all}.passing{color:#17703a}\
.warning{color:#8a5a00}.critical{color:#b3261e}.none{color:#777}";

/// Renders a complete HTML page with the status of all load balancers in this process.
pub fn page(balancers: &Observers) -> String {
    let mut html = format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\">\
         <title>load balancer</title><meta name=\"viewport\" content=\"width=device-width\">\
         <style>{STYLE}</style></head><body><h1>Tribune <small>load balancer</small></h1>"
    );
    put(&mut html, balancers);
    html.push_str("</body></html>\n");
    html
}

/// Appends the routes and services of all load balancers to `html`, if there are any.
pub(super) fn put(html: &mut String, balancers: &Observers) {
    let query = RoutesQuery {
        limit: Some(ROUTES_MAX),
        ..RoutesQuery::default()
    };
    for report in balancers.tables(&query) {
        put_routes(html, &report);
    }
    put_services(html, &balancers.status());
}

fn put_routes(html: &mut String, report: &RoutesReport) {
    let addresses: Vec<_> = report
        .listeners
        .iter()
        .map(|row| shown(&row.address))
        .collect();
    let mut rows = String::new();
    for route in &report.routes {
        let class = if route.closed {
            " class=\"critical\""
        } else {
            ""
        };
        let condition = shown(&route.condition);
        let protocol = shown(&route.protocol);
        let action = shown(&route.action);
        let origin = shown(&route.origin);
        let _ = write!(
            rows,
            "<tr><td>{condition}</td><td>{protocol}</td><td{class}>{action}</td>\
             <td>{origin}</td></tr>"
        );
    }
    let title = format!("Routes at {}", addresses.join(", "));
    table(
        html,
        &title,
        &["Match", "Protocol", "Action", "Origin"],
        &rows,
    );
    and_more(html, report.route_count, report.routes.len());

    for text in report
        .problems
        .iter()
        .chain(report.warnings.iter().map(|row| &row.text))
    {
        let _ = write!(html, "<p class=\"warning\">{}</p>", shown(text));
    }
    and_more(html, report.warning_count, report.warnings.len());
}

fn put_services(html: &mut String, services: &[BalancedService]) {
    for BalancedService {
        listen,
        service,
        instances,
        ..
    } in services.iter().take(SERVICES_MAX)
    {
        let mut rows = String::new();
        // Instances that get no traffic come first, because the page may not have room for all.
        let (excluded, in_use): (Vec<_>, Vec<_>) = instances
            .iter()
            .partition(|instance| !instance.out.is_empty());
        for balanced in excluded.into_iter().chain(in_use).take(INSTANCES_MAX) {
            put_instance_row(&mut rows, balanced);
        }
        let title = format!("{} is balanced at {}", shown(service), shown(listen));
        let columns = [
            "Instance", "Node", "Address", "Requests", "Errors", "Open", "p50", "p99", "Traffic",
        ];
        table(html, &title, &columns, &rows);
        and_more(html, instances.len(), instances.len().min(INSTANCES_MAX));
    }
    and_more(html, services.len(), services.len().min(SERVICES_MAX));
}

fn put_instance_row(html: &mut String, balanced: &BalancedInstance) {
    // `out` is the reason why the instance gets no traffic, and is empty if it does get traffic.
    let (class, traffic) = match balanced.out.as_str() {
        "" => ("passing", "yes".to_owned()),
        reason => ("critical", format!("no: {}", shown(reason))),
    };
    let _ = write!(
        html,
        "<tr><td>{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td>\
         <td>{}</td><td class=\"{class}\">{traffic}</td></tr>",
        shown(&balanced.id),
        shown(&balanced.node),
        shown(&balanced.address),
        balanced.requests,
        balanced.errors,
        balanced.open,
        balanced.p50,
        balanced.p99,
    );
}

/// The most instances of one service that the page shows.
const INSTANCES_MAX: usize = 500;
const SERVICES_MAX: usize = 500;
/// The most routes, and also the most warnings, that the page shows for one load balancer.
const ROUTES_MAX: usize = 500;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_says_why_an_instance_gets_no_traffic() {
        let out = "its check <web> is critical".to_owned();
        let instance = BalancedInstance {
            id: "web1".into(),
            out,
            ..BalancedInstance::default()
        };
        let service = BalancedService {
            listen: "[::]:80".into(),
            service: "web".into(),
            instances: vec![instance; INSTANCES_MAX + 1],
            ..BalancedService::default()
        };
        let mut html = String::new();
        put_services(&mut html, &[service]);
        assert!(html.contains("web is balanced at [::]:80"), "{html}");
        assert!(
            html.contains("no: its check &lt;web&gt; is critical"),
            "{html}"
        );
        assert!(html.contains("and 1 more"), "{html}");
    }
}
