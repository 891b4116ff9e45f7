"""A running Spring Boot application sees every change of its settings at once.

It watches several prefixes in turn, most of them empty. If changes of other keys did not end a wait
at an empty prefix, that wait would delay all others. It uses a client agent, so it waits on views.
"""

import time

from harness import Sandbox, secure_cluster
from harness.java import java_command
from manual import program_token

KEY = "/v1/kv/config/app/data"
# A round of reads and its pause take a second at most; the rest allows for a busy machine. A wait
# at an empty prefix that times out takes 55 s.
DELAY_SECONDS_MAX = 5


def test_every_change_of_a_key_is_shown_at_once(sandbox: Sandbox):
    agent = secure_cluster(sandbox).client
    agent.api.put(KEY, b"0")
    process = sandbox.start(
        "spring",
        *java_command("Application"),
        "--spring.application.name=app",
        "--spring.config.import=consul:",
        f"--spring.cloud.consul.config.acl-token={program_token('spring', agent)}",
    )

    def shown() -> str | None:
        return process.last_value("data:")

    def follows_changes() -> bool:
        """Writes a value that is new in each second."""
        agent.api.put(KEY, f"probe {int(time.monotonic())}".encode())
        return shown().startswith("probe")

    process.wait_for("0", shown, "the first value")
    # With any agent, the application misses a change between its first read and its first wait.
    process.wait_until(follows_changes, "the application to wait for changes")
    for value in "1234":
        agent.api.put(KEY, value.encode())
        written = time.monotonic()
        process.wait_for(value, shown, "a change")
        assert time.monotonic() - written <= DELAY_SECONDS_MAX
