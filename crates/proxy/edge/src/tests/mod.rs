//! A front door between a client and instances that echo its requests, all on loopback.

mod authentication;
mod backends;
mod certificates;
mod connections;
mod expiry;
mod instance;
mod listeners;
mod logs;
mod pki;
mod protocols;
mod responses;
mod retries;
mod steps;
mod tags;
mod traffic;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tribune_api::health::CheckServiceNode;
use tribune_balancer::proxy::{Proxy, Rules};
use tribune_balancer::{Instance, LoadBalancer};
use tribune_routes::settings::Settings;

use self::instance::Echo;
use crate::{CatalogWatch, Config, ConfigError, Edge, SharedRow};

struct Front {
    edge: Edge,
    proxy: Proxy,
}

/// A response. The body of an instance's is the request that it got.
#[derive(Debug)]
struct Reply {
    status: u16,
    head: String,
    body: String,
}

fn start_proxy(rules: Rules) -> Proxy {
    // A shell on macOS allows only 256 open files, and the tests run side by side.
    tribune_base::rlimit::raise();
    Proxy::start(rules, &TcpListener::bind("127.0.0.1:0").unwrap(), 1).unwrap()
}

impl Front {
    fn start(block: Value) -> Front {
        let edge = Edge::new(load(block).unwrap());
        let rules = edge.rules(edge.table().settings().listeners.first().unwrap());
        let proxy = start_proxy(rules);
        Front { edge, proxy }
    }

    /// With one route to the service `web`, which has one instance.
    async fn with_route(mut route: Value) -> (Front, Echo) {
        route
            .as_object_mut()
            .unwrap()
            .insert("service".to_owned(), "web".into());
        let front = Front::start(json!({ "routes": [route] }));
        let web = Echo::start("web-1").await;
        front.answer_watches(&[web.row("web", &[])]).await;
        (front, web)
    }

    /// Answers the new watches from this catalog.
    async fn answer_watches(&self, catalog: &[CheckServiceNode]) -> Vec<CatalogWatch> {
        let mut watches = Vec::new();
        while let Ok(watch) = timeout(Duration::ZERO, self.edge.next_catalog_watch()).await {
            answer(&watch, catalog);
            watches.push(watch);
        }
        watches
    }

    fn register(&self, service: &str, rows: &[CheckServiceNode]) {
        let rows = rows.iter().cloned().map(SharedRow::new).collect();
        assert_eq!(self.edge.set_service(service, rows, &BTreeSet::new()), None);
        self.edge.set_complete();
    }

    /// `url` has no scheme, and `headers` has one on each line.
    async fn get(&self, url: &str, headers: &str) -> Reply {
        self.send("GET", url, headers, "").await
    }

    async fn send(&self, method: &str, url: &str, headers: &str, body: &str) -> Reply {
        let mut stream = self
            .begin(method, url, &format!("connection: close\n{headers}"))
            .await;
        stream.write_all(body.as_bytes()).await.unwrap();
        Reply::read(&mut stream).await
    }

    async fn begin(&self, method: &str, url: &str, headers: &str) -> TcpStream {
        let (host, path) = url.split_at(url.find('/').unwrap());
        let headers = String::from_iter(headers.lines().map(|line| format!("{line}\r\n")));
        let head = format!("{method} {path} HTTP/1.1\r\nhost: {host}\r\n{headers}\r\n");
        let mut stream = TcpStream::connect(self.proxy.address()).await.unwrap();
        stream.write_all(head.as_bytes()).await.unwrap();
        stream
    }

    /// The names of the instances that answer so many requests.
    async fn instances(&self, url: &str, headers: &str, count: usize) -> Vec<String> {
        let mut names = BTreeSet::new();
        for _ in 0..count {
            names.insert(self.get(url, headers).await.instance().to_owned());
        }
        names.into_iter().collect()
    }
}

impl Reply {
    async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Reply {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(timeout(TIME_MAX, stream.read_u8()).await.unwrap().unwrap());
        }
        let head = String::from_utf8(head).unwrap();
        let mut body = vec![
            0;
            value(&head, "content-length")
                .unwrap_or("0")
                .parse()
                .unwrap()
        ];
        timeout(TIME_MAX, stream.read_exact(&mut body))
            .await
            .unwrap()
            .unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Reply {
            status,
            head,
            body: String::from_utf8(body).unwrap(),
        }
    }

    fn header(&self, name: &str) -> Option<&str> {
        value(&self.head, name)
    }

    /// A header of the request, as the instance got it.
    fn received(&self, name: &str) -> Option<&str> {
        value(&self.body, name)
    }

    /// The method and the target that the instance got.
    fn line(&self) -> &str {
        self.body.lines().next().unwrap_or_default()
    }

    fn instance(&self) -> &str {
        self.header("x-instance").unwrap_or(&self.body)
    }
}

fn value<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut values = head
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    values
        .next()
        .inspect(|_| assert_eq!(values.next(), None, "a second {name} in {head}"))
}

fn load(mut block: Value) -> Result<Config, ConfigError> {
    let keys = block.as_object_mut().unwrap();
    keys.insert("listen".to_owned(), "127.0.0.1:0".into());
    keys.insert("drain_timeout".to_owned(), "1ms".into());
    keys.insert("instance_idle_timeout".to_owned(), "1h".into());
    // It makes any block a front door.
    keys.entry("middlewares")
        .or_insert(json!({ "unused": { "max_body_bytes": 1 } }));
    let split = Settings::split(&block).unwrap();
    let balancer = LoadBalancer::parse(&split.rest).unwrap();
    Config::load(split.front_door.unwrap(), balancer, Instance::default())
}

/// None if no backend needs the watch.
fn answer(watch: &CatalogWatch, catalog: &[CheckServiceNode]) -> Option<()> {
    let source = watch.source();
    let rows: Vec<_> = catalog
        .iter()
        .filter(|row| {
            let has = |tag| {
                row.service
                    .tags
                    .iter()
                    .flatten()
                    .any(|present| present == tag)
            };
            row.service.service == source.service && source.tags.iter().all(has)
        })
        .collect();
    watch
        .set_rows(rows.into_iter().cloned().collect(), &BTreeSet::new())
        .then_some(())
}

const TIME_MAX: Duration = Duration::from_secs(60);
