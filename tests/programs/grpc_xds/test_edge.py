"""An Envoy outside the mesh gets clusters, endpoints and routes, in both variants of xDS."""

import json
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
from callers import Caller
from services import define_subsets, register, split

from harness import Agent, Envoy, eventually, fetch, free_port, plain_envoy

pytestmark = pytest.mark.parametrize(
    "api_type", ["DELTA_GRPC", "GRPC"], ids=["delta", "state-of-the-world"]
)

FILTERS = "type.googleapis.com/envoy.extensions.filters"
ADS = {"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": "0s"}
TO_WEB = {"match": {"prefix": "/"}, "route": {"cluster": "web"}}
# With validation, Envoy refuses to start because CDS has not yet delivered the cluster.
OWN_ROUTES = {
    "route_config": {
        "validate_clusters": False,
        "virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [TO_WEB]}],
    }
}
DISCOVERED_ROUTES = {"rds": {"route_config_name": "web", "config_source": ADS}}


def test_envoy_gets_only_the_clusters_that_it_asks_for(agent, api_type):
    start_http_instance(agent, "a")
    start_http_instance(agent, "b", Weights={"Passing": 3, "Warning": 1})
    start_http_instance(agent, "other", service="other")
    edge = start_edge(agent, bootstrap(agent, api_type, "-service=web"), OWN_ROUTES)
    edge.assert_shares(a=1, b=3)
    assert edge.envoy.clusters() == {"local_agent", "web"}


def test_clusters_come_and_go_with_their_services(agent, api_type):
    edge = start_edge(agent, bootstrap(agent, api_type), OWN_ROUTES)
    start_http_instance(agent, "a")
    edge.wait_for("a")
    with edge.losing_no_call():
        start_http_instance(agent, "other", service="other")
        eventually(lambda: "other" in edge.envoy.clusters(), "the cluster to be added")
        agent.api.deregister("other")
        eventually(lambda: "other" not in edge.envoy.clusters(), "the cluster to be removed")


def test_a_static_cluster_follows_the_health_of_its_instances(agent, api_type):
    start_http_instance(agent, "a")
    start_http_instance(agent, "b")
    config = bootstrap(agent, api_type)
    del config["dynamic_resources"]["cds_config"]
    cluster = {"name": "web", "type": "EDS", "eds_cluster_config": {"eds_config": ADS}}
    config["static_resources"]["clusters"].append(cluster)
    edge = start_edge(agent, config, OWN_ROUTES)
    with edge.losing_no_call():
        edge.wait_for("a", "b")
        agent.api.set_check("a", "critical")
        edge.wait_for("b")
        agent.api.set_check("a", "passing")
        edge.wait_for("a", "b")


def test_discovered_routes_follow_a_split_without_losing_a_request(agent, api_type):
    for version in ("v1", "v2", "v3"):
        start_http_instance(agent, version)
    define_subsets(agent, "v1", "v2", "v3", protocol="http")
    split(agent, v1=90, v2=10)
    edge = start_edge(agent, bootstrap(agent, api_type, "-service=web"), DISCOVERED_ROUTES)
    edge.assert_shares(v1=90, v2=10)
    with edge.losing_no_call():
        for percents in ({"v3": 100}, {"v1": 50, "v2": 50}, {"v2": 100}):
            split(agent, **percents)
            edge.wait_for(*percents)


@dataclass
class Edge(Caller):
    envoy: Envoy
    port: int

    def send(self, count: int) -> list[dict[str, str]]:
        responses = (fetch(self.port) for _ in range(count))
        return [
            {"instance": it.text} if it.status == 200 else {"error": f"{it.status} {it.text}"}
            for it in responses
        ]


def bootstrap(agent: Agent, api_type: str, *flags: str) -> dict[str, Any]:
    admin = f"-admin-bind=127.0.0.1:{free_port()}"
    config = json.loads(agent.run("xds", "bootstrap", "-format=envoy", admin, *flags).stdout)
    config["dynamic_resources"]["ads_config"]["api_type"] = api_type
    return config


def start_edge(agent: Agent, config: dict[str, Any], routes: dict[str, Any]) -> Edge:
    """Starts Envoy with a bootstrap, and adds an HTTP listener as a user would."""
    port = free_port()
    router = {"@type": f"{FILTERS}.http.router.v3.Router"}
    manager = {
        "@type": f"{FILTERS}.network.http_connection_manager.v3.HttpConnectionManager",
        "stat_prefix": "edge",
        "http_filters": [{"name": "router", "typed_config": router}],
        **routes,
    }
    listener = {
        "address": {"socket_address": {"address": "127.0.0.1", "port_value": port}},
        "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}],
    }
    additions = json.dumps({"static_resources": {"listeners": [listener]}})
    path = agent.sandbox.write("edge.json", json.dumps(config))
    admin_port = config["admin"]["address"]["socket_address"]["port_value"]
    envoy = plain_envoy(agent.sandbox, "edge", path, admin_port, "--config-yaml", additions)
    envoy.wait_until_ready()
    return Edge(envoy, port)


def start_http_instance(agent: Agent, instance: str, service: str = "web", **fields: Any) -> None:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def do_GET(self) -> None:
            self.send_response_only(200)
            self.send_header("Content-Length", str(len(instance)))
            self.end_headers()
            self.wfile.write(instance.encode())

    server = agent.sandbox.enter_context(ThreadingHTTPServer(("127.0.0.1", free_port()), Handler))
    threading.Thread(target=lambda: server.serve_forever(poll_interval=0.05), daemon=True).start()
    agent.sandbox.callback(server.shutdown)
    register(agent, instance, service, server.server_port, **fields)
