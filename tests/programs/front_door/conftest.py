"""Every test has its own processes, since most of them kill some."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import Sandbox


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    with Sandbox(tmp_path) as sandbox:
        yield sandbox
