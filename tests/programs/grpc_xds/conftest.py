"""Each test has its own agents, so that all of them can use the service name `web`."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from callers import LIBRARIES

from harness import Agent, Sandbox, dev_agent


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    with Sandbox(tmp_path) as sandbox:
        yield sandbox


@pytest.fixture
def agent(sandbox: Sandbox) -> Iterator[Agent]:
    """A development agent. The test fails if a client rejects its configuration."""
    agent = dev_agent(sandbox)
    yield agent
    assert agent.api.metric("xds.server.rejections") == 0


@pytest.fixture(params=LIBRARIES)
def library(request: pytest.FixtureRequest) -> str:
    return request.param
