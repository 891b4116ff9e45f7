//! What the load balancers do, for the API and the metrics.

use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tribune_api::balancing::{BalancedInstance, BalancedService};
use tribune_http_server::params::Params;
use tribune_metrics::{ComputedGauge, Registry, count_as_f64};
use tribune_routes::explain::{Question, QuestionError};
use tribune_routes::report::{Health, RoutesQuery, RoutesReport, UrlReport};

use crate::HttpError;

/// The running load balancers. A clone shows the same ones.
#[derive(Clone, Default)]
pub struct Observers(Arc<ArcSwap<Vec<Box<dyn Observer>>>>);

/// Reads what one running load balancer does. Only a front door has a table of routes, so a plain
/// balancer returns `None` from the methods about them.
pub trait Observer: Send + Sync {
    /// The load balancer's services, with their instances.
    fn status(&self) -> Vec<BalancedService>;

    /// One row for each listener, without instances.
    fn listeners(&self) -> Vec<BalancedService>;

    /// The address of its first listener, and the state of its routes.
    fn health(&self) -> Option<(SocketAddr, Health)>;

    /// The rows of its table that the query selects.
    fn routes(&self, query: &RoutesQuery) -> Option<RoutesReport>;

    /// What it would do with a request. Fails if the URL is not valid, or no listener is for it.
    fn explain(&self, question: &Question) -> Option<Result<UrlReport, QuestionError>>;
}

impl std::fmt::Debug for Observers {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Observers")
    }
}

impl Observers {
    /// Reports list the load balancers in this order.
    pub fn replace(&self, observers: Vec<Box<dyn Observer>>) {
        self.0.store(Arc::new(observers));
    }

    /// The services of all load balancers.
    pub fn status(&self) -> Vec<BalancedService> {
        self.0
            .load_full()
            .iter()
            .flat_map(|observer| observer.status())
            .collect()
    }

    /// One row for each load balancer, without instances. It includes those that choose the service
    /// by the host of a request, which have no status before their first one.
    pub fn listeners(&self) -> Vec<BalancedService> {
        self.0
            .load_full()
            .iter()
            .flat_map(|observer| observer.listeners())
            .collect()
    }

    /// The table of each front door.
    pub fn tables(&self, query: &RoutesQuery) -> Vec<RoutesReport> {
        self.0
            .load_full()
            .iter()
            .filter_map(|observer| observer.routes(query))
            .collect()
    }

    /// The same for the parameters `search`, `offset` and `limit`.
    ///
    /// # Errors
    /// 400 if a number is not valid.
    pub fn routes(&self, params: &Params) -> Result<Vec<RoutesReport>, HttpError> {
        let number = |name: &str| {
            let invalid = |_| HttpError::bad(format!("{name} must be a whole number, 0 or more"));
            params
                .find(name)
                .map(|text| text.parse::<usize>().map_err(invalid))
                .transpose()
        };
        let search = params.get("search").to_owned();
        let offset = number("offset")?.unwrap_or(0);
        Ok(self.tables(&RoutesQuery {
            search,
            offset,
            limit: number("limit")?,
        }))
    }

    /// What each front door with a listener for the request would do with it. If the URL has the
    /// port of some, only they count.
    ///
    /// # Errors
    /// 400 if the parameters describe no request, or none for these front doors.
    pub fn explain(&self, params: &Params) -> Result<Vec<UrlReport>, HttpError> {
        let question = question(params)?;
        let mut reports = Vec::new();
        let mut refusal = None::<QuestionError>;
        for observer in self.0.load_full().iter() {
            match observer.explain(&question) {
                Some(Ok(report)) => reports.push(report),
                Some(Err(error)) => refusal = Some(error),
                None => {}
            }
        }
        if let Some(error) = refusal.filter(|_| reports.is_empty()) {
            return Err(HttpError::bad(error.to_string()));
        }
        let port = question
            .url
            .parse::<hyper::Uri>()
            .ok()
            .and_then(|url| url.port_u16());
        let has_port = |report: &UrlReport| {
            port.is_some_and(|port| report.listen.ends_with(&format!(":{port}")))
        };
        if reports.iter().any(has_port) {
            reports.retain(has_port);
        }
        Ok(reports)
    }

    /// Adds gauges for each front door and each instance.
    pub fn register(&self, registry: &Registry) {
        let balancers = self.clone();
        registry.compute(move |gauges| {
            let running = balancers.0.load_full();
            for (address, health) in running.iter().filter_map(|observer| observer.health()) {
                let labels = vec![("balancer", address.to_string())];
                let gauge = |(name, value)| ComputedGauge {
                    name,
                    labels: labels.clone(),
                    value,
                };
                gauges.extend(health_values(health).map(gauge));
            }
            for BalancedService {
                listen,
                service,
                instances,
                ..
            } in balancers.status()
            {
                for instance in instances {
                    let id = format!("{}/{}", instance.node, instance.id);
                    let labels = vec![
                        ("balancer", listen.clone()),
                        ("service", service.clone()),
                        ("instance", id),
                    ];
                    let gauge = |(name, value)| ComputedGauge {
                        name,
                        labels: labels.clone(),
                        value,
                    };
                    gauges.extend(values(&instance).map(gauge));
                }
            }
        });
    }
}

fn question(params: &Params) -> Result<Question, HttpError> {
    let given = |name| params.find(name).filter(|text| !text.is_empty());
    let header = |text: &str| {
        let (name, value) = text
            .split_once(':')
            .ok_or_else(|| HttpError::bad("a header must have the form NAME: VALUE"))?;
        Ok((name.trim().to_ascii_lowercase(), value.trim().to_owned()))
    };
    let client = given("client").map(str::parse).transpose();
    Ok(Question {
        url: given("url")
            .ok_or_else(|| HttpError::bad("the parameter url is missing"))?
            .to_owned(),
        method: params.get("method").to_ascii_uppercase(),
        headers: params
            .all("header")
            .map(header)
            .collect::<Result<_, HttpError>>()?,
        client: client.map_err(|_| HttpError::bad("client must be an IP address"))?,
        listener: given("listener").map(str::to_owned),
    })
}

fn health_values(health: Health) -> [(&'static str, f64); 4] {
    [
        ("load_balancer.failing", f64::from(health.is_failing)),
        ("load_balancer.outdated", f64::from(health.is_outdated)),
        (
            "load_balancer.closed_routes",
            count_as_f64(health.closed_routes),
        ),
        (
            "load_balancer.refused_tags",
            count_as_f64(health.refused_tags),
        ),
    ]
}

fn values(instance: &BalancedInstance) -> [(&'static str, f64); 6] {
    let seconds = |time: tribune_api::duration::GoDuration| time.to_std().as_secs_f64();
    [
        ("load_balancer.requests", count_as_f64(instance.requests)),
        ("load_balancer.errors", count_as_f64(instance.errors)),
        ("load_balancer.open_requests", f64::from(instance.open)),
        (
            "load_balancer.in_use",
            if instance.out.is_empty() { 1.0 } else { 0.0 },
        ),
        ("load_balancer.p50_seconds", seconds(instance.p50)),
        ("load_balancer.p99_seconds", seconds(instance.p99)),
    ]
}
