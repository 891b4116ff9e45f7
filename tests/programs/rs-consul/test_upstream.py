"""rs-consul's own live tests, from its source package, against one agent."""

import re
from pathlib import Path

from harness import DEADLINE_SECONDS, Sandbox, dev_agent, prepared
from harness.upstream import check_results


def test_only_the_known_tests_fail(sandbox: Sandbox):
    dev_agent(sandbox, f"-config-file={prepared('testdata/config.hcl')}")
    # One at a time, so that a failing test does not disturb the others.
    command = (prepared("test_runner"), "--test-threads=1")
    run = sandbox.run(*command, check=False, timeout=5 * DEADLINE_SECONDS)
    print(run.stdout, run.stderr)
    results = parse(run.stdout)
    assert len(results) == 16
    check_results(results, Path(__file__).with_name("failing.txt").read_text())


def test_the_output_of_the_test_runner_is_parsed():
    output = """running 3 tests
test a::b ... ok
test c ... FAILED
test d ... ignored
test result: FAILED. 1 passed
"""
    assert parse(output) == {"a::b": True, "c": False}


def parse(output: str) -> dict[str, bool]:
    """Returns whether each test has passed."""
    lines = re.findall(r"^test (\S+) \.\.\. (.*)", output, re.MULTILINE)
    return {name: word == "ok" for name, word in lines if word != "ignored"}
