"""Applications that watch each other and a configuration while a test disturbs the cluster."""

import uuid

from clients import LIBRARIES, Driver, Instance, config_key
from servers import CLIENT_AGENT, Servers


class Fleet:
    """One application for each library, and one more that can reach only the client agent.

    Each provides the same service, subscribes to it, and listens to the same configuration.
    """

    def __init__(self, servers: Servers) -> None:
        servers.add_client_agent()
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
                missing = [instance for instance in self.instances if instance not in seen]
                assert not missing, f"{subscriber.process.name} has lost {missing}"
        for listener in self.listeners:
            events = listener.events()
            assert None not in events[events.index("first") :], listener.process.name
