"""py-consul's own live tests, from its source package, each against a new agent."""

import re
import shutil
import sys
from pathlib import Path

from harness import DEADLINE_SECONDS, Sandbox, prepared
from harness.upstream import check_results

SUITE = Path(__file__).parent


def test_only_the_known_tests_fail(sandbox: Sandbox):
    shutil.copytree(prepared("source"), sandbox.directory, dirs_exist_ok=True)
    shutil.copy(SUITE / "upstream_conftest.py", sandbox.directory / "conftest.py")
    run = sandbox.run(
        *(sys.executable, "-m", "pytest", "-v", "--tb=short", f"--timeout={DEADLINE_SECONDS}"),
        # The package's own options measure coverage.
        "--override-ini=addopts=",
        *("--basetemp=agents", "tests/api", "tests/test_aio.py"),
        env={"PYTHONPATH": str(SUITE.parent)},
        check=False,
        timeout=10 * DEADLINE_SECONDS,
    )
    print(run.stdout, run.stderr)
    # A higher status means that pytest itself has failed.
    assert run.returncode in (0, 1)
    results = parse(run.stdout)
    assert len(results) == 114
    check_results(results, (SUITE / "failing.txt").read_text())


def test_a_test_that_passes_and_then_breaks_down_has_failed():
    output = """
tests/api/test_kv.py::TestKv::test_a PASSED   [  1%]
tests/api/test_kv.py::TestKv::test_b FAILED   [  2%]
tests/test_std.py::test_c PASSED  [  3%]
tests/test_std.py::test_c ERROR   [  3%]
tests/test_std.py::test_d SKIPPED (not here)
____ test_b ____
tests/api/test_kv.py:20: AssertionError
"""
    assert parse(output) == {
        "test_kv.py::TestKv::test_a": True,
        "test_kv.py::TestKv::test_b": False,
        "test_std.py::test_c": False,
    }


def parse(output: str) -> dict[str, bool]:
    """Returns whether each test in the output of `pytest -v` has passed."""
    has_passed: dict[str, bool] = {}
    for name, word in re.findall(r"^tests/(?:api/)?(\S+) (PASSED|FAILED|ERROR)", output, re.M):
        has_passed[name] = has_passed.get(name, True) and word == "PASSED"
    return has_passed
