"""While servers fail, Nacos' clients keep their lists and get each new configuration."""

from clients import LIBRARIES, Driver, Instance, config_key
from fleet import Fleet
from servers import SERVERS, Servers

from harness import eventually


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


def test_a_long_time_without_a_leader_loses_nothing(servers: Servers, fleet: Fleet) -> None:
    for host in SERVERS[1:]:
        servers.agents[host].kill()
    # After a while, the remaining agents send their clients away to look for a better agent.
    established = servers.grpc_connections()
    assert established
    eventually(lambda: not established & servers.grpc_connections(), "the connections to close")
    for client in fleet.clients:
        # Python's client uses its local copy only while it is connected.
        if client.driver.library != "python":
            assert client.read(fleet.name) == "first", client.driver.library

    servers.start_stopped_agents()
    fleet.change_configuration("with a new leader")
    fleet.wait_for_configuration("with a new leader")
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
