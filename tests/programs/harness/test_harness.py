"""The parts of the harness that decide whether another test passes."""

import os
import signal
from pathlib import Path

import pytest

from harness import Sandbox, eventually
from harness.upstream import check_results
from manual import Page

KNOWN = "# a comment\n\nacl:: access lists\nkv::big   too big\n"


def test_a_listed_test_may_fail_and_a_needless_line_is_reported() -> None:
    with pytest.warns(UserWarning, match="kv::big no longer fails") as warnings:
        check_results({"acl::a": False, "acl::b": True}, KNOWN)
    assert len(warnings) == 1


@pytest.mark.parametrize(
    ("results", "known", "complaint"),
    [
        ({"kv::a": False}, KNOWN, "must pass"),
        ({"kv::a": False}, "", "must pass"),
        ({}, KNOWN, "no test"),
        ({"acl::a": False}, "acl::", "without a reason"),
    ],
)
def test_other_results_fail(results: dict[str, bool], known: str, complaint: str) -> None:
    with pytest.raises(AssertionError, match=complaint):
        check_results(results, known)


def test_a_block_is_found_by_its_name_and_must_be_the_only_one(tmp_path: Path) -> None:
    path = tmp_path / "page.md"
    path.write_text("# x\n```yaml one\na\n```\n```yaml two\nb\n```\n```yaml two\nc\n```\n")
    page = Page(str(path))
    assert page.block("one") == "a\n"
    for name in ("two", "a"):
        with pytest.raises(ValueError):
            page.block(name)


def test_waiting_for_a_value_fails_when_the_process_exits(sandbox: Sandbox) -> None:
    process = sandbox.start("short", "echo", "value: 1")
    with pytest.raises(AssertionError, match="short has exited"):
        process.wait_for("2", lambda: process.last_value("value:"), "another value")
    assert process.last_value("value:") == "1"


def test_stopping_does_not_wait_for_a_process_that_was_started_again(
    sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    process = sandbox.start("supervised", "sleep", "600")

    def signal_and_restart(group: int, signal_number: int) -> None:
        os.kill(group, signal_number)
        eventually(lambda: not process.is_running(), "the process to exit")
        process.start()

    with monkeypatch.context() as patch:
        patch.setattr(os, "killpg", signal_and_restart)
        assert process.stop(signal.SIGKILL) == -signal.SIGKILL
    assert process.is_running()
