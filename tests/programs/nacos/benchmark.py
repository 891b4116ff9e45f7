"""Measures an agent's memory with many Nacos connections, and how fast a change reaches them.

It starts three servers with access control and a client agent, and runs `go/load` against one of
them. Build that program first, because the benchmark needs a private network:

    go build -C tests/programs/nacos/go -o "$PWD/target/nacos-load" ./load
    TRIBUNE=target/release/tribune PYTHONPATH=tests/programs \\
        unshare --net --pid --fork --kill-child --mount-proc \\
        sh -c 'ip link set lo up && python3 -B tests/programs/nacos/benchmark.py target/nacos-load'
"""

import argparse
import resource
import subprocess
import sys
import tempfile
from pathlib import Path

from servers import CLIENT_AGENT, GRPC_PORT, SERVERS, Servers

from harness import Sandbox


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("load", type=Path, help="the program that was built from go/load")
    parser.add_argument("--agent", choices=["client", "follower", "leader"], default="follower")
    parser.add_argument("--connections", type=int, default=10_000)
    parser.add_argument("--subscribers", type=int, default=1_000)
    parser.add_argument("--changes", type=int, default=20)
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    with tempfile.TemporaryDirectory() as directory, Sandbox(Path(directory)) as sandbox:
        servers = Servers(sandbox)
        host = choose_agent(servers, options.agent)
        command = [
            options.load.resolve(),
            f"-address={host}:{GRPC_PORT}",
            f"-password={servers.password}",
            f"-pid={servers.agents[host].pid}",
            f"-connections={options.connections}",
            f"-subscribers={options.subscribers}",
            f"-changes={options.changes}",
        ]
        status = subprocess.run(command).returncode
        if status != 0:
            print(servers.agents[host].log_tail(), file=sys.stderr)
        return status


def choose_agent(servers: Servers, role: str) -> str:
    if role == "client":
        servers.add_client_agent()
        return CLIENT_AGENT
    leader = servers.leader()
    return leader if role == "leader" else next(host for host in SERVERS if host != leader)


if __name__ == "__main__":
    sys.exit(main())
