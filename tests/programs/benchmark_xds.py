"""Measures how fast a health change reaches Envoy, and the agent's memory per xDS stream.

Each part starts a cluster with access control and TLS, and connects to its client agent.
It needs `envoy` on the PATH, the packages grpcio and xds-protos, and a private network:

    TRIBUNE=target/release/tribune unshare --net --pid --fork --kill-child --mount-proc \\
        sh -c 'ip link set lo up && python -B tests/programs/benchmark_xds.py'
"""

import argparse
import asyncio
import random
import re
import resource
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc
from envoy.config.cluster.v3 import cluster_pb2
from envoy.config.endpoint.v3 import endpoint_pb2
from envoy.config.listener.v3 import listener_pb2
from envoy.extensions.filters.network.http_connection_manager.v3 import http_connection_manager_pb2
from envoy.extensions.transport_sockets.tls.v3 import tls_pb2
from envoy.service.discovery.v3 import ads_pb2_grpc, discovery_pb2

from harness import (
    DEADLINE_SECONDS,
    Cluster,
    Envoy,
    Sandbox,
    connect_envoy,
    eventually,
    fetch,
    free_port,
    secure_cluster,
)

CLUSTERS = "type.googleapis.com/envoy.config.cluster.v3.Cluster"
ENDPOINTS = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
LISTENERS = "type.googleapis.com/envoy.config.listener.v3.Listener"
ROUTES = "type.googleapis.com/envoy.config.route.v3.RouteConfiguration"
SECRETS = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret"

XDS_ADDRESS = "127.0.0.1:8503"
INSTANCES_PER_SERVICE = 3
UNRELATED_PROXIES = 3
CONCURRENT_CONNECTS = 20
SETTLE_SECONDS = 3
# Envoy's first request lists its extensions in about 50 kB, which the agent must buffer.
EXTENSIONS = [{"name": "x" * 96}] * 500


def main() -> None:
    parts = ("latency", "sidecars", "grpc")
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", choices=parts, help="run only this part")
    parser.add_argument("--changes", type=int, default=200, help="health changes to time")
    parser.add_argument("--streams", type=int, default=1000, help="streams to open")
    parser.add_argument("--services", type=int, default=100, help="upstreams that they share")
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    for part in [options.only] if options.only else parts:
        with tempfile.TemporaryDirectory() as directory, Sandbox(Path(directory)) as sandbox:
            cluster = secure_cluster(sandbox)
            cluster.server.api.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
            if part == "latency":
                measure_latency(cluster, options.changes)
            else:
                asyncio.run(measure_memory(cluster, part, options.streams, options.services))


def measure_latency(cluster: Cluster, changes: int) -> None:
    """The commit happens between the write's request and its response, so this times both."""
    port, *_ = register_upstream(cluster, "db")
    register_upstream(cluster, "cache")
    envoy = start_envoy(cluster, "web", upstream="db")
    others = [
        start_envoy(cluster, f"other-{n}", upstream="cache") for n in range(UNRELATED_PROXIES)
    ]
    eventually(lambda: is_healthy(envoy, port), "Envoy to get the instance")
    time.sleep(SETTLE_SECONDS)
    own_before, others_before = count_updates([envoy]), count_updates(others)
    since_request, since_response = [], []
    for change in range(changes):
        is_passing = change % 2 == 1
        requested = time.perf_counter()
        write_instance(cluster, "db", port, status="passing" if is_passing else "critical")
        responded = time.perf_counter()
        while is_healthy(envoy, port) != is_passing:
            if time.perf_counter() - requested > DEADLINE_SECONDS:
                raise TimeoutError(f"change {change} did not reach Envoy")
            time.sleep(0.0005)
        arrived = time.perf_counter()
        since_request.append(arrived - requested)
        since_response.append(arrived - responded)
        # Irregular pauses keep the changes out of step with any timer.
        time.sleep(random.uniform(0.05, 0.25))
    print(f"latency: {changes} health changes, until Envoy's admin port shows them")
    print(f"  from the write's request:  {summarize(since_request)}")
    print(f"  from the write's response: {summarize(since_response)}")
    print(f"  updates to that proxy: {count_updates([envoy]) - own_before}")
    print(f"  updates to {len(others)} unrelated proxies: {count_updates(others) - others_before}")


def start_envoy(cluster: Cluster, name: str, *, upstream: str) -> Envoy:
    token = register_sidecar(cluster, name, upstream=upstream)
    link = (f"-grpc-addr=https://{XDS_ADDRESS}", f"-grpc-ca-file={cluster.ca_file}")
    envoy = connect_envoy(cluster.client, name, f"-sidecar-for={name}", f"-token={token}", *link)
    envoy.wait_until_ready()
    return envoy


