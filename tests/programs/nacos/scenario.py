"""The tests that every client must pass. A subclass chooses the libraries and the route."""

import hashlib
import socket
import uuid
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest
from clients import HTTP_LIBRARIES, Client, ClientError, Driver, Instance, config_key
from servers import SERVERS, Servers

from harness import eventually, free_port

Connect = Callable[..., Client]

# This client keeps its last list when a server sends an empty one, and has no setting for that.
IGNORES_EMPTY_LISTS = "npm"


class Scenario:
    """Needs the fixtures `servers` and `library`."""

    hosts: tuple[str, ...] = SERVERS
    uses_tls = False

    @pytest.fixture(scope="class")
    @classmethod
    def driver(cls, servers: Servers, library: str) -> Iterator[Driver]:
        driver = Driver(servers.sandbox, library, tls=cls.uses_tls)
        yield driver
        driver.process.kill()

    @pytest.fixture
    def connect(self, servers: Servers, driver: Driver) -> Connect:
        def connect(password: str = servers.password, namespace: str = "") -> Client:
            return driver.connect(password, hosts=self.hosts, namespace=namespace)

        return connect

    @pytest.fixture
    def name(self) -> str:
        """A name for a service or a configuration that no other test uses."""
        return f"orders-{uuid.uuid4().hex[:8]}"

    def test_a_subscriber_follows_registrations(
        self, servers: Servers, connect: Connect, name: str
    ) -> None:
        first, second, consumer = connect(), connect(), connect()
        one, two = Instance("127.0.1.1"), Instance("127.0.1.2")
        assert consumer.instances(name) == []
        watch = consumer.subscribe(name)

        first.register(name, one)
        watch.wait_for([one])
        second.register(name, two)
        watch.wait_for([one, two])
        assert name in consumer.services()

        first.deregister(name, one)
        watch.wait_for([two])
        second.deregister(name, two)
        assert servers.catalog_addresses(name) == []
        if consumer.driver.library != IGNORES_EMPTY_LISTS:
            watch.wait_for([])

    def test_weights_and_metadata_come_back_unchanged(
        self, servers: Servers, connect: Connect, name: str
    ) -> None:
        metadata = {
            "preserved.register.source": "SPRING_CLOUD",
            "dubbo.endpoints": '[{"port":20880,"protocol":"dubbo"}]',
            "methods": ",".join(f"method{number}" for number in range(80)),
            "team": "订单 & more=100%",
        }
        instance = Instance("127.0.1.1", weight=0.25, metadata=metadata)
        provider = connect()
        provider.register(name, instance)
        watch = connect().subscribe(name)
        watch.wait_for([instance])
        (entry,) = servers.api().get(f"/v1/catalog/service/{name}")
        assert entry["ServiceMeta"] == metadata

        changed = replace(instance, weight=250.5, metadata={"version": "2"})
        provider.register(name, changed)
        watch.wait_for([changed])

    def test_a_consumer_selects_clusters(self, connect: Connect, name: str) -> None:
        east, west = Instance("127.0.1.1", cluster="east"), Instance("127.0.1.2", cluster="west")
        watch = connect().subscribe(name, clusters=["west"])
        connect().register(name, east)
        connect().register(name, west)

        watch.wait_for([west])
        assert not any(east in instances for instances in watch.events())
        connect().wait_for_instances(name, [east, west])
        connect().wait_for_instances(name, [east], clusters=["east"])
        connect().wait_for_instances(name, [east, west], clusters=["east", "west"])

    def test_namespaces_and_groups_keep_services_apart(
        self, servers: Servers, connect: Connect, name: str
    ) -> None:
        public, dev, prod = connect(), connect(namespace="dev"), connect(namespace="prod")
        dev.register(name, Instance("127.0.1.1"))
        prod.register(name, Instance("127.0.1.2"))
        prod.register(name, Instance("127.0.1.3"), group="payments")

        dev.wait_for_instances(name, [Instance("127.0.1.1")])
        prod.wait_for_instances(name, [Instance("127.0.1.2")])
        prod.wait_for_instances(name, [Instance("127.0.1.3")], group="payments")
        assert dev.instances(name, group="payments") == []
        assert public.instances(name) == []

        assert name in dev.services()
        assert name in prod.services(group="payments")
        assert name not in dev.services(group="payments")
        assert not any(name in service for service in public.services())

        eventually(lambda: servers.dns_addresses(f"prod--payments--{name}") == ["127.0.1.3"])
        assert servers.dns_addresses(f"dev--{name}") == ["127.0.1.1"]
        assert servers.dns_addresses(f"prod--{name}") == ["127.0.1.2"]
        assert servers.dns_addresses(name) == []

    def test_a_service_from_consuls_api_is_found(
        self, servers: Servers, connect: Connect, name: str
    ) -> None:
        watch = connect().subscribe(name)
        servers.api().register(name, 9000, Address="127.0.1.1", Meta={"version": "1"})
        (found,) = eventually(lambda: watch.events()[-1], "the instance")
        assert (found.ip, found.port, found.healthy) == ("127.0.1.1", 9000, True)
        assert found.metadata["version"] == "1"

    def test_a_persistent_instance_is_checked(self, connect: Connect, name: str) -> None:
        instance = Instance("127.0.0.1", free_port(), ephemeral=False)
        bystander = Instance("127.0.1.1")
        connect().register(name, bystander)
        watch = connect().subscribe(name)
        with socket.create_server((instance.ip, instance.port)):
            connect().register(name, instance)
            watch.wait_for([instance, bystander])
        watch.wait_for([replace(instance, healthy=False), bystander])

        # It does not belong to the client that has registered it.
        connect().deregister(name, instance)
        watch.wait_for([bystander])

    def test_a_listener_follows_a_configuration(
        self, servers: Servers, connect: Connect, name: str
    ) -> None:
        data_id = f"{name}.properties"
        writer, reader = connect(), connect()
        assert reader.read(data_id) is None
        watch = reader.listen(data_id)

        content = "greeting=你好 & 100% more\nlimit=1+1"
        writer.publish(data_id, content)
        watch.wait_for(content)
        assert reader.read(data_id) == content
        assert servers.value(config_key(data_id)) == content

        servers.put(config_key(data_id), "limit=3")
        watch.wait_for("limit=3")

        def is_current() -> list[bool]:
            report = servers.api().get(f"/v1/kv/{config_key(data_id)}?applied")
            return [application["Current"] for application in report.get("Applications", [])]

        reader.driver.process.wait_for([True], is_current, "the report on the listener")

        writer.remove(data_id)
        reader.wait_for_content(data_id, None)
        assert servers.value(config_key(data_id)) is None
        writer.publish(data_id, "limit=4")
        watch.wait_for("limit=4")

    def test_namespaces_and_groups_keep_configurations_apart(
        self, servers: Servers, connect: Connect, name: str
    ) -> None:
        dev, prod = connect(namespace="dev"), connect(namespace="prod")
        watch = dev.listen(name)
        prod.publish(name, "for prod")
        dev.publish(name, "for payments", group="payments")
        dev.publish(name, "for dev")

        watch.wait_for("for dev")
        assert set(watch.events()) <= {None, "for dev"}
        assert dev.read(name, group="payments") == "for payments"
        assert prod.read(name) == "for prod"
        assert connect().read(name) is None
        assert servers.value(config_key(name, "dev", "payments")) == "for payments"

    def test_compare_and_set_needs_the_current_hash(
        self, library: str, connect: Connect, name: str
    ) -> None:
        if library in HTTP_LIBRARIES:
            pytest.skip("this client has no compare-and-set")
        client = connect()
        client.publish(name, "one")
        first_hash = hashlib.md5(b"one").hexdigest()
        client.publish(name, "two", cas_md5=first_hash)
        with pytest.raises(ClientError):
            client.publish(name, "three", cas_md5=first_hash)
        client.wait_for_content(name, "two")

    def test_a_policy_limits_an_application(
        self, servers: Servers, connect: Connect, name: str
    ) -> None:
        rules = f"""
          service "{name}" {{ policy = "write" }}
          node_prefix "" {{ policy = "read" }}
          key "nacos/public/DEFAULT_GROUP/{name}" {{ policy = "read" }}
        """
        other, instance = f"{name}-other", Instance("127.0.1.1")
        servers.put(config_key(name), "allowed")
        servers.put(config_key(other), "secret")
        client = connect(servers.create_password(rules))

        with pytest.raises(ClientError):
            client.register(other, instance)
        with pytest.raises(ClientError):
            client.publish(name, "changed")
        with pytest.raises(ClientError):
            client.remove(name)
        with pytest.raises(ClientError):
            client.read(other)
        assert servers.catalog_addresses(other) == []

        client.register(name, instance)
        client.wait_for_instances(name, [instance])
        assert client.services() == [name]
        assert client.read(name) == "allowed"

    def test_a_provider_needs_its_own_service_and_the_agentless_node(
        self, servers: Servers, connect: Connect, name: str
    ) -> None:
        service_rule = f'service "{name}" {{ policy = "write" }}\n'
        with pytest.raises(ClientError):
            connect(servers.create_password(service_rule)).register(name, Instance("127.0.1.2"))

        node_rule = 'node "tribune-agentless" { policy = "read" }'
        provider = connect(servers.create_password(service_rule + node_rule))
        provider.register(name, Instance("127.0.1.1"))
        assert servers.catalog_addresses(name) == ["127.0.1.1"]
        provider.deregister(name, Instance("127.0.1.1"))
        assert servers.catalog_addresses(name) == []

    def test_a_wrong_password_registers_nothing(
        self, servers: Servers, connect: Connect, name: str
    ) -> None:
        with pytest.raises(ClientError):
            connect(str(uuid.uuid4())).register(name, Instance("127.0.1.1"))
        assert servers.catalog_addresses(name) == []

    def test_no_agent_logs_the_password(
        self, servers: Servers, connect: Connect, name: str
    ) -> None:
        connect().publish(name, "content")
        assert not any(servers.password in agent.log() for agent in servers.agents.values())
