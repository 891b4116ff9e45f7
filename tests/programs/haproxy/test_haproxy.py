"""HAProxy fills a backend from SRV records, and follows its instances without a reload."""

import socket

import pytest

from harness import DEADLINE_SECONDS, Agent, Instance, Process, Sandbox, dev_agent, fetch
from manual import OTHER_PROGRAMS

FRONTEND_PORT = 8080
STATS_PORT = 8081
# More instances than fit into a packet without EDNS. With it, they take about 6 KB.
MANY = 100
# Their weight in HAProxy, which divides that of an SRV record by 256.
WEIGHT = 2
# Variants that the guide does not have: large responses, over both transports.
MORE_CONFIG = f"""
global
    stats socket 127.0.0.1:{STATS_PORT} level user

resolvers tribune_by_tcp
    nameserver agent tcp@127.0.0.1:8600
    accepted_payload_size 65535
    timeout resolve 1s
    timeout retry 1s

backend many_by_udp
    server-template u {MANY} _many._tcp.service.consul resolvers tribune init-addr none

backend many_by_tcp
    server-template t {MANY} _many._tcp.service.consul resolvers tribune_by_tcp init-addr none
"""


@pytest.fixture(scope="module")
def agent(sandbox: Sandbox) -> Agent:
    agent = dev_agent(sandbox)
    weights = {"Passing": 256 * WEIGHT, "Warning": 1}
    for n in range(1, MANY + 1):
        agent.api.register("many", 9000, ID=f"many{n}", Address=f"127.0.1.{n}", Weights=weights)
    return agent


@pytest.fixture(scope="module")
def haproxy(sandbox: Sandbox, agent: Agent) -> Process:
    config = sandbox.write("haproxy.cfg", OTHER_PROGRAMS.block("haproxy.cfg") + MORE_CONFIG)
    return sandbox.start("haproxy", "haproxy", "-db", "-f", config)


def test_the_backend_follows_the_instances(agent, haproxy):
    # The first has the address of the node, and the others have their own.
    a, b, c = (Instance(agent, name, f"127.0.0.{n}") for n, name in enumerate("abc", 1))
    a.register("web")
    b.register("web")
    haproxy.wait_for({"a", "b"}, responders, "two instances")
    b.is_healthy = False
    haproxy.wait_for({"a"}, responders, "a failed instance to leave")
    c.register("web")
    haproxy.wait_for({"a", "c"}, responders, "a new instance")
    b.is_healthy = True
    haproxy.wait_for({"a", "b", "c"}, responders, "a recovered instance to return")
    a.deregister()
    c.deregister()
    haproxy.wait_for({"b"}, responders, "deregistered instances to leave")
    b.deregister()
    haproxy.wait_for({503}, responders, "the last instance to leave")


@pytest.mark.parametrize("backend", ["many_by_udp", "many_by_tcp"])
def test_a_large_response_fills_a_backend(haproxy, backend):
    haproxy.wait_for(MANY, lambda: sum(map(is_usable, server_states(backend))), "all instances")


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("1", False),
        ("# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state", False),
        ("4 many 1 u1 127.0.1.1 2 64 2 1 0", True),
        ("4 many 1 u1 127.0.1.1 2 64 1 1 0", False),
        ("4 many 1 u1 127.0.1.1 0 64 2 1 0", False),
        ("4 many 2 u2 - 2 32 2 1 0", False),
    ],
)
def test_only_a_running_server_with_an_address_and_the_weight_is_usable(line, expected):
    assert is_usable(line) == expected


def responders() -> set[str | int]:
    """Returns the instances that respond to six requests, and the statuses of failed ones."""
    responses = [fetch(FRONTEND_PORT) for _ in range(6)]
    return {each.text if each.status == 200 else each.status for each in responses}


def server_states(backend: str) -> list[str]:
    with socket.create_connection(("127.0.0.1", STATS_PORT), DEADLINE_SECONDS) as stats:
        stats.sendall(f"show servers state {backend}\n".encode())
        return stats.makefile().read().splitlines()


def is_usable(server_state: str) -> bool:
    match server_state.split():
        case [_, _, _, _, address, run_state, _, weight, *_]:
            return address != "-" and run_state == "2" and weight == str(WEIGHT)
    return False
