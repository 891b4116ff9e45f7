"""Child processes that write to log files and end with their sandbox."""

import os
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import ClassVar, Self

from .network import is_listening, require_private_network
from .waiting import DEADLINE_SECONDS, eventually


def tribune_binary() -> str:
    """Returns the path of the binary under test."""
    return os.path.abspath(os.environ["TRIBUNE"])


def prepared(name: str) -> Path:
    """Returns the path of a file that was built for the suite, as by its `prepare.sh`."""
    return Path(os.environ["SUITE_PREPARED"], name)


def _has_threads(process_group: int) -> bool:
    """True if any thread of a process group has not ended yet."""
    for path in Path("/proc").glob("[0-9]*/task/*/stat"):
        with suppress(OSError):
            state, _parent, group, *_ = path.read_text().rpartition(")")[2].split()
            if int(group) == process_group and state not in ("Z", "X"):
                return True
    return False


class Process:
    """A background program. It can be started again after it has stopped."""

    def __init__(
        self, name: str, command: Sequence[str | Path], env: Mapping[str, str], log_path: Path
    ) -> None:
        self.name = name
        self.log_path = log_path
        self._command = command
        self._env = env
        self.start()

    def start(self) -> None:
        with self.log_path.open("ab") as log:
            self._child = subprocess.Popen(
                self._command,
                cwd=self.log_path.parent,
                env=self._env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def pid(self) -> int:
        return self._child.pid

    def is_running(self) -> bool:
        return self._child.poll() is None

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        """Waits like `eventually`, but fails as soon as the process exits."""
        eventually(lambda: not self.is_running() or condition(), what)
        assert self.is_running(), f"{self.name} has exited:\n{self.log_tail()}"

    def wait_for_ports(self, *ports: int) -> None:
        self.wait_until(lambda: all(map(is_listening, ports)), f"{self.name} to listen")

    def wait_for(self, expected: object, observe: Callable[[], object], what: str) -> None:
        """Waits until `observe` returns `expected`. A failure shows what it returned instead."""

        def is_expected() -> bool:
            observed = observe()
            assert observed == expected, f"{observed!r} instead of {expected!r}"
            return True

        self.wait_until(is_expected, what)

    def stop(self, signal_number: int = signal.SIGTERM) -> int:
        """Signals the process and its children, and returns its exit status."""
        # Another thread may start the program again as soon as it has exited.
        child = self._child
        if child.poll() is not None:
            return child.returncode
        with suppress(ProcessLookupError):
            os.killpg(child.pid, signal_number)
        status = child.wait(DEADLINE_SECONDS)
        if signal_number == signal.SIGKILL:
            # A killed child keeps its locks and ports until its last thread has ended.
            eventually(lambda: not _has_threads(child.pid), f"the children of {self.name} to end")
        return status

    def kill(self) -> None:
        self.stop(signal.SIGKILL)

    def log(self) -> str:
        return self.log_path.read_text(errors="replace")

    def last_value(self, prefix: str) -> str | None:
        """Returns the rest of the last line in the log that starts with `prefix`."""
        lines = [line for line in self.log().splitlines() if line.startswith(prefix)]
        return lines[-1].removeprefix(prefix).strip() if lines else None

    def log_tail(self, lines: int = 20) -> str:
        return "\n".join(self.log().splitlines()[-lines:])


class Sandbox(ExitStack):
    """A working directory, and the processes to kill at the end of a `with` block."""

    active: ClassVar[list[Sandbox]] = []

    def __init__(self, directory: Path) -> None:
        require_private_network()
        super().__init__()
        self.directory = directory
        self.processes: list[Process] = []

    def __enter__(self) -> Self:
        Sandbox.active.append(self)
        self.callback(Sandbox.active.remove, self)
        return self

    def start(
        self, name: str, *command: str | Path, env: Mapping[str, str] | None = None
    ) -> Process:
        """Starts a program in the background."""
        log_path = self.directory / f"{len(self.processes)}-{name}.log"
        process = Process(name, command, _environment(env), log_path)
        self.processes.append(process)
        self.callback(process.kill)
        return process

    def run(
        self,
        *command: str | Path,
        env: Mapping[str, str] | None = None,
        check: bool = True,
        timeout: float = DEADLINE_SECONDS,
    ) -> subprocess.CompletedProcess[str]:
        """Runs a program to completion. With `check`, it must succeed."""
        result = subprocess.run(
            command,
            cwd=self.directory,
            env=_environment(env),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout,
        )
        if check and result.returncode != 0:
            raise AssertionError(f"{command} failed:\n{result.stdout}{result.stderr}")
        return result

    def write(self, name: str, content: str) -> Path:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)
        return path


# The prefixes of the variables that configure a client. Other TRIBUNE_* variables configure the
# tests themselves.
_CLIENT_VARIABLES = (
    "CONSUL_",
    "NOMAD_",
    "TRIBUNE_CA",
    "TRIBUNE_CLIENT_",
    "TRIBUNE_GRPC_",
    "TRIBUNE_HTTP_",
    "TRIBUNE_NAMESPACE",
    "TRIBUNE_PARTITION",
    "TRIBUNE_TLS_",
)


def _environment(extra: Mapping[str, str] | None) -> dict[str, str]:
    """Leaves out the variables that would point a program at the user's cluster or proxy."""
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(_CLIENT_VARIABLES) and not name.lower().endswith("_proxy")
    }
    return {**inherited, **(extra or {})}
