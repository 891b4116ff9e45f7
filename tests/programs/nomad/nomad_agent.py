"""Sets Nomad up as the user guide says, isolated from the machine, and runs jobs on it."""

import os
import re
from pathlib import Path
from typing import Any

import guide

from harness import Agent, Api, Process, Sandbox, eventually, tribune_binary

# Allocations cannot reach each other at the host's loopback address.
HOST_ADDRESS = "192.0.2.1"

# A fresh /sys hides the machine's control groups. /run and /var/lib get the state of the
# allocations' networks. /run/nomad keeps the paths of their Unix sockets short enough.
# The shell stays as process 1, and all tasks end with it.
_ISOLATE = """
umount --lazy /sys
mount -t sysfs -o ro sysfs /sys
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /var/lib
mkdir -p nomad /run/nomad
mount --bind nomad /run/nomad
TMPDIR=/run "$@" &
wait $!
"""
_ISOLATED = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec", _ISOLATE)

# Nomad requires the CNI plugins to print a version, which Debian's builds do not.
_CNI_WRAPPER = """#!/bin/sh
[ -z "$CNI_COMMAND" ] || exec {plugin}
echo "CNI {plugin.name} plugin v1.1.1"
"""


class Nomad:
    """A Nomad server and a client, which use the Tribune agent `tribune`."""

    def __init__(self, sandbox: Sandbox, tribune: Agent) -> None:
        self.sandbox = sandbox
        self.api = Api(port=4646)
        self._bin = sandbox.directory / "bin"
        self._data = sandbox.directory / "nomad"
        self._env = {
            "CHECKPOINT_DISABLE": "1",
            "HOME": str(sandbox.directory),
            "NOMAD_ADDR": "http://127.0.0.1:4646",
            "PATH": f"{self._bin}:{os.environ['PATH']}:/usr/sbin",
        }
        access = self._prepare_access(tribune)
        # A client that starts before the server is ready waits a long time to try again.
        self._start("server", access).wait_until(
            lambda: (
                self.api.get("/.well-known/jwks.json")["keys"]
                and tribune.api.get("/v1/catalog/service/nomad?tag=rpc")
            ),
            "Nomad's server to have a signing key and to register",
        )
        self._start("client", access, self._prepare_network()).wait_until(
            lambda: self.api.get("/v1/nodes")[0]["Status"] == "ready", "Nomad's client to join"
        )
        sandbox.run("sh", "-ec", guide.block("identity"), env=self._env | tribune.env)

    def run(self, hcl: str) -> None:
        """Starts or updates a job, without waiting for it."""
        job = self.api.put("/v1/jobs/parse", {"JobHCL": hcl, "Canonicalize": True})
        for group in job["TaskGroups"]:
            group["Update"]["MinHealthyTime"] = 10**9  # One second, instead of ten.
        self.api.put("/v1/jobs", {"Job": job})

    def wait_for_deployment(self, job: str) -> None:
        """Waits until the job's latest version is healthy, and has replaced the earlier ones."""
        version = self.api.get(f"/v1/job/{job}")["Version"]

        def is_deployed() -> bool:
            deployment = self.api.get(f"/v1/job/{job}/deployment")
            state = (deployment["JobVersion"], deployment["Status"])
            assert state == (version, "successful"), self._last_events(job)
            return all(each["JobVersion"] == version for each in self.allocations(job))

        eventually(is_deployed, f"version {version} of the job {job}")

    def allocations(self, job: str) -> list[Any]:
        """Returns the job's running allocations."""
        allocations = self.api.get(f"/v1/job/{job}/allocations")
        return [each for each in allocations if each["ClientStatus"] == "running"]

    def bridge_address(self, job: str) -> str:
        """Returns the address of the job's only allocation."""
        (allocation,) = self.allocations(job)
        return self.api.get(f"/v1/allocation/{allocation['ID']}")["NetworkStatus"]["Address"]

    def read(self, job: str, path: str) -> str:
        """Reads a file of the job's only allocation."""
        (allocation,) = self.allocations(job)
        return (self._data / "client/alloc" / allocation["ID"] / path).read_text()

    def _prepare_access(self, tribune: Agent) -> Path:
        self._bin.mkdir()
        (self._bin / "tribune").symlink_to(tribune_binary())
        self.sandbox.write("nomad-policy.hcl", guide.block("nomad-policy.hcl"))
        paths = {"/etc/nomad.d": str(self.sandbox.directory)}
        script = guide.edit(guide.block("prepare"), paths | {"/usr/local/bin": str(self._bin)})
        output = self.sandbox.run("sh", "-ec", script, env=self._env | tribune.env).stdout
        (token,) = re.findall(r"SecretID:\s+(\S+)", output)
        config = guide.edit(guide.block("nomad.hcl"), paths | {"SECRET_ID": token})
        return self.sandbox.write("nomad.hcl", config)

    def _prepare_network(self) -> Path:
        self.sandbox.run("ip", "link", "add", "host0", "up", "type", "bridge")
        self.sandbox.run("ip", "address", "add", HOST_ADDRESS, "dev", "host0")
        for name in ("bridge", "firewall", "host-local", "loopback", "portmap"):
            plugin = Path("/usr/lib/cni", name)
            assert plugin.exists(), "install Debian's containernetworking-plugins"
            self.sandbox.write(f"cni/{name}", _CNI_WRAPPER.format(plugin=plugin)).chmod(0o755)
        config = f'client {{ cni_path = "{self.sandbox.directory}/cni" }}'
        return self.sandbox.write("cni.hcl", config)

    def _start(self, role: str, *configs: Path) -> Process:
        flags = [f"-config={path}" for path in (Path(__file__).with_name(f"{role}.hcl"), *configs)]
        command = ("nomad", "agent", f"-data-dir=/run/nomad/{role}", *flags)
        return self.sandbox.start(f"nomad-{role}", *_ISOLATED, "sh", *command, env=self._env)

    def _last_events(self, job: str) -> list[object]:
        """Explains why a job is not running: what its tasks did, or why it was not placed."""
        events = [
            f"{name}: {event['DisplayMessage']}"
            for allocation in self.api.get(f"/v1/job/{job}/allocations")
            for name, task in (allocation["TaskStates"] or {}).items()
            for event in task["Events"][-3:]
        ]
        evaluations = self.api.get(f"/v1/job/{job}/evaluations")
        return events or [each.get("FailedTGAllocs") for each in evaluations]
