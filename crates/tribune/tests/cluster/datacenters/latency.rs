//! A benchmark: three datacenters with 80 ms between them, under load. One freezes and returns.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tribune_testkit::relay::relay;

use super::*;

const ONE_WAY: Duration = Duration::from_millis(40);

/// Its server port is far away. Gossip has a direct way.
fn start(folder: &Path, number: u8) -> Agent {
    let [inner, outer] = [number, number + 10].map(|host| Ipv4Addr::new(127, 0, 43, host));
    relay((outer, 8300).into(), (inner, 8300).into(), ONE_WAY).expect("a port");
    let config = format!(
        r#"{CLOSED} {SECONDARY} datacenter = "dc{number}" kv_replication = {{ "app/" = "dc1" }}
        advertise_addr_wan = "{outer}" serf_wan = "{outer}" retry_join_wan = ["127.0.43.11"]"#
    );
    let command = AgentCommand::server(program_path(), &folder.join(number.to_string()));
    command
        .on_address(inner)
        .usual_ports()
        .config(&config)
        .start()
        .expect("a server")
}

fn time(work: impl FnOnce()) -> Duration {
    let began = Instant::now();
    work();
    began.elapsed()
}

fn median(mut work: impl FnMut()) -> Duration {
    let mut times: Vec<_> = (0..41).map(|_| time(&mut work)).collect();
    times.sort();
    times[times.len() / 2]
}

fn median_read(to: SocketAddr, datacenter: &str) -> Duration {
    let mut connection = tribune_testkit::http::Connection::open(to).expect("a connection");
    let path = format!("/v1/kv/app/load?token=root&dc={datacenter}");
    median(|| {
        _ = connection
            .send("GET", &path, b"")
            .and_then(|it| it.good())
            .expect("a key")
    })
}

#[test]
#[ignore = "needs an idle machine: it is a benchmark"]
fn measure_three_distant_datacenters() {
    let folder = temp_dir();
    let [one, two, three] = [1, 2, 3].map(|number| start(folder.path(), number));
    let ask = |agent: &Agent, method, path: &str, body: &str| {
        eventually(agent.http, "root", method, path, body)
    };
    for agent in [&two, &three] {
        await_text(agent.http, "", "/v1/acl/replication", r#""Running":true"#);
        ask(
            agent,
            "PUT",
            "/v1/catalog/register",
            r#"{"Node":"n","Address":"::1","Service":{"Service":"db"}}"#,
        );
    }
    let query =
        r#"{"Name":"q","Service":{"Service":"db","Failover":{"Datacenters":["dc2","dc3"]}}}"#;
    ask(&one, "POST", "/v1/query", query);
    let is_done = AtomicBool::new(false);
    let load = |path: &str| {
        while !is_done.load(Ordering::Relaxed) {
            let _ = send(
                one.http,
                "root",
                "PUT",
                path,
                &format!("{:?}", Instant::now()),
            );
            // Nothing changes this key, so the read only sets the pace.
            let _ = send(
                one.http,
                "root",
                "GET",
                "/v1/kv/pace?index=999999999&wait=20ms",
                "",
            );
        }
    };
    std::thread::scope(|scope| {
        let paths = ["/v1/kv/app/load", "/v1/kv/a?dc=dc2", "/v1/kv/a?dc=dc3"];
        paths
            .into_iter()
            .for_each(|path| _ = scope.spawn(move || load(path)));
        let _end = Finally(&is_done);
        await_text(three.http, "root", "/v1/kv/app/load", "Value");
        println!(
            "a read in its own datacenter: {:?}",
            median_read(three.http, "dc3")
        );
        println!("a forwarded read: {:?}", median_read(one.http, "dc3"));
        let new_token = median(|| {
            let token = ask(&one, "PUT", "/v1/acl/token", "{}");
            let secret = token["SecretID"].as_str().unwrap();
            send(two.http, secret, "GET", "/v1/acl/token/self", "")
                .unwrap()
                .good()
                .unwrap();
        });
        println!("creating a token and using it in a secondary: {new_token:?}");

        two.process.pause().unwrap();
        let began = Instant::now();
        let failover = || {
            assert_eq!(
                ask(&one, "GET", "/v1/query/q/execute", "")["Datacenter"],
                "dc3"
            )
        };
        let failovers: Vec<_> = std::iter::repeat_with(|| time(failover))
            .take_while(|_| began.elapsed().as_secs() < 45)
            .collect();
        println!(
            "failover from a frozen one: slowest {:?}, last {:?}",
            failovers.iter().max(),
            failovers.last()
        );
        println!(
            "a forwarded read meanwhile: {:?}",
            median_read(one.http, "dc3")
        );
        ask(&one, "PUT", "/v1/kv/app/late", "new");
        ask(&one, "PUT", "/v1/acl/policy", r#"{"Name":"late"}"#);
        two.process.signal(Signal::CONT).unwrap();
        let back = time(|| {
            await_text(two.http, "root", "/v1/kv/app/late?raw", "new");
            await_text(two.http, "root", "/v1/acl/policies", "late");
            await_text(one.http, "root", "/v1/query/q/execute", r#""Failovers":1"#);
        });
        println!("from its return until all is current: {back:?}");
    });
}

/// Ends the load, also after a panic.
struct Finally<'a>(&'a AtomicBool);

impl Drop for Finally<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