def is_healthy(envoy: Envoy, port: int) -> bool:
    return f":{port}::health_flags::healthy" in fetch(envoy.admin_port, "/clusters").text


def count_updates(envoys: Sequence[Envoy]) -> int:
    return sum(sum(envoy.stats(r"\.update_(success|rejected)$").values()) for envoy in envoys)


def summarize(seconds: Sequence[float]) -> str:
    times = [1000 * each for each in seconds]
    p99 = statistics.quantiles(times, n=100, method="inclusive")[-1]
    return f"median {statistics.median(times):.1f} ms, p99 {p99:.1f} ms, max {max(times):.1f} ms"


async def measure_memory(cluster: Cluster, part: str, count: int, services: int) -> None:
    """Each stream has its own token and its own TLS connection."""
    for number in range(services):
        register_upstream(cluster, f"db-{number}", is_proxy=part == "sidecars")
    idle_kb = await private_memory_kb(cluster)
    streams = []
    for number in range(count):
        name, upstream = f"web-{number}", f"db-{number % services}"
        if part == "sidecars":
            token = register_sidecar(cluster, name, upstream=upstream)
        else:
            token = cluster.server.api.create_token(service=name)["SecretID"]
        streams.append(Stream(name, upstream, token))
    registered_kb = await private_memory_kb(cluster)

    credentials = grpc.ssl_channel_credentials(cluster.ca_file.read_bytes())
    # Channels to the same address would otherwise share a connection.
    options = [("grpc.use_local_subchannel_pool", 1)]
    run = Stream.run_as_envoy if part == "sidecars" else Stream.run_as_grpc
    async with AsyncExitStack() as channels, asyncio.TaskGroup() as group:
        tasks = []
        for first in range(0, count, CONCURRENT_CONNECTS):
            batch = streams[first : first + CONCURRENT_CONNECTS]
            for stream in batch:
                channel = grpc.aio.secure_channel(XDS_ADDRESS, credentials, options)
                await channels.enter_async_context(channel)
                stub = ads_pb2_grpc.AggregatedDiscoveryServiceStub(channel)
                tasks.append(group.create_task(run(stream, stub)))
            for stream in batch:
                await asyncio.wait_for(stream.configured.wait(), DEADLINE_SECONDS)
        connected_kb = await private_memory_kb(cluster)
        assert cluster.client.api.metric("xds.server.streams") == count
        sockets = cluster.client.sandbox.run("ss", "-Htn", "src", XDS_ADDRESS).stdout
        assert sockets.count("ESTAB") == count
        for task in tasks:
            task.cancel()
    print(f"{part}: {count} streams, each with one of {services} upstreams")
    print(f"  private memory when idle: {idle_kb / 1000:.1f} MB")
    print(f"  after registration: {registered_kb / 1000:.1f} MB")
    print(f"  with the streams: {connected_kb / 1000:.1f} MB")
    print(f"  per stream: {(connected_kb - registered_kb) / count:.0f} kB")


async def private_memory_kb(cluster: Cluster) -> float:
    """Lets the client agent settle, and returns its resident memory without mapped files."""
    await asyncio.sleep(SETTLE_SECONDS)
    status = Path(f"/proc/{cluster.client.process.pid}/status").read_text()
    (kibibytes,) = re.findall(r"RssAnon:\s+(\d+)", status)
    return int(kibibytes) * 1.024


