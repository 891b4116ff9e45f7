"""Random sequences of requests get the same responses from Tribune as from Eureka's own server.

`differences.py` lists the exceptions. To repeat a sequence, set `SEED` to the seed that it printed.
"""

import os
import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest
from deployment import SERVERS, Deployment
from differences import DIFFERENCES, FETCH_ALL, Answer, Exchange
from programs import EurekaServer
from protocol import JSON, XML, Document, Registry, instance_path, instances, new_instance
from sequences import Generator, Request

from harness import Sandbox

STEPS = 400
SEEDS = [int(os.environ["SEED"])] if "SEED" in os.environ else [1, random.randrange(2**32)]


@dataclass
class Servers:
    """Sends each request to both servers, and compares their answers."""

    eureka: Registry
    tribune: Registry
    history: list[Exchange] = field(default_factory=list)

    def compare(self, request: Request) -> None:
        eureka, tribune = (
            Answer.of(
                registry.send(request.method, request.path, request.instance, request.media_type)
            )
            for registry in (self.eureka, self.tribune)
        )
        exchange = Exchange(request, eureka, tribune)
        self.history.append(exchange)
        if request.method != "GET":
            print(eureka.status, request)
        mismatches = exchange.mismatches()
        assert not mismatches, "\n".join([str(request), *mismatches])


class DeltaClient:
    """Fetches the full list once, and then only applies deltas.

    Eureka's Java client would fetch everything again after a wrong hash, which could hide a fault.
    """

    def __init__(self, registry: Registry, media_type: str) -> None:
        self._registry = registry
        self._media_type = media_type
        self.instances = self._fetch_all()

    def apply_and_check_delta(self) -> None:
        delta = self._registry.read("apps/delta", self._media_type)
        for instance in instances(delta):
            if instance["actionType"] == "DELETED":
                self.instances.pop(instance_path(instance), None)
            else:
                self.instances[instance_path(instance)] = _stable_fields(instance)
        assert self.instances == self._fetch_all()
        assert delta["applications"]["apps__hashcode"].removeprefix(FETCH_ALL) == self._hash()

    def _fetch_all(self) -> dict[str, Document]:
        found = instances(self._registry.read("apps/", self._media_type))
        return {instance_path(instance): _stable_fields(instance) for instance in found}

    def _hash(self) -> str:
        counts = Counter(instance["status"] for instance in self.instances.values())
        return "".join(f"{status}_{count}_" for status, count in sorted(counts.items()))


def _stable_fields(instance: Document) -> Document:
    """Leaves out the fields that may differ between a delta and the full list."""
    changing = ("actionType", "leaseInfo", "lastUpdatedTimestamp")
    return {name: value for name, value in instance.items() if name not in changing}


@pytest.fixture(scope="module")
def registries(sandbox: Sandbox) -> tuple[Registry, Registry]:
    # Eureka's cache would keep the instances of a virtual address that they no longer have.
    eureka = EurekaServer(sandbox, "--eureka.server.response-cache-auto-expiration-in-seconds=0")
    deployment = Deployment(sandbox)
    follower = next(host for host in SERVERS if host != deployment.leader())
    return eureka.registry, deployment.registry(follower)


@pytest.fixture
def servers(registries: tuple[Registry, Registry]) -> Iterator[Servers]:
    yield Servers(*registries)
    for registry in registries:
        for instance in instances(registry.read("apps/")):
            registry.cancel(instance)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_random_sequence_has_the_same_results(servers: Servers, seed: int) -> None:
    print(f"SEED={seed}")
    generator = Generator(seed)
    pauses = random.Random(seed)
    clients = [
        DeltaClient(registry, media_type)
        for registry in (servers.eureka, servers.tribune)
        for media_type in (JSON, XML)
    ]

    for _ in range(STEPS):
        for request in generator.step():
            servers.compare(request)
        # A client misses several changes between two fetches.
        for client in clients:
            if pauses.random() < 0.3:
                client.apply_and_check_delta()


def test_applications_may_use_the_same_id(servers: Servers) -> None:
    """Clients that send no id have this when two applications run on one host."""
    first, second = new_instance("orders", "host-1"), new_instance("billing", "host-1")
    for instance in (first, second):
        servers.compare(Request("POST", f"apps/{instance['app']}", instance))
    servers.compare(Request("GET", "apps/"))
    servers.compare(Request("DELETE", instance_path(first)))
    servers.compare(Request("PUT", instance_path(second)))
    servers.compare(Request("GET", "apps/"))
    assert servers.tribune.ids("billing") == ["host-1"]


def test_metadata_keys_that_are_not_xml_names_are_escaped_alike(servers: Servers) -> None:
    metadata = {"a/b c": "1", "$price": "2", "1st": "3", "区域": "4", "number": 5}
    instance = new_instance("orders", "orders-1", metadata=metadata)
    servers.compare(Request("POST", "apps/ORDERS", instance))
    for media_type in (JSON, XML):
        servers.compare(Request("GET", "apps/", media_type=media_type))
    assert servers.history[-1].tribune.status == 200


def test_only_eureka_keeps_an_override_with_unknown(servers: Servers) -> None:
    instance = new_instance("orders", "orders-1")
    path = instance_path(instance)
    for registry, status in [(servers.eureka, "UNKNOWN"), (servers.tribune, "UP")]:
        registry.register(instance)
        assert registry.send("PUT", f"{path}/status?value=UNKNOWN").status == 200
        registry.register(instance)
        assert registry.read(path)["instance"]["status"] == status


def test_every_tolerated_difference_still_occurs(servers: Servers) -> None:
    generator = Generator(seed=0)
    for _ in range(STEPS // 2):
        for request in generator.step():
            servers.compare(request)

    def is_needed(name: str) -> bool:
        others = [difference for difference in DIFFERENCES if difference.name != name]
        return any(exchange.mismatches(others) for exchange in servers.history)

    assert [difference.name for difference in DIFFERENCES if not is_needed(difference.name)] == []
