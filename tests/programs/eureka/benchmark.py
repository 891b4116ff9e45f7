"""Compares the memory of Tribune and of Eureka's own server, and their rates of full fetches.

The servers run one after the other, and Tribune stores its data on disk. Fetches ask for
compressed JSON, as Spring does. Run the suite once to install the server, and then:

    TRIBUNE=target/release/tribune SUITE_PREPARED=$PWD/target/programs/eureka/prepared \\
        PYTHONPATH=tests/programs unshare --net --pid --fork --kill-child --mount-proc \\
        sh -c 'ip link set lo up && python3 -B tests/programs/eureka/benchmark.py'
"""

import argparse
import http.client
import itertools
import re
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path

from programs import EurekaServer
from protocol import Document, Registry, instances, new_instance

from harness import Agent, Api, Process, Sandbox, eventually

INSTANCES_PER_SERVICE = 10
CONNECTIONS = 4


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--instances", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=20, help="length of each measurement")
    parser.add_argument("--jvm-flag", action="append", default=[], help="as --jvm-flag=-Xmx512m")
    options = parser.parse_args()

    for name in ("Eureka", "Tribune"):
        with tempfile.TemporaryDirectory() as directory, Sandbox(Path(directory)) as sandbox:
            if name == "Eureka":
                server = EurekaServer(sandbox, read_cache=True, jvm_flags=options.jvm_flag)
                process, registry = server.process, server.registry
            else:
                flags = ("-server", "-bootstrap-expect=1", "-data-dir=data", "-eureka")
                process = Agent(sandbox, "server", Api(), *flags).process
                registry = Registry("127.0.0.1")
            print(f"{name}, with {options.instances} instances")
            measure(process, registry, options.instances, options.seconds)


def measure(process: Process, registry: Registry, count: int, seconds: float) -> None:
    report("memory when empty", resident_megabytes(process), "MB")
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(registry.register, map(spring_instance, range(count))))
    eventually(lambda: len(list(instances(registry.read("apps/")))) == count, "the whole list")
    report("memory after registering", resident_megabytes(process), "MB")

    versions = itertools.count(1)

    def change() -> None:
        registry.register(spring_instance(0, next(versions)))

    # This round lets the JVM compile its code.
    fetch_rate(registry, seconds, change)
    report("full fetches", fetch_rate(registry, seconds, lambda: None), "per second")
    report("with a change each second", fetch_rate(registry, seconds, change), "per second")
    report("memory after fetching", resident_megabytes(process), "MB")


def spring_instance(number: int, version: int = 0) -> Document:
    service = f"service-{number // INSTANCES_PER_SERVICE}"
    address = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
    host = f"host-{number}.example.test"
    return new_instance(
        service,
        f"{host}:{service}:8080",
        hostName=host,
        ipAddr=address,
        securePort={"$": 443, "@enabled": "false"},
        secureVipAddress=service,
        homePageUrl=f"http://{host}:8080/",
        statusPageUrl=f"http://{host}:8080/actuator/info",
        healthCheckUrl=f"http://{host}:8080/actuator/health",
        metadata={"management.port": "8080", "version": str(version)},
    )


def fetch_rate(registry: Registry, seconds: float, each_second: Callable[[], None]) -> float:
    start = time.monotonic()
    end = start + seconds
    with ThreadPoolExecutor(CONNECTIONS) as pool:
        counts = [pool.submit(fetch_until, registry, end) for _ in range(CONNECTIONS)]
        while wait(counts, timeout=1).not_done:
            each_second()
    return sum(count.result() for count in counts) / (time.monotonic() - start)


def fetch_until(registry: Registry, end: float) -> int:
    """Fetches the full list on one connection, and returns how often."""
    headers = {**registry.headers(), "Accept-Encoding": "gzip"}
    count = 0
    with closing(http.client.HTTPConnection(registry.host, registry.port)) as connection:
        while time.monotonic() < end:
            connection.request("GET", "/eureka/apps/", headers=headers)
            response = connection.getresponse()
            response.read()
            assert (response.status, response.getheader("Content-Encoding")) == (200, "gzip")
            count += 1
    return count


def resident_megabytes(process: Process) -> float:
    (kilobytes,) = re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text())
    return int(kilobytes) / 1024


def report(what: str, value: float, unit: str) -> None:
    print(f"  {what:<28}{value:>8.0f} {unit}", flush=True)


if __name__ == "__main__":
    main()
