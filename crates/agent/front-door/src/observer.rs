//! Reads what a running front door does, for the HTTP API, the status page and the metrics.

use std::net::SocketAddr;
use std::sync::Arc;

use tribune_api::balancing::BalancedService;
use tribune_api::time::GoTime;
use tribune_balancer::matcher::host;
use tribune_edge::Edge;
use tribune_routes::explain::{self, Listing, Outcome, Question, QuestionError, RouteRow};
use tribune_routes::model::Transport;
use tribune_routes::table::Table;

use crate::certificates::SharedAcme;
use crate::report::{CertificateRow, ListenerRow, RoutesQuery, RoutesReport, UrlReport};
use crate::tags::Progress;

/// It shows the listeners of the time when it was made, and everything else as it is now.
#[derive(Clone)]
pub struct Observer {
    pub(crate) edge: Edge,
    /// By name.
    pub(crate) listeners: Vec<(String, SocketAddr)>,
    pub(crate) progress: Arc<Progress>,
    pub(crate) acme: SharedAcme,
}

impl Observer {
    /// Its services with their instances, under the address of its first listener.
    pub fn status(&self) -> Vec<BalancedService> {
        self.listeners.first().map(|(_, address)| self.edge.status(*address)).unwrap_or_default()
    }

    /// One row for each listener, without a service.
    pub fn listeners(&self) -> impl Iterator<Item = BalancedService> {
        let row = |listen| BalancedService { listen, ..BalancedService::default() };
        self.listeners.iter().map(move |(_, address)| row(address.to_string()))
    }

    pub fn routes(&self, query: &RoutesQuery) -> RoutesReport {
        let Listing { mut routes, mut warnings } = explain::listing(&self.edge.table());
        let mut certificates = self.certificates();
        let search = query.search.to_lowercase();
        let has = |text: &String| text.to_lowercase().contains(&search);
        if !search.is_empty() {
            routes.retain(|row| [&row.condition, &row.action, &row.origin].into_iter().any(has));
            warnings.retain(|row| has(&row.text));
            certificates.retain(|row| row.names.iter().any(has));
        }
        let (route_count, warning_count) = (routes.len(), warnings.len());
        let limit = query.limit.unwrap_or(usize::MAX);
        let routes = routes.into_iter().skip(query.offset).take(limit).collect();
        warnings.truncate(limit);
        certificates.truncate(limit);
        let listener = |(name, address): &(String, SocketAddr)| ListenerRow {
            name: name.clone(),
            address: address.to_string(),
        };
        let (listeners, problems) =
            (self.listeners.iter().map(listener).collect(), self.problems());
        RoutesReport {
            listeners,
            problems,
            routes,
            route_count,
            warnings,
            warning_count,
            certificates,
        }
    }

    /// # Errors
    /// If the URL is not valid, or no listener is for it.
    pub fn explain(&self, question: &Question) -> Result<UrlReport, QuestionError> {
        let table = self.edge.table();
        let explanation = explain::explain(&table, question)?;
        let listener = self.listeners.iter().find(|(name, _)| *name == explanation.listener);
        let listen = listener.map(|(_, address)| address.to_string()).unwrap_or_default();
        let mut report = UrlReport { listen, problems: self.problems(), ..UrlReport::default() };
        let route = explanation.route.as_ref();
        if let Some(route) = route.filter(|_| explanation.outcome == Outcome::Forward) {
            report.backends = self.backends(&table, route);
        }
        let has_tls =
            table.settings().listener(&explanation.listener).is_some_and(|own| own.has_tls);
        let passthrough = Transport::TlsPassthrough.to_string();
        if has_tls && route.is_none_or(|route| route.protocol != passthrough) {
            let name = host_of(&question.url);
            let covering = self.certificates().into_iter().filter(|row| covers(row, &name));
            report.certificate = covering.max_by_key(|row| row.expires);
            if report.certificate.is_none() {
                report.problems.push(format!("the balancer has no certificate for {name}"));
            }
        }
        Ok(UrlReport { explanation, ..report })
    }

    fn backends(&self, table: &Table, row: &RouteRow) -> Vec<BalancedService> {
        let mut routes = table.entries().map(|entry| &entry.route).filter(|route| {
            route.origin.service().unwrap_or_default() == row.service
                && route.origin.to_string() == row.origin
                && route.transport.to_string() == row.protocol
        });
        let keys = routes.next().into_iter().flat_map(|route| route.action.backends());
        let backends = keys.map(|key| BalancedService {
            service: key.service.clone(),
            instances: self.edge.instances(key),
            ..BalancedService::default()
        });
        backends.collect()
    }

    fn problems(&self) -> Vec<String> {
        let is_complete = *self.progress.is_complete.borrow();
        let unread = "the catalog has not been read yet, so only the setting routes takes requests";
        let problem = self.progress.problem.borrow().clone();
        let problem =
            problem.map(|error| format!("the balancer cannot follow the catalog: {error}"));
        (!is_complete).then(|| unread.to_owned()).into_iter().chain(problem).collect()
    }

    fn certificates(&self) -> Vec<CertificateRow> {
        let files = self.edge.certificates().files().into_iter().map(|file| CertificateRow {
            names: file.names,
            file: file.path.display().to_string(),
            expires: file.info.map(|info| GoTime::from_unix_secs(info.not_after_s)),
            problem: file.error.unwrap_or_default(),
        });
        let ordered = self.acme.status().into_iter().map(|status| CertificateRow {
            names: vec![status.name],
            file: String::new(),
            expires: status.expires,
            problem: status.problem.unwrap_or_default(),
        });
        files.chain(ordered).collect()
    }
}

/// The host name of a valid URL, in lower case.
fn host_of(url: &str) -> String {
    let url = url.trim();
    let scheme = url.split_once("://").filter(|(scheme, _)| !scheme.contains(['/', '?']));
    let authority = scheme.map_or(url, |(_, rest)| rest).split(['/', '?', '#']).next();
    host::name(authority.unwrap_or_default()).to_ascii_lowercase()
}

/// A wildcard stands for one label.
fn covers(certificate: &CertificateRow, host: &str) -> bool {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    let is_wildcard = |name: &str| parent.is_some() && name.strip_prefix("*.") == parent;
    certificate.names.iter().any(|name| name == host || is_wildcard(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_covers_its_names_and_one_label_below_a_wildcard() {
        let names = vec!["a.org".to_owned(), "*.b.org".to_owned()];
        let certificate = CertificateRow { names, ..CertificateRow::default() };
        for (url, expected) in [
            ("https://A.org:8443/x", true),
            ("x.b.org/?to=https://c.org", true),
            ("https://b.org", false),
            ("https://x.y.b.org", false),
        ] {
            assert_eq!(covers(&certificate, &host_of(url)), expected, "{url}");
        }
    }
}
