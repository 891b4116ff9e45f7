"""Deltas alone keep the lists of Spring and of the Python client right.

An agent makes its clients fetch everything until it knows the changes of three minutes. These tests
wait for that, so the module cannot be any faster.
"""

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import pytest
from deployment import CLIENT, NODE_RULE, Deployment
from differences import FETCH_ALL
from programs import Application, Settings, python_application, spring_application
from protocol import Registry, new_instance

from harness import DEADLINE_SECONDS, Sandbox, eventually

HISTORY_SECONDS = 180


@dataclass(frozen=True)
class Fleet:
    """An agent keeps changes for each token, so all applications use the one of `registry`."""

    registry: Registry
    applications: dict[str, Application]


@pytest.fixture(scope="module")
def fleet(sandbox: Sandbox) -> Fleet:
    deployment = Deployment(sandbox)
    token = deployment.create_token(NODE_RULE + 'service_prefix "" { policy = "write" }')
    registry = deployment.registry(CLIENT, token)
    assert forces_full_fetch(registry)
    applications = {
        "spring": spring_application(sandbox, Settings("spring", [registry])),
        "python": python_application(sandbox, Settings("python", [registry])),
    }
    timeout = HISTORY_SECONDS + DEADLINE_SECONDS
    eventually(lambda: not forces_full_fetch(registry), "a delta with the true hash", timeout)
    return Fleet(registry, applications)


def forces_full_fetch(registry: Registry) -> bool:
    return registry.read("apps/delta")["applications"]["apps__hashcode"].startswith(FETCH_ALL)


@contextmanager
def paused(application: Application) -> Iterator[None]:
    """Makes an application see the changes in the block all at once."""
    os.kill(application.process.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(application.process.pid, signal.SIGCONT)


def test_about_one_delta_in_twenty_forces_a_full_fetch(fleet: Fleet) -> None:
    # Chance leaves this range less than once in a million runs.
    assert 18 <= sum(forces_full_fetch(fleet.registry) for _ in range(1000)) <= 90


@pytest.mark.parametrize("name", ["spring", "python"])
def test_the_next_delta_replaces_an_instance(fleet: Fleet, name: str) -> None:
    application = fleet.applications[name]
    service = f"{name}-peer"
    fleet.registry.register(new_instance(service, "peer-0"))
    application.wait_for_list(service, "peer-0")

    # With several rounds, an occasional full fetch cannot hide a wrong delta.
    for number in (1, 2, 3):
        with paused(application):
            fleet.registry.cancel(new_instance(service, f"peer-{number - 1}"))
            fleet.registry.register(new_instance(service, f"peer-{number}"))
        # The pause may have interrupted a fetch.
        application.wait_for_fetches(3)
        assert application.lists(service)[-1] == [f"peer-{number}"]
