"""Eureka's clients for Spring, Node.js and Python register, discover and deregister unchanged.

Each runs against three servers with access control, through a client agent, and with TLS.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import pytest
from deployment import CLIENT, SERVERS, Deployment
from programs import (
    METADATA,
    Launcher,
    Settings,
    node_application,
    python_application,
    spring_application,
)
from protocol import instance_path, new_instance

from harness import Instance, Sandbox, fetch

LEASE_SECONDS = 6
LAUNCHERS = {"spring": spring_application, "node": node_application, "python": python_application}


@dataclass(frozen=True)
class Route:
    """The agents that the applications use."""

    deployment: Deployment
    hosts: Sequence[str]

    def settings(self, service: str, lease_seconds: int = 90) -> Settings:
        return Settings(service, self.deployment.registries(service, self.hosts), lease_seconds)


@pytest.fixture(scope="module", params=["servers", "client-agent", "tls"])
def route(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Route]:
    with Sandbox(tmp_path_factory.mktemp(request.param)) as sandbox:
        deployment = Deployment(sandbox, tls=request.param == "tls")
        yield Route(deployment, [CLIENT] if request.param == "client-agent" else SERVERS)


@pytest.mark.parametrize("name", LAUNCHERS)
def test_a_client_registers_discovers_and_deregisters(route: Route, name: str) -> None:
    deployment = route.deployment
    settings = route.settings(name, LEASE_SECONDS)
    launch: Launcher = LAUNCHERS[name]
    application = launch(deployment.sandbox, settings)

    application.wait_for_list(name, settings.id)
    application.wait_for_fetches(1)
    (registered,) = deployment.catalog(name)
    service = registered["Service"]
    assert (service["Address"], service["Port"]) == ("127.0.0.1", settings.port)
    assert service["Meta"].items() >= METADATA.items()
    assert {check["Status"] for check in registered["Checks"]} == {"passing"}

    # The client finds a service that was registered with Consul's API.
    deployment.client.api.register(f"{name}-database", 5432)
    application.process.wait_until(
        lambda: len(application.lists(f"{name}-database")[-1]) == 1, "a service of Consul's API"
    )

    # It follows a replacement, which does not change the list's hash, and an override.
    operator = deployment.registry(SERVERS[0])
    peer = f"{name}-peer"
    old, new = new_instance(peer, "old"), new_instance(peer, "new")
    operator.register(old)
    application.wait_for_list(peer, "old")
    operator.register(new)
    operator.cancel(old)
    application.wait_for_list(peer, "new")
    assert operator.send("PUT", f"{instance_path(new)}/status?value=OUT_OF_SERVICE").status == 200
    application.wait_for_list(peer)

    # Its heartbeats keep the first registration alive, without any write.
    application.wait_for_fetches(LEASE_SECONDS)
    assert deployment.catalog(name) == [registered]

    # The instance must be gone before its lease could have ended.
    application.process.stop()
    assert deployment.catalog(name) == []


def test_spring_calls_instances_of_both_protocols_through_its_balancer(route: Route) -> None:
    deployment = route.deployment
    orders = spring_application(deployment.sandbox, route.settings("orders"))
    shop = spring_application(deployment.sandbox, route.settings("shop"))
    on_consul = Instance(deployment.client, "orders-on-consul")
    on_consul.register("orders")

    def responses() -> set[str]:
        return {fetch(shop.settings.port, "/call/orders").text for _ in range(4)}

    shop.process.wait_for({orders.settings.id, on_consul.id}, responses, "calls to both instances")
    on_consul.is_healthy = False
    shop.process.wait_for({orders.settings.id}, responses, "calls to the healthy instance only")

    orders.process.stop()
    shop.wait_for_list("orders")
    shop.process.stop()
    assert deployment.catalog("shop") == []
