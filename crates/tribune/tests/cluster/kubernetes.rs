//! `sync-kubernetes` with a real catalog, and an API server that lists random services.
//! `SEED` chooses them, or else the seed of the property tests.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use serde_json::{Value, json};
use tribune_testkit::{Agent, AgentCommand, Process, wait_until};

use crate::{env_number, program, program_path, temp_dir};

const SERVICES: usize = 200;
const ADDRESSES: [&str; 6] = [
    "10.0.0.1",
    "10.0.0.2",
    "fd00::a",
    "FD00:0::A",
    "::ffff:10.0.0.3",
    "Db.example.test.",
];

/// A second sync knows only what the catalog returns, as the first does after each comparison.
#[test]
fn a_sync_rewrites_no_service_of_any_shape() -> Result<()> {
    let seed = env_number("SEED", env_number("PROPTEST_RNG_SEED", 1));
    println!("SEED={seed}");
    let mut runner = TestRunner::new(Config {
        rng_seed: RngSeed::Fixed(seed),
        ..Config::default()
    });
    let agent = AgentCommand::dev(program_path()).start()?;
    for addresses in ["pods", "consul"] {
        let tree = vec(any_shape(), SERVICES).new_tree(&mut runner);
        let mut shapes = tree.expect("no shape is rejected").current();

        shapes.push(marker("first"));
        let (written, log) = sync_until("first", &agent, addresses, &shapes)?;
        ensure!(
            written > SERVICES / 4 && !log.contains("cannot update"),
            "SEED={seed}\n{log}"
        );

        shapes.push(marker("second"));
        let (written, log) = sync_until("second", &agent, addresses, &shapes)?;
        ensure!(
            written == 1 && log.contains(" removed=0"),
            "SEED={seed}\n{log}"
        );
        agent.put("/v1/catalog/deregister", r#"{"Node": "k8s-sync"}"#)?;
    }
    Ok(())
}

/// A service and its slices, without their names.
#[derive(Clone, Debug)]
struct Shape {
    service: Value,
    slices: Vec<Value>,
}

/// A service with one instance. It needs the nodes, so the update that registers it has seen all.
fn marker(name: &str) -> Shape {
    let service = json!({
        "metadata": { "annotations": { "consul.hashicorp.com/service-name": name } },
        "spec": { "type": "NodePort" },
    });
    let slice = json!({ "endpoints": [{ "addresses": ["10.0.0.1"], "nodeName": "a" }] });
    Shape {
        service,
        slices: vec![slice],
    }
}

/// Runs a sync until it has registered the marker. Returns the count of its writes, and its log.
fn sync_until(
    marker: &str,
    agent: &Agent,
    addresses: &str,
    shapes: &[Shape],
) -> Result<(usize, String)> {
    let instances = || -> Result<Vec<Value>> {
        let node: Value = serde_json::from_str(&agent.get("/v1/catalog/node-services/k8s-sync")?)?;
        Ok(node["Services"].as_array().cloned().unwrap_or_default())
    };
    let before = instances()?.len();
    let directory = temp_dir();
    let kubeconfig = directory.path().join("kubeconfig");
    let server = format!("http://{}", serve(shapes)?);
    let content = json!({
        "current-context": "c",
        "contexts": [{ "name": "c", "context": { "cluster": "c" } }],
        "clusters": [{ "name": "c", "cluster": { "server": server } }],
    });
    fs::write(&kubeconfig, content.to_string())?;
    let mut command = program(&["sync-kubernetes", "-all", "-cluster-name=c"]);
    command.args([
        "-addresses",
        addresses,
        "-http-addr",
        &agent.http.to_string(),
    ]);
    let mut sync = Process::spawn("sync", command.arg("-kubeconfig").arg(kubeconfig), None)?;

    let mut written = 0;
    wait_until("the end of the update with the marker", || {
        sync.check_running()?;
        let instances = instances()?;
        ensure!(
            instances.iter().any(|row| row["Service"] == marker),
            "{}",
            sync.last_lines()
        );
        written = registrations(&sync.log())?;
        ensure!(before + written >= instances.len(), "{}", sync.last_lines());
        Ok(())
    })?;
    Ok((written, sync.log()))
}

fn registrations(log: &str) -> Result<usize> {
    let count = |rest: &str| {
        Ok(rest
            .split_once(' ')
            .context("half a line")?
            .0
            .parse::<usize>()?)
    };
    log.split(" registered=").skip(1).map(count).sum()
}

/// Starts an API server whose watches stay open and silent.
fn serve(shapes: &[Shape]) -> Result<SocketAddr> {
    let mut services = Vec::new();
    let mut slices = Vec::new();
    for (
        number,
        Shape {
            mut service,
            slices: own,
        },
    ) in shapes.iter().cloned().enumerate()
    {
        let name = format!("s{number}");
        service["metadata"]["name"] = json!(name);
        service["metadata"]["namespace"] = json!("shop");
        services.push(service);
        for mut slice in own {
            let labels = json!({ "kubernetes.io/service-name": name });
            let name = slices.len().to_string();
            slice["metadata"] = json!({ "namespace": "shop", "name": name, "labels": labels });
            slices.push(slice);
        }
    }
    let node = |name: &str, kind: &str, address: &str| {
        let addresses = json!([{ "type": kind, "address": address }]);
        json!({ "metadata": { "name": name }, "status": { "addresses": addresses } })
    };
    let nodes = vec![
        node("a", "InternalIP", "10.1.0.1"),
        node("b", "ExternalIP", "2001:db8::1"),
    ];
    let lists = [
        ("/services?", services),
        ("/endpointslices?", slices),
        ("/nodes?", nodes),
    ];

    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || -> Result<()> {
        let mut watches = Vec::new();
        loop {
            let (mut stream, _) = listener.accept()?;
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
            if head.contains("watch=true") {
                watches.push(stream);
            } else if let Some((_, items)) = lists.iter().find(|(path, _)| head.contains(path)) {
                stream.write_all(
                    json!({ "kind": "List", "items": items })
                        .to_string()
                        .as_bytes(),
                )?;
            }
        }
    });
    Ok(address)
}

