"""Starts both pairs of proxies, and waits until each passes on requests."""

import asyncio
import os
import resource
import time

from compare import Comparison
from exchanges import small
from play import play
from proxies import Proxy, routed_balancer_config, start_haproxy, start_lb, start_mesh
from script import Client, Pair, Protocol, Script, Service

from harness import DEADLINE_SECONDS, Sandbox, dev_agent, free_port


async def start_pairs(sandbox: Sandbox) -> dict[Pair, Comparison]:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    routed_port = free_port()
    agent = dev_agent(sandbox, f"-hcl={routed_balancer_config(routed_port)}")
    if os.environ.get("DIFFERENTIAL_CONTROL"):
        balancer, mesh = start_haproxy(sandbox), start_mesh(agent, "envoy", "ours")
    else:
        balancer, mesh = start_lb(agent, routed_port), start_mesh(agent, "tribune", "ours")
    pairs: dict[Pair, Comparison] = {
        "lb": Comparison("lb", balancer, start_haproxy(sandbox)),
        "mesh": Comparison("mesh", mesh, start_mesh(agent, "envoy", "theirs")),
    }
    for comparison in pairs.values():
        await _wait_until_ready(comparison.ours)
        await _wait_until_ready(comparison.theirs)
    return pairs


async def _wait_until_ready(proxy: Proxy) -> None:
    """A proxy listens before it knows its instances, so each of them must get a request."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    for service in proxy.ports:
        missing = {0, 1} if _has_two_instances(proxy, service) else {0}
        while missing:
            assert time.monotonic() < deadline, f"{proxy.program} does not reach {service}"
            run = await play(_probe(service), proxy)
            for record in run.records.values():
                missing -= {attempt.instance % 2 for attempt in record.attempts}
            await asyncio.sleep(0.05 if missing else 0)


def _has_two_instances(proxy: Proxy, service: Service) -> bool:
    return service == "routed" or (service == "mixed" and "routed" not in proxy.ports)


def _probe(service: Service) -> Script:
    protocol: Protocol = service if service == "grpc" or service == "tcp" else "http/1.1"
    requests = (small(protocol), small(protocol, path="/admin"))
    return Script("probe", (Client(protocol, service, requests),))
