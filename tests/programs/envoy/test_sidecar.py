"""What operators see of an Envoy sidecar: names, metrics, logs, exposed paths and rejections."""

import json
import socket

import pytest
from apps import echo_app, http_app, port_echoes
from sidecars import Sidecar, served_by, set_protocol, subsets

from harness import dev_agent, eventually, fetch, free_port

METRICS_PORT = free_port()


@pytest.fixture(scope="module")
def agent(sandbox):
    agent = dev_agent(sandbox)
    set_protocol(agent, "http", "api")
    agent.api.write_entry("service-resolver", "api", Subsets=subsets("v1"), DefaultSubset="v1")
    Sidecar(agent, "api", http_app(sandbox, "api"), Meta={"version": "v1"}).start()
    Sidecar(agent, "db", echo_app(sandbox)).start()
    return agent


@pytest.fixture(scope="module")
def web(agent):
    config = {
        "envoy_prometheus_bind_addr": f"127.0.0.1:{METRICS_PORT}",
        "envoy_stats_tags": ["team=shop"],
    }
    web = Sidecar(agent, "web", upstreams=["api", "db"], proxy={"Config": config}).start()
    web.wait_for("api", "api")
    eventually(lambda: port_echoes(web.upstreams["db"]))
    return web


def test_listeners_and_clusters_have_consuls_names(agent, web):
    suffix = f"default.dc1.internal.{agent.roots()['TrustDomain']}"
    assert web.envoy.clusters() == {
        "local_agent",
        "local_app",
        "self_admin",
        f"v1.api.{suffix}",
        f"db.{suffix}",
    }
    assert web.envoy.listeners() >= {
        f"public_listener:127.0.0.1:{web.port}",
        f"api:127.0.0.1:{web.upstreams['api']}",
        f"db:127.0.0.1:{web.upstreams['db']}",
    }


def test_the_bootstrap_names_the_proxy(agent, web):
    bootstrap = json.loads(agent.run("connect", "envoy", "-sidecar-for=web", "-bootstrap").stdout)
    assert bootstrap["node"]["id"] == "web-sidecar-proxy"
    assert bootstrap["node"]["cluster"] == "web"


@pytest.mark.parametrize(
    ("metric", "labels"),
    [
        ("envoy_server_live", {"consul_source_service": "web", "consul_source_datacenter": "dc1"}),
        ("envoy_server_live", {"local_cluster": "web", "team": "shop"}),
        (
            "envoy_cluster_upstream_rq_total",
            {"consul_destination_service": "api", "consul_destination_service_subset": "v1"},
        ),
        (
            "envoy_cluster_upstream_cx_total",
            {"consul_destination_service": "db", "consul_destination_datacenter": "dc1"},
        ),
        ("envoy_http_downstream_rq_total", {"consul_upstream_service": "api"}),
        ("envoy_tcp_downstream_cx_total", {"consul_upstream_service": "db"}),
    ],
)
def test_metrics_have_consuls_labels(web, metric, labels):
    lines = fetch(METRICS_PORT, "/metrics").text.splitlines()
    samples = [line for line in lines if line.startswith(metric + "{")]
    pairs = [f'{name}="{value}"' for name, value in labels.items()]
    matches = [sample for sample in samples if all(pair in sample for pair in pairs)]
    assert len(matches) == 1, samples
    assert float(matches[0].split()[-1]) > 0


@pytest.mark.parametrize("path", ["/config_dump", "/metrics/../../config_dump"])
def test_the_metrics_port_hides_the_admin_api(web, path):
    assert fetch(METRICS_PORT, path).status == 404


def test_an_exposed_path_needs_no_certificate(sandbox, agent):
    app, port = http_app(sandbox, "shop"), free_port()
    paths = [{"Path": "/health", "ListenerPort": port, "LocalPathPort": app}]
    Sidecar(agent, "shop", app, proxy={"Expose": {"Paths": paths}}).start()
    assert served_by(port, "/health") == "shop"
    for path in ("/", "/health/more", "/health/../orders"):
        assert fetch(port, path).status == 404