fn any_shape() -> impl Strategy<Value = Shape> {
    let kind = select(&["ClusterIP", "NodePort", "LoadBalancer", "ExternalName"][..]);
    let external_ips = prop_oneof![3 => Just(Vec::new()), 1 => subsequence(&ADDRESSES[..5], 1..3)];
    let ingress = (select(&["ip", "hostname"][..]), select(&ADDRESSES[..]))
        .prop_map(|(key, address)| json!({ key: address }));
    let slice = (any_ports(), vec(any_endpoint(), 0..4))
        .prop_map(|(ports, endpoints)| json!({ "ports": ports, "endpoints": endpoints }));
    let parts = (
        any_annotations(),
        kind,
        any_ports(),
        external_ips,
        vec(ingress, 0..3),
    );
    (parts, vec(slice, 0..3)).prop_map(|((annotations, kind, ports, ips, ingress), slices)| {
        let service = json!({
            "metadata": { "annotations": annotations },
            "spec": { "type": kind, "ports": ports, "externalIPs": ips },
            "status": { "loadBalancer": { "ingress": ingress } },
        });
        Shape { service, slices }
    })
}

fn any_ports() -> impl Strategy<Value = Value> {
    let number = select(&[None, Some(80), Some(65535)][..]);
    (subsequence(&["", "http", "admin"][..], 0..=3), number).prop_map(|(names, number)| {
        let port = |name| json!({ "name": name, "port": number, "nodePort": 30080 });
        if names.is_empty() {
            Value::Null
        } else {
            names.into_iter().map(port).collect()
        }
    })
}

fn any_endpoint() -> impl Strategy<Value = Value> {
    let name = || select(&[None, Some("a"), Some("b"), Some("gone")][..]);
    let ready = select(&[None, Some(true), Some(false)][..]);
    (select(&ADDRESSES[..]), ready, name(), name()).prop_map(|(address, ready, node, pod)| {
        json!({
            "addresses": [address], "conditions": { "ready": ready },
            "nodeName": node, "zone": node, "targetRef": { "name": pod },
        })
    })
}

fn any_annotations() -> impl Strategy<Value = Value> {
    let text = "[aAé<&\"\\\\, \n\u{0}\u{2028}/.]{0,6}";
    let annotation = prop_oneof![
        ("name|tags", text),
        ("tags", "(k8s,|a,|A,|,){0,4}"),
        ("port", "|http|admin|0|80|7000|none"),
        ("weight", "|0|7|65535|70000|-1|x"),
        ("meta-(|a|A|a\\.b|consul-a|port-http|external-source)", text),
        ("meta-long", "v{511,513}"),
    ];
    let filler_count = select(&[0, 0, 0, 70][..]);
    (vec(annotation, 0..5), filler_count).prop_map(|(chosen, filler_count)| {
        let fillers = (0..filler_count).map(|number| (format!("meta-k{number}"), String::new()));
        let full = |(name, value)| (format!("consul.hashicorp.com/service-{name}"), value);
        chosen.into_iter().chain(fillers).map(full).collect()
    })
}
