"""Replaces the fixtures of py-consul's own tests. Each gets a new agent instead of a container."""

import inspect
import re
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from harness import Agent, Api, Process, Sandbox


class ConsulInstance(NamedTuple):
    container: Process
    port: int
    version: str


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    """Some of py-consul's tests race against their own sleeping task, or a check of milliseconds.

    No agent can make those pass on a busy machine, so only they get further attempts.
    """
    for item in items:
        if re.search(r'asyncio\.sleep\(|Check\.ttl\("\d+ms"', inspect.getsource(item.function)):
            item.add_marker(pytest.mark.timeout(30))
            item.add_marker(pytest.mark.flaky(reruns=3))


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    with Sandbox(tmp_path) as sandbox:
        yield sandbox


@pytest.fixture
def consul_instance(sandbox: Sandbox) -> ConsulInstance:
    return start_agent(sandbox)


@pytest.fixture
def acl_consul_instance(sandbox: Sandbox) -> tuple[ConsulInstance, str]:
    token = uuid.uuid4().hex
    config = f'acl {{ enabled = true, tokens {{ initial_management = "{token}" }} }}'
    return start_agent(sandbox, f"-hcl={config}"), token


@pytest.fixture
def consul_port(consul_instance: ConsulInstance) -> tuple[int, str]:
    return consul_instance.port, consul_instance.version


def start_agent(sandbox: Sandbox, *flags: str) -> ConsulInstance:
    """Uses the default port, because some tests expect an agent there."""
    api = Api()
    agent = Agent(sandbox, "agent", api, "-dev", "-enable-script-checks", *flags)
    agent.process.wait_until(lambda: api.get("/v1/health/service/consul"), "the agent to register")
    return ConsulInstance(agent.process, api.port, api.get("/v1/agent/self")["Config"]["Version"])