@dataclass
class Stream:
    """A simulated client. It sets `configured` when it has acknowledged all of its resources."""

    name: str
    upstream: str
    token: str
    configured: asyncio.Event = field(default_factory=asyncio.Event)

    async def run_as_envoy(self, stub: Any) -> None:
        """Asks for clusters, then for listeners, and for everything that they refer to."""
        call = stub.DeltaAggregatedResources(metadata=[("x-consul-token", self.token)])
        request = discovery_pb2.DeltaDiscoveryRequest
        node = {
            "id": f"{self.name}-sidecar-proxy",
            "cluster": self.name,
            "user_agent_name": "envoy",
            "metadata": {"namespace": "default", "partition": "default"},
            "extensions": EXTENSIONS,
        }
        await call.write(request(node=node, type_url=CLUSTERS))
        wanted: set[tuple[str, str]] = set()
        received: set[tuple[str, str]] = set()
        wants_listeners, instances = False, 0
        async for response in call:
            for item in response.resources:
                received.add((response.type_url, item.name))
                instances = max(instances, count_instances(item.resource))
                for kind, name in set(references(item.resource)) - wanted:
                    wanted.add((kind, name))
                    await call.write(request(type_url=kind, resource_names_subscribe=[name]))
            await call.write(request(type_url=response.type_url, response_nonce=response.nonce))
            if not wanted <= received or instances < INSTANCES_PER_SERVICE:
                continue
            if not wants_listeners:
                wants_listeners = True
                await call.write(request(type_url=LISTENERS))
            elif {LISTENERS, ROUTES, SECRETS} <= {kind for kind, _ in received}:
                self.configured.set()

    async def run_as_grpc(self, stub: Any) -> None:
        """Asks for the listener, routes, cluster and endpoints of the upstream, in that order."""
        call = stub.StreamAggregatedResources()

        async def send(kind: str, **fields: Any) -> None:
            await call.write(
                discovery_pb2.DiscoveryRequest(
                    type_url=kind, resource_names=[self.upstream], **fields
                )
            )

        node = {"id": self.name, "user_agent_name": "gRPC Go", "metadata": {"token": self.token}}
        await send(LISTENERS, node=node)
        next_kinds = {LISTENERS: ROUTES, ROUTES: CLUSTERS, CLUSTERS: ENDPOINTS}
        async for response in call:
            kind = response.type_url
            await send(kind, version_info=response.version_info, response_nonce=response.nonce)
            if response.resources and kind in next_kinds:
                await send(next_kinds.pop(kind))
            if sum(map(count_instances, response.resources)) == INSTANCES_PER_SERVICE:
                self.configured.set()


def references(packed: Any) -> Iterator[tuple[str, str]]:
    """Yields the type and name of each resource that a cluster or a listener needs."""
    if packed.Unpack(cluster := cluster_pb2.Cluster()):
        if cluster.HasField("eds_cluster_config"):
            yield ENDPOINTS, cluster.name
        yield from references(cluster.transport_socket.typed_config)
    elif packed.Unpack(listener := listener_pb2.Listener()):
        for chain in listener.filter_chains:
            for extension in (chain.transport_socket, *chain.filters):
                yield from references(extension.typed_config)
    elif packed.Unpack(manager := http_connection_manager_pb2.HttpConnectionManager()):
        if manager.HasField("rds"):
            yield ROUTES, manager.rds.route_config_name
    elif packed.Unpack(tls := tls_pb2.UpstreamTlsContext()) or packed.Unpack(
        tls := tls_pb2.DownstreamTlsContext()
    ):
        common = tls.common_tls_context
        secrets = (
            *common.tls_certificate_sds_secret_configs,
            common.validation_context_sds_secret_config,
            common.combined_validation_context.validation_context_sds_secret_config,
        )
        yield from ((SECRETS, secret.name) for secret in secrets if secret.name)


def count_instances(packed: Any) -> int:
    """Returns 0 for a resource that is not a list of endpoints."""
    packed.Unpack(assignment := endpoint_pb2.ClusterLoadAssignment())
    return sum(len(group.lb_endpoints) for group in assignment.endpoints)


def register_sidecar(cluster: Cluster, name: str, *, upstream: str) -> str:
    """Registers a service and its sidecar with the client agent, and returns their token."""
    sidecar = {
        "Port": free_port(),
        "Check": {"TTL": "1h", "Status": "passing"},
        "Proxy": {"Upstreams": [{"DestinationName": upstream, "LocalBindPort": free_port()}]},
    }
    cluster.client.api.register(name, free_port(), Connect={"SidecarService": sidecar})
    return str(cluster.server.api.create_token(service=name)["SecretID"])


def register_upstream(cluster: Cluster, name: str, *, is_proxy: bool = True) -> list[int]:
    """Returns the ports of the instances. Nothing listens there."""
    ports = [free_port() for _ in range(INSTANCES_PER_SERVICE)]
    for port in ports:
        write_instance(cluster, name, port, is_proxy=is_proxy)
    return ports


def write_instance(
    cluster: Cluster, name: str, port: int, *, status: str = "passing", is_proxy: bool = True
) -> None:
    """Writes directly to the server's catalog, so the client agent learns of it only from there."""
    instance = f"{name}-{port}"
    service: dict[str, Any] = {"ID": instance, "Service": name, "Port": port}
    if is_proxy:
        proxy = {"DestinationServiceName": name}
        service.update(Service=f"{name}-sidecar-proxy", Kind="connect-proxy", Proxy=proxy)
    check = {"CheckID": instance, "Name": "health", "ServiceID": instance, "Status": status}
    registration = {"Node": instance, "Address": "127.0.0.1", "Service": service, "Check": check}
    cluster.server.api.put("/v1/catalog/register", registration)


if __name__ == "__main__":
    main()
