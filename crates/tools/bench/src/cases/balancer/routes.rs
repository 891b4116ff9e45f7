//! A front door with a route for each of many services, compared with one that has a single route
//! for all their hosts. Both get the same requests: for one host, which shows what the size of the
//! table costs, and for all hosts in turn, which adds the cache misses. They have neither TLS nor a
//! log, whose cost would hide that of the routes. nginx takes the same test.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;
use tempfile::tempdir;
use tokio::time::sleep;
use tribune_bench::report::Report;

use super::{
    ANSWER_BYTES, CLIENTS, TURNS, Tagged, apart, free_address, get, register_tagged, start_nginx,
    tribune,
};
use crate::Options;
use crate::cases::kv::measured_on;
use crate::cases::run::millis;
use crate::load::{self, Request, Until};
use crate::server::{Mode, Server};

const ROUTES: usize = 10_000;
/// A prime. Steps of this length reach every route, in another order than that of their memory.
const STRIDE: usize = 7_919;
/// The requests for each route in a turn.
const VISITS: usize = 2;
const CHANGES: usize = 100;
const CHANGE_PAUSE: Duration = Duration::from_millis(20);
const CHANGE_TIME_MAX: Duration = Duration::from_secs(10);

pub async fn many(options: &Options, report: &mut Report) -> Result<()> {
    apart(async {
        let origin = Server::bare(ANSWER_BYTES)?;
        let routes = options.size(ROUTES);
        let agent_of_one = Server::agent(&options.program, Mode::Dev)?;
        let all_hosts = "*.example.org";
        register_tagged(
            &agent_of_one,
            Tagged {
                service: "web",
                host: all_hosts,
            },
            origin.http,
        )
        .await?;
        let agent_of_many = Server::agent(&options.program, Mode::Dev)?;
        fill_catalog(&agent_of_many, routes, origin.http).await?;
        let start = |agent: &Server| {
            tribune(
                &options.program,
                agent.http,
                free_address(),
                &["-routes-from-tags"],
            )
        };
        let with_one = start(&agent_of_one)?;
        let with_many = start(&agent_of_many)?;
        let folders = [tempdir()?, tempdir()?];
        let nginx_with_one = nginx([all_hosts.to_owned()], &origin, folders[0].path())?;
        let nginx_with_many = nginx((0..routes).map(host), &origin, folders[1].path())?;
        compare("Tribune", [&with_one, &with_many], routes, report).await?;
        compare("nginx", [&nginx_with_one, &nginx_with_many], routes, report).await?;
        let mut delays = Vec::new();
        for number in routes..routes + options.size(CHANGES) {
            sleep(CHANGE_PAUSE).await;
            let new = Tagged {
                service: &service(number),
                host: &host(number),
            };
            register_tagged(&agent_of_many, new, origin.http).await?;
            delays.push(time_until_routed(&with_many, number).await?);
        }
        delays.sort_unstable();
        let name = format!("{routes} routes: from a registration until its route answers");
        report.note(
            format!("{name}, median"),
            "ms",
            millis(delays[delays.len() / 2]),
        );
        report.note(
            format!("{name}, worst"),
            "ms",
            millis(delays[delays.len() - 1]),
        );
        Ok(())
    })
    .await
}

async fn compare(
    name: &str,
    [with_one, with_many]: [&Server; 2],
    routes: usize,
    report: &mut Report,
) -> Result<()> {
    for balancer in [with_one, with_many] {
        load::run(
            balancer.http,
            CLIENTS,
            Until::Sent(routes),
            scattered(routes),
        )
        .await?;
    }
    let one = format!("{name}, one route");
    let many = format!("{name}, {routes} routes");
    for _ in 0..TURNS {
        for (asked, hosts) in [("one host", 1), ("all hosts", routes)] {
            let one_us = cpu_us_each(with_one, VISITS * routes, hosts).await?;
            let many_us = cpu_us_each(with_many, VISITS * routes, hosts).await?;
            report.note(
                format!("{one}, {asked}: core time per request"),
                "µs",
                one_us,
            );
            report.note(
                format!("{many}, {asked}: core time per request"),
                "µs",
                many_us,
            );
            report.note(
                format!("{many}, {asked}: ratio to one route"),
                "x",
                many_us / one_us,
            );
        }
    }
    report.note(format!("{one}: memory"), "MB", with_one.rss()? / 1e6);
    report.note(format!("{many}: memory"), "MB", with_many.rss()? / 1e6);
    Ok(())
}

/// All hosts share one upstream, because each further one would have its own connections.
fn nginx(
    hosts: impl IntoIterator<Item = String>,
    origin: &Server,
    folder: &Path,
) -> Result<Server> {
    let listen = free_address();
    let mut servers = String::from(
        r#"server_names_hash_max_size 65536; server_names_hash_bucket_size 128;
           proxy_http_version 1.1;
           proxy_set_header Connection "";
           proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
           proxy_set_header X-Forwarded-Proto $scheme;"#,
    );
    let location = "location / { proxy_pass http://web; }";
    let server = |host| format!("server {{ listen {listen}; server_name {host}; {location} }}\n");
    servers.extend(hosts.into_iter().map(server));
    start_nginx(&servers, listen, origin, folder)
}

/// Each service has one instance and one host.
async fn fill_catalog(agent: &Server, services: usize, origin: SocketAddr) -> Result<()> {
    let registration = move |number| {
        let tags = [format!("urlprefix-{}/", host(number))];
        let body = json!({
            "Node": format!("n{}", number / 10),
            "Address": origin.ip().to_string(),
            "Service": { "Service": service(number), "Port": origin.port(), "Tags": tags },
        });
        let path = "/v1/catalog/register".to_owned();
        let body = body.to_string().into_bytes();
        Request {
            method: "PUT",
            path,
            body,
        }
    };
    load::run(agent.http, CLIENTS, Until::Sent(services), registration)
        .await
        .map(drop)
}

async fn cpu_us_each(balancer: &Server, requests: usize, hosts: usize) -> Result<f64> {
    let open = load::connect(balancer.http, CLIENTS).await?;
    Ok(
        measured_on(balancer, open, Until::Sent(requests), scattered(hosts))
            .await?
            .cpu_us_each,
    )
}

/// Asks without a pause, so the result includes one connection and one whole request.
async fn time_until_routed(balancer: &Server, number: usize) -> Result<Duration> {
    let began = Instant::now();
    let url = url(number);
    let mut client = balancer.connect().await?;
    while client.ask("GET", &url, b"").await?.status != 200 {
        ensure!(began.elapsed() < CHANGE_TIME_MAX, "{url} gets no route");
    }
    Ok(began.elapsed())
}

/// No host is asked again before all others have been.
fn scattered(hosts: usize) -> impl Fn(usize) -> Request + Send + Sync + 'static {
    move |number| get(&url(number * STRIDE % hosts))
}

fn url(number: usize) -> String {
    format!("http://{}/", host(number))
}

fn host(number: usize) -> String {
    format!("{}.example.org", service(number))
}

fn service(number: usize) -> String {
    format!("s{number:05}")
}
