"""While agents fail and restart, Nacos' clients keep their lists and get each new configuration."""

import uuid
from collections.abc import Iterator

import pytest
from clients import LIBRARIES, Driver, Instance, config_key
from servers import CLIENT_AGENT, SERVERS, Servers

from harness import eventually


class Fleet:
    """One application for each library, and one more that can reach only the client agent.

    Each provides the same service, subscribes to it, and listens to the same configuration.
    """

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.name = f"orders-{uuid.uuid4().hex[:8]}"
        self.drivers = {library: Driver(servers.sandbox, library) for library in LIBRARIES}
        self.clients = [driver.connect(servers.password) for driver in self.drivers.values()]
        self.clients.append(self.drivers["java-3"].connect(servers.password, hosts=[CLIENT_AGENT]))

        self.instances = [Instance(f"127.0.1.{number + 1}") for number in range(len(self.clients))]
        for client, instance in zip(self.clients, self.instances, strict=True):
            client.register(self.name, instance)
        self.subscribers = [client.subscribe(self.name) for client in self.clients]
        self.listeners = [client.listen(self.name) for client in self.clients]
        self.wait_for_list(self.instances)
        self._earlier_events = [len(subscriber.events()) for subscriber in self.subscribers]
        self.change_configuration("first")
        self.wait_for_configuration("first")

    def change_configuration(self, content: str) -> None:
        self.servers.wait_for_leader()
        self.servers.put(config_key(self.name), content)

    def wait_for_configuration(self, content: str) -> None:
        for listener in self.listeners:
            listener.wait_for(content)

    def wait_for_list(self, instances: list[Instance]) -> None:
        for subscriber in self.subscribers:
            subscriber.wait_for(instances)

    def check_subscriptions(self) -> None:
        """Proves with a new instance that each subscription still works."""
        newcomer = Instance("127.0.2.1")
        client = self.drivers["java-2"].connect(self.servers.password)
        client.register(self.name, newcomer)
        self.wait_for_list([*self.instances, newcomer])
        client.deregister(self.name, newcomer)
        self.wait_for_list(self.instances)

    def assert_nothing_was_ever_missing(self) -> None:
        for subscriber, earlier in zip(self.subscribers, self._earlier_events, strict=True):
            for seen in subscriber.events()[earlier:]:
                assert seen[: len(self.instances)] == self.instances, subscriber.process.name
        for listener in self.listeners:
            events = listener.events()
            assert None not in events[events.index("first") :], listener.process.name


@pytest.fixture(scope="module", autouse=True)
def client_agent(servers: Servers) -> None:
    servers.add_client_agent()


@pytest.fixture
def fleet(servers: Servers) -> Iterator[Fleet]:
    fleet = Fleet(servers)
    yield fleet
    for driver in fleet.drivers.values():
        driver.process.kill()
    servers.start_stopped_agents()


def test_killing_the_leader_loses_nothing(servers: Servers, fleet: Fleet) -> None:
    leader = servers.leader()
    stranded = fleet.drivers["java-2"].connect(servers.password, hosts=[leader])
    stranded.register("stranded", Instance("127.0.3.1"))

    servers.agents[leader].kill()
    fleet.change_configuration("without the old leader")
    fleet.wait_for_configuration("without the old leader")

    # Once this lease has ended, every other instance has needed a renewal by a surviving agent.
    assert servers.catalog_addresses("stranded") == ["127.0.3.1"]
    eventually(lambda: not servers.catalog_addresses("stranded"), "the lease to end", timeout=90)
    fleet.check_subscriptions()
    fleet.assert_nothing_was_ever_missing()


def test_restarting_each_agent_loses_nothing(servers: Servers, fleet: Fleet) -> None:
    for host in (*SERVERS, CLIENT_AGENT):
        servers.agents[host].stop()
        fleet.change_configuration(f"without {host}")
        servers.start_stopped_agents()
        fleet.wait_for_configuration(f"without {host}")
        fleet.check_subscriptions()
    fleet.assert_nothing_was_ever_missing()


def test_connected_applications_are_listed_again_after_a_restore(servers: Servers) -> None:
    drivers = [Driver(servers.sandbox, library) for library in LIBRARIES]
    clients = [driver.connect(servers.password) for driver in drivers]
    servers.put(config_key("restored"), "before the backup")
    servers.run("snapshot", "save", "backup.snap")

    instances = [Instance(f"127.0.1.{number + 1}") for number in range(len(clients))]
    for client, instance in zip(clients, instances, strict=True):
        client.register("restored", instance)
    subscribers = [client.subscribe("restored") for client in clients]
    listeners = [client.listen("restored") for client in clients]
    servers.put(config_key("restored"), "after the backup")
    for subscriber, listener in zip(subscribers, listeners, strict=True):
        subscriber.wait_for(instances)
        listener.wait_for("after the backup")

    servers.run("snapshot", "restore", "backup.snap")
    for listener in listeners:
        listener.wait_for("before the backup")
    addresses = [instance.ip for instance in instances]
    eventually(lambda: servers.catalog_addresses("restored") == addresses, "all instances")

    # A subscriber ignores a list that looks older than its own, so a change must still get through.
    clients[0].deregister("restored", instances[0])
    for subscriber in subscribers:
        subscriber.wait_for(instances[1:])
