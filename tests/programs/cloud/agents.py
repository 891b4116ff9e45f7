"""Starts agents whose cloud endpoints all point at the mock."""

import re
from dataclasses import dataclass

from mock_cloud import MockCloud

from harness import Api, Process, Sandbox, eventually, tribune_binary

# The addresses for mock instances. Only `FIRST` and `SECOND` should ever match.
FIRST, SECOND, OTHER = "127.0.1.1", "127.0.1.2", "127.0.1.3"
BOTH = {FIRST, SECOND}


@dataclass(frozen=True)
class Attempt:
    """The addresses that an agent found, and its warning."""

    addresses: set[str]
    warning: str

    def assert_failed_with(self, *words: str) -> None:
        assert self.addresses == set()
        assert all(word in self.warning for word in words), self.warning


@dataclass(frozen=True)
class Agents:
    sandbox: Sandbox
    cloud: MockCloud

    def start(self, host: str, *flags: str, **env: object) -> Process:
        """Starts an agent that inherits no variable, and so none of the user's credentials."""
        variables = {
            "HOME": self.sandbox.directory,
            "AWS_ENDPOINT_URL": self.cloud.url,
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": self.cloud.url,
            "GCE_METADATA_HOST": f"127.0.0.1:{self.cloud.port}",
            "AZURE_AUTHORITY_HOST": self.cloud.url,
            "AZURE_POD_IDENTITY_AUTHORITY_HOST": self.cloud.url,
            **env,
        }
        name = f"node-{len(self.sandbox.processes)}"
        return self.sandbox.start(
            name,
            *("env", "-i", *(f"{key}={value}" for key, value in variables.items())),
            *(tribune_binary(), "agent", f"-node={name}", f"-data-dir={name}"),
            *(f"-bind={host}", f"-client={host}", "-log-level=trace", *flags),
        )

    def discover(self, entry: str, **env: object) -> Attempt:
        """Runs an agent until its first attempt has failed: nothing listens on the instances."""
        agent = self.start("127.0.0.1", f"-retry-join={entry}", **env)
        warning = re.compile(r"WARN.*cloud auto-join.*\n")
        agent.wait_until(lambda: warning.search(agent.log()), "the first attempt")
        agent.kill()
        end = warning.search(agent.log())
        found = re.findall(r"named agents to join.*agents=(.*)", end.string[: end.start()])
        return Attempt(set(re.findall(r"[\d.:]{3,}", "".join(found))), end[0])


def wait_for_members(host: str, expected: set[str], query: str = "") -> None:
    def has_all() -> bool:
        members = Api(host).get(f"/v1/agent/members{query}")
        return {member["Addr"] for member in members if member["Status"] == 1} == expected

    eventually(has_all, f"{host} to know {sorted(expected)}")
