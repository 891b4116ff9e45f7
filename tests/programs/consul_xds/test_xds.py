"""A Consul agent gives Envoy the same configuration with Tribune's servers as with Consul's.

Consul 1.8.7 speaks only version 2 of xDS, which current builds of Envoy lack. So a small client
takes Envoy's place on the stream.
"""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue
from typing import Any

import grpc
import pytest
from envoy.api.v2 import cluster_pb2, discovery_pb2, endpoint_pb2, listener_pb2, route_pb2
from envoy.service.discovery.v2.ads_pb2_grpc import AggregatedDiscoveryServiceStub
from fleet import Fleet
from google.protobuf.json_format import MessageToDict
from node import Node, Program
from test_mesh import CENTRAL_DEFAULTS, new_key_settings, shake_hands, write_entries

from harness import Sandbox, eventually
from harness.waiting import DEADLINE_SECONDS

GRPC_PORT = 8502
KINDS = {
    "clusters": cluster_pb2.Cluster,
    "endpoints": endpoint_pb2.ClusterLoadAssignment,
    "listeners": listener_pb2.Listener,
    "routes": route_pb2.RouteConfiguration,
}
# The agent ends the stream of these gateways if they ask for routes.
WITHOUT_ROUTES = ("out", "between")
Resources = dict[str, list[Any]]


class Stream:
    """Subscribes to the resources of a proxy, and acknowledges each response as Envoy does."""

    def __init__(self, channel: grpc.Channel, proxy: str, token: str) -> None:
        self.resources: Resources = {}
        self._proxy = proxy
        self._requests: SimpleQueue[Any] = SimpleQueue()
        self._kinds = {
            f"type.googleapis.com/{message.DESCRIPTOR.full_name}": kind
            for kind, message in KINDS.items()
            if kind != "routes" or proxy not in WITHOUT_ROUTES
        }
        self._responses = AggregatedDiscoveryServiceStub(channel).StreamAggregatedResources(
            iter(self._requests.get, None),
            metadata=[("x-consul-token", token)],
            timeout=DEADLINE_SECONDS,
        )
        for url in self._kinds:
            self._request(type_url=url)

    def read_until(self, condition: Callable[[Resources], bool]) -> Resources:
        while len(self.resources) < len(self._kinds) or not condition(self.resources):
            response = next(self._responses)
            kind = self._kinds[response.type_url]
            messages = [KINDS[kind].FromString(packed.value) for packed in response.resources]
            self.resources[kind] = [MessageToDict(message) for message in messages]
            self._request(
                type_url=response.type_url,
                version_info=response.version_info,
                response_nonce=response.nonce,
            )
        return dict(self.resources)

    def close(self) -> None:
        self._requests.put(None)

    def _request(self, **fields: str) -> None:
        self._requests.put(discovery_pb2.DiscoveryRequest(node={"id": self._proxy}, **fields))


@contextmanager
def open_stream(agent: Node, proxy: str) -> Iterator[Stream]:
    with grpc.insecure_channel(f"{agent.host}:{GRPC_PORT}") as channel:
        stream = Stream(channel, proxy, agent.api.token)
        try:
            yield stream
        finally:
            stream.close()


@pytest.fixture(scope="module")
def agents(sandbox: Sandbox) -> list[Node]:
    """A Consul client agent with a Tribune server, and one with a Consul server."""
    agents = []
    for program in (Program.TRIBUNE, Program.CONSUL):
        fleet = Fleet(sandbox, is_secure=False)
        fleet.start_servers(program, 1)
        (agent,) = fleet.start_clients(1, {**CENTRAL_DEFAULTS, "ports": {"grpc": GRPC_PORT}})
        write_entries(agent)
        register_services(agent)
        agents.append(agent)
    return agents


def register_services(agent: Node) -> None:
    sidecar = {"Check": {"TTL": "1h", "Status": "passing"}}
    agent.api.register("shop", 1, Meta={"v": "1"}, Connect={"SidecarService": sidecar})
    agent.api.register("db", 2, Connect={"SidecarService": sidecar})
    upstreams = [
        {"DestinationName": "shop", "LocalBindPort": 8},
        {"DestinationName": "db", "LocalBindPort": 9},
    ]
    caller = {**sidecar, "Proxy": {"Upstreams": upstreams}}
    agent.api.register("till", 3, Connect={"SidecarService": caller})
    agent.api.register("bank", 4)
    for kind, name in (("ingress", "in"), ("terminating", "out"), ("mesh", "between")):
        agent.api.register(name, 7, Kind=f"{kind}-gateway")


@pytest.mark.parametrize(
    ("proxy", "instances"), [("till-sidecar-proxy", 4), ("in", 3), ("out", 1), ("between", 6)]
)
def test_a_proxy_gets_the_same_resources(agents: list[Node], proxy: str, instances: int) -> None:
    def read(agent: Node) -> dict[str, list[str]]:
        with open_stream(agent, proxy) as stream:
            return comparable(agent, stream.read_until(lambda got: len(health(got)) == instances))

    def compare() -> bool:
        with_tribune, with_consul = map(read, agents)
        assert with_tribune == with_consul
        return bool(with_consul["clusters"] and with_consul["listeners"])

    # An agent sends what it has while its other queries are still under way.
    eventually(compare, "the same resources")


def test_a_proxy_follows_health_and_a_new_root(sandbox: Sandbox, agents: list[Node]) -> None:
    agent = agents[0]
    with open_stream(agent, "till-sidecar-proxy") as stream:
        stream.read_until(lambda got: set(health(got)) == {"HEALTHY"})
        agent.api.set_check("service:db-sidecar-proxy", "critical")
        old_roots, old_leaf = inbound_tls(stream.read_until(lambda got: "UNHEALTHY" in health(got)))
        shake_hands(sandbox, old_roots, old_leaf, old_leaf)
        agent.api.put("/v1/connect/ca/configuration", new_key_settings(sandbox))
        roots, _ = inbound_tls(stream.read_until(lambda got: inbound_tls(got)[0] != old_roots))
    new_leaf = agent.api.get("/v1/agent/connect/ca/leaf/new")
    shake_hands(sandbox, roots, new_leaf, old_leaf)


def health(resources: Resources) -> list[str]:
    groups = [group for found in resources["endpoints"] for group in found.get("endpoints", [])]
    return [member["healthStatus"] for group in groups for member in group.get("lbEndpoints", [])]


def inbound_tls(resources: Resources) -> tuple[str, dict[str, str]]:
    """Returns the roots and the leaf of a sidecar's public listener."""
    (public,) = (found for found in resources["listeners"] if found["name"].startswith("public"))
    tls = public["filterChains"][0]["tlsContext"]["commonTlsContext"]
    (leaf,) = tls["tlsCertificates"]
    return tls["validationContext"]["trustedCa"]["inlineString"], {
        "CertPEM": leaf["certificateChain"]["inlineString"],
        "PrivateKeyPEM": leaf["privateKey"]["inlineString"],
    }


def comparable(agent: Node, resources: Resources) -> dict[str, list[str]]:
    """Sorts the resources, and masks the trust domain, the agent's address, and keys."""

    def masked(resource: Any) -> str:
        text = json.dumps(resource, sort_keys=True).replace(agent.host, "HOST")
        text = re.sub(r"-----BEGIN ([A-Z ]+)-----[^-]+-----END \1-----", r"\1", text)
        return re.sub(r"[0-9a-f-]{36}", "ID", text)

    return {kind: sorted(map(masked, found)) for kind, found in resources.items()}
