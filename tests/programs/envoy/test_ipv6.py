"""Sidecars on a node that advertises an IPv6 address."""

import socket

import pytest
from apps import http_app
from sidecars import PROXIES, Sidecar

from harness import dev_agent


@pytest.fixture(scope="module")
def agent(sandbox):
    return dev_agent(sandbox, "-bind=0.0.0.0", "-advertise=::1")


@pytest.mark.parametrize("proxy", PROXIES)
def test_a_sidecar_without_an_address_serves_both_families(sandbox, agent, proxy):
    name = f"api-{proxy}"
    api = Sidecar(agent, name, http_app(sandbox, name), Address="").start(proxy)
    web = Sidecar(agent, f"web-{proxy}", upstreams=[name]).start(proxy)
    web.wait_for(name, name)
    for host in ("::1", "127.0.0.1"):
        socket.create_connection((host, api.port), timeout=10).close()
