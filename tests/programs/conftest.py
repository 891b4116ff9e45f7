"""Fixtures and hooks for all suites."""

from collections.abc import Iterator

import pytest

from harness import Sandbox, require_private_network


def pytest_sessionstart() -> None:
    require_private_network()


@pytest.fixture(scope="module")
def sandbox(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sandbox]:
    """Owns the processes and files of one test module."""
    with Sandbox(tmp_path_factory.mktemp("sandbox")) as sandbox:
        yield sandbox


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport():
    """Adds the end of each process's log to the report of a failure."""
    report = yield
    if report.failed:
        for sandbox in Sandbox.active:
            for process in sandbox.processes:
                report.sections.append((f"log of {process.name}", process.log_tail()))
    return report