def test_an_exposed_check_goes_through_envoy(sandbox, agent):
    app = http_app(sandbox, "cart")
    check = {"CheckID": "cart", "HTTP": f"http://127.0.0.1:{app}/health", "Interval": "1s"}
    Sidecar(agent, "cart", app, proxy={"Expose": {"Checks": True}}, Check=check).start()

    def passes_through_envoy() -> bool:
        check = agent.api.get("/v1/agent/checks")["cart"]
        return check["Status"] == "passing" and "x-request-id" in check["Output"]

    eventually(passes_through_envoy, "the check to pass")


def test_limits_and_passive_checks_reach_envoy(agent, web):
    override = {
        "Name": "db",
        "Limits": {"MaxConnections": 17},
        "PassiveHealthCheck": {"MaxFailures": 7, "Interval": "3s"},
    }
    agent.api.write_entry("service-defaults", "web", UpstreamConfig={"Overrides": [override]})

    def changed_cluster() -> dict:
        dump = web.envoy.admin(
            "/config_dump", resource="dynamic_active_clusters", name_regex="db.*"
        )
        cluster = dump["configs"][0]["cluster"]
        assert cluster["circuit_breakers"]["thresholds"][0]["max_connections"] == 17
        return cluster

    detection = eventually(changed_cluster)["outlier_detection"]
    assert (detection["consecutive_5xx"], detection["interval"]) == (7, "3s")


def test_access_logs_go_to_a_file_as_json(sandbox, agent):
    path = sandbox.directory / "access.log"
    logs = {"Enabled": True, "Type": "file", "Path": str(path)}
    agent.api.write_entry("proxy-defaults", "global", AccessLogs=logs)
    # Open connections keep their old settings, so this needs a new sidecar. It calls itself.
    set_protocol(agent, "http", "blog")
    blog = Sidecar(agent, "blog", http_app(sandbox, "blog"), upstreams=["blog"]).start()

    def line_of_destination() -> dict:
        blog.call("blog", "/logged")
        lines = map(json.loads, path.read_text().splitlines())
        return next(
            it for it in lines if it["upstream_cluster"] == "local_app" and it["path"] == "/logged"
        )

    line = eventually(line_of_destination)
    assert (line["method"], line["response_code"]) == ("GET", 200)
    assert line["downstream_peer_uri_san"].endswith("/svc/blog")


def test_access_logs_can_have_a_text_format(agent, web):
    logs = {"Enabled": True, "TextFormat": "served %REQ(:PATH)% with %RESPONSE_CODE%"}
    agent.api.write_entry("proxy-defaults", "global", AccessLogs=logs)
    eventually(lambda: web.call("api", "/a") and "served /a with 200\n" in web.process.log())


def test_a_rejected_listener_is_reported_until_it_is_fixed(agent):
    batch = Sidecar(agent, "batch", upstreams=["api"]).start()
    assert "batch-sidecar-proxy" in agent.run("why", "xds").stdout
    assert agent.api.metric("xds.server.rejections") == 0

    reason = "Address already in use"
    batch.upstreams["db"] = free_port()
    with socket.create_server(("127.0.0.1", batch.upstreams["db"])):
        batch.register()
        eventually(lambda: agent.api.metric("xds.server.rejections"), "the metric")
        eventually(lambda: reason in json.dumps(agent.api.get("/v1/agent/xds")), "the API")
        lines = eventually(lambda: [it for it in agent.process.log().splitlines() if reason in it])
        assert all(word in lines[0] for word in ("[WARN]", "rejected", "batch-sidecar-proxy"))
        for question in (["xds"], ["connection", "batch", "db"]):
            answer = agent.run("why", *question, check=False)
            assert answer.returncode == 2, answer.stdout
            assert reason in answer.stdout
        assert batch.call("api") == "api"

        batch.upstreams["db"] = free_port()
        batch.register()
        eventually(lambda: port_echoes(batch.upstreams["db"]), "the new port")
        eventually(lambda: agent.run("why", "xds"), "the rejection to clear")
