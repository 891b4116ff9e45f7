"""Just enough of a container engine: Tribune's image, a network for each pod, and a root."""

import itertools
import os
import re
import shlex
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from harness import Process, Sandbox, tribune_binary

# The address of the tests and the control plane. All traffic between pods is routed through it.
GATEWAY = "10.200.0.1"
POD_RANGE = "10.200.0.0/24"

_pod_numbers = itertools.count(2)


@dataclass(frozen=True)
class Mount:
    source: Path
    target: str
    is_read_only: bool


def build_image(sandbox: Sandbox) -> Path:
    """Like the real image, it has no shell. It also has the libraries of a dynamic binary."""
    image = sandbox.directory / "image"
    for directory in ("bin", "consul/config", "etc", "proc"):
        (image / directory).mkdir(parents=True)
    shutil.copy(tribune_binary(), image / "bin/tribune")
    (image / "bin/docker-entrypoint.sh").symlink_to("tribune")
    for library in re.findall(r"/\S+", sandbox.run("ldd", tribune_binary(), check=False).stdout):
        sandbox.run("cp", "--dereference", "--parents", library, image)
    # The loader needs this file to find a library outside of its usual folders.
    shutil.copy("/etc/ld.so.cache", image / "etc")
    (image / "etc/hosts").write_text("127.0.0.1 localhost\n")
    resolver = f"nameserver {GATEWAY}\nsearch svc.cluster.local cluster.local\noptions ndots:5\n"
    (image / "etc/resolv.conf").write_text(resolver)
    sandbox.run("chmod", "-R", "a+rX", image)
    return image


class PodNetwork:
    """A network namespace, with an address that no earlier pod has had."""

    def __init__(self, sandbox: Sandbox) -> None:
        number = next(_pod_numbers)
        self.address = f"10.200.0.{number}"
        self._holder = sandbox.start("pause", "unshare", "--net", "sleep", "infinity")
        namespace = f"/proc/{self._holder.pid}/ns/net"
        self._holder.wait_until(
            lambda: not os.path.samefile(namespace, "/proc/self/ns/net"), "a new namespace"
        )
        self.enter = ("nsenter", f"--net={namespace}")
        outside = f"""
            ip link add pod{number} up type veth peer name eth0 netns {self._holder.pid}
            ip address add {GATEWAY} peer {self.address} dev pod{number}
        """
        inside = f"""
            ip link set lo up
            ip link set eth0 up
            ip address add {self.address} peer {GATEWAY} dev eth0
            ip route add default via {GATEWAY}
        """
        sandbox.run("sh", "-ec", outside)
        sandbox.run(*self.enter, "sh", "-ec", inside)

    def close(self) -> None:
        self._holder.kill()


def start_container(
    sandbox: Sandbox,
    name: str,
    *,
    image: Path,
    network: PodNetwork,
    mounts: Sequence[Mount],
    user: str,
    arguments: Sequence[str],
    env: Mapping[str, str],
) -> Process:
    """Runs the image's entry point as `user`, which is UID:GID, on a read-only root."""
    steps = [["mount", "--bind", "--read-only", image, image]]
    for mount in [Mount(Path("/proc"), "/proc", True), *mounts]:
        target = image / mount.target.lstrip("/")
        target.mkdir(parents=True, exist_ok=True)
        mode = "--read-only" if mount.is_read_only else "--read-write"
        steps.append(["mount", "--bind", mode, mount.source, target])
    variables = [f"{key}={value}" for key, value in env.items()]
    chroot = [shutil.which("chroot"), f"--userspec={user}", "--groups=", image]
    steps.append(["exec", "env", "-i", *variables, *chroot, "docker-entrypoint.sh", *arguments])
    script = "\n".join(shlex.join(map(str, step)) for step in steps)
    return sandbox.start(name, *network.enter, "unshare", "--mount", "sh", "-ec", script)
