"""A killed Nacos application leaves at once, but a cluster without a leader removes nothing."""

import time
from collections.abc import Iterator

import pytest
from clients import GRPC_LIBRARIES, HTTP_LIBRARIES, LIBRARIES, Client, Driver, Instance, config_key
from servers import CLIENT_AGENT, SERVERS, Servers

from harness import eventually

# A client of Nacos 1 has no connection whose end Tribune could notice, but a lease of 15 s.
REMOVAL_SECONDS_MAX = dict.fromkeys(GRPC_LIBRARIES, 2) | dict.fromkeys(HTTP_LIBRARIES, 20)


@pytest.fixture(scope="module")
def observer(servers: Servers) -> Driver:
    return Driver(servers.sandbox, "go")


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_killed_application_is_gone_in_time(
    servers: Servers, observer: Driver, library: str
) -> None:
    service, instance = f"killed-{library}", Instance("127.0.1.1")
    victim = Driver(servers.sandbox, library)
    victim.connect(servers.password, hosts=SERVERS[:1]).register(service, instance)
    watch = observer.connect(servers.password, hosts=SERVERS[1:]).subscribe(service)
    watch.wait_for([instance])

    killed_at = time.monotonic()
    victim.process.kill()
    watch.wait_for([])
    seconds = time.monotonic() - killed_at
    print(f"{library} was gone after {seconds:.2f} s")
    assert seconds <= REMOVAL_SECONDS_MAX[library]
    assert servers.catalog_addresses(service) == []


@pytest.fixture
def drivers(servers: Servers) -> Iterator[list[Driver]]:
    drivers = [Driver(servers.sandbox, library) for library in LIBRARIES]
    yield drivers
    for driver in drivers:
        driver.process.kill()
    servers.start_stopped_agents()


@pytest.mark.parametrize(
    ("host", "killed"),
    [(SERVERS[0], SERVERS[1:]), (CLIENT_AGENT, SERVERS)],
    ids=["last server", "client agent"],
)
def test_without_a_leader_a_client_keeps_what_it_has(
    servers: Servers, drivers: list[Driver], host: str, killed: tuple[str, ...]
) -> None:
    if host == CLIENT_AGENT:
        servers.add_client_agent()
    name, instance = f"kept-{len(killed)}", Instance("127.0.1.1")
    servers.put(config_key(name), "before")
    clients = [driver.connect(servers.password, hosts=[host]) for driver in drivers]
    clients[0].register(name, instance)
    subscribers = [client.subscribe(name) for client in clients]
    listeners = [client.listen(name) for client in clients]
    for client, subscriber in zip(clients, subscribers, strict=True):
        client.wait_for_content(name, "before")
        subscriber.wait_for([instance])

    for server in killed:
        servers.agents[server].kill()
    api = servers.api(host)
    eventually(lambda: api.status("/v1/catalog/nodes?consistent") != 200, "the loss of the leader")
    for client in clients:
        assert client.read(name) == "before", client.driver.library

    servers.start_stopped_agents()
    servers.put(config_key(name), "after")
    for subscriber, listener in zip(subscribers, listeners, strict=True):
        listener.wait_for("after")
        assert set(listener.events()) <= {"before", "after"}, listener.process.name
        lists = subscriber.events()
        assert [] not in lists[lists.index([instance]) :], subscriber.process.name


def test_a_lease_outlasts_the_python_clients_pause(servers: Servers) -> None:
    """After it has lost its connection, this client registers again only on a timer of 30 s."""
    leader = servers.leader()
    first_host, second_host = (host for host in SERVERS if host != leader)
    driver = Driver(servers.sandbox, "python")
    provider = driver.connect(servers.password, hosts=[second_host])
    clock = driver.connect(servers.password, hosts=[first_host])
    provider.register("patient", Instance("127.0.1.1"))
    (before,) = servers.api().get("/v1/catalog/service/patient")

    def restart_and_wait_for_timer(client: Client, host: str) -> None:
        """The client renews its subscriptions together with its registrations."""
        service = f"tick-{host}"
        watch = client.subscribe(service)
        servers.agents[host].kill()
        servers.start_stopped_agents()
        servers.api(leader).register(service, 8080)
        eventually(lambda: watch.events()[-1], "the client's timer", timeout=60)

    # Both timers fire together, so the provider loses its connection at the worst moment.
    restart_and_wait_for_timer(clock, first_host)
    restart_and_wait_for_timer(provider, second_host)
    (after,) = servers.api().get("/v1/catalog/service/patient")
    assert after["CreateIndex"] == before["CreateIndex"]
