"""One API server for the whole suite, and a namespace for each test."""

import itertools
from collections.abc import Iterator
from pathlib import Path

import pytest
from objects import Namespace

from harness import Sandbox
from harness.kubernetes import Kubernetes

_numbers = itertools.count()


@pytest.fixture(scope="session")
def kubernetes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubernetes]:
    with Sandbox(tmp_path_factory.mktemp("kubernetes")) as sandbox:
        # Without the cache, a compaction of etcd makes resource versions expire at once.
        yield Kubernetes(sandbox, "--watch-cache-sizes=endpointslices.discovery.k8s.io#0")


@pytest.fixture
def namespace(kubernetes: Kubernetes) -> Namespace:
    return Namespace(kubernetes, f"test{next(_numbers)}")


@pytest.fixture
def scratch(tmp_path: Path) -> Iterator[Sandbox]:
    """Owns the processes and files of one test."""
    with Sandbox(tmp_path) as sandbox:
        yield sandbox
