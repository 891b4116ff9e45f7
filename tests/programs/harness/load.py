"""Steady traffic in the background, to show that a change loses no request."""

import threading
from collections.abc import Callable
from typing import Self

from .waiting import eventually


class Load:
    """Calls a function repeatedly during a `with` block.

    `results` collects what the calls return, and `failures` what they raise.
    """

    def __init__(
        self, call: Callable[[], object], workers: int = 2, pause_seconds: float = 0.005
    ) -> None:
        self.results: list[object] = []
        self.failures: list[Exception] = []
        self._call = call
        self._pause_seconds = pause_seconds
        self._done = threading.Event()
        self._threads = [threading.Thread(target=self._work, daemon=True) for _ in range(workers)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        for thread in self._threads:
            thread.join()

    def wait_for_calls(self, count: int = 20) -> None:
        """Waits until `count` more calls have ended."""
        goal = len(self.results) + len(self.failures) + count
        eventually(lambda: len(self.results) + len(self.failures) >= goal, f"{count} more calls")

    def wait_for_result(self, result: object) -> None:
        """Waits until another call returns `result`."""
        start = len(self.results)
        eventually(lambda: result in self.results[start:], f"a call to return {result!r}")

    def _work(self) -> None:
        while not self._done.wait(self._pause_seconds):
            try:
                self.results.append(self._call())
            except Exception as error:
                self.failures.append(error)
