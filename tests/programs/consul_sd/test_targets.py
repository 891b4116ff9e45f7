"""Prometheus and vmagent find their targets by tag, node metadata and health."""

import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import Api, Instance, Process, Sandbox, acl_agent
from manual import OTHER_PROGRAMS, program_token

SCRAPER = Api(port=9090)
SERVER = "- server: 127.0.0.1:8500"
# A job that the guide does not have: the services on certain nodes, healthy or not.
RACK_JOB = f"""
  - job_name: rack
    scrape_interval: 1s
    consul_sd_configs:
      {SERVER}
        node_meta: {{rack: r1}}
        services: [web, other]
        refresh_interval: 1s
"""


@pytest.fixture
def sandbox(tmp_path: Path) -> Iterator[Sandbox]:
    """Each program gets its own agent."""
    with Sandbox(tmp_path) as sandbox:
        yield sandbox


def prometheus(sandbox: Sandbox, config: str) -> Process:
    return sandbox.start(
        "prometheus",
        "prometheus",
        f"--config.file={sandbox.write('scrape.yml', config)}",
        f"--web.listen-address=127.0.0.1:{SCRAPER.port}",
        "--storage.tsdb.path=tsdb",
    )


def vmagent(sandbox: Sandbox, config: str) -> Process:
    config = re.sub(r".*refresh_interval.*\n", "", config)
    return sandbox.start(
        "vmagent",
        "vmagent",
        f"-promscrape.config={sandbox.write('scrape.yml', config)}",
        "-promscrape.consulSDCheckInterval=1s",
        f"-httpListenAddr=127.0.0.1:{SCRAPER.port}",
        # The flag is required, but nothing needs to receive the metrics.
        "-remoteWrite.url=http://127.0.0.1:9999/",
        "-remoteWrite.tmpDataPath=queue",
    )


@pytest.mark.parametrize("start", [prometheus, vmagent])
def test_the_targets_follow_the_instances(sandbox: Sandbox, start):
    agent = acl_agent(sandbox, "-node-meta=rack:r1")
    Instance(agent, "web1").register("web", "metrics", "v1")
    Instance(agent, "other", "127.0.0.3").register("other")
    web2 = Instance(agent, "web2", "127.0.0.2")
    config = OTHER_PROGRAMS.block("prometheus.yml") + RACK_JOB
    token = program_token("prometheus", agent)
    process = start(sandbox, config.replace(SERVER, f"{SERVER}\n        token: {token}"))

    one = {"services": {"web1"}, "rack": {"other", "web1"}}
    two = {"services": {"web1", "web2"}, "rack": {"other", "web1", "web2"}}
    process.wait_for(one, scraped, "the first scrapes")
    web2.register("web", "metrics")
    process.wait_for(two, scraped, "a new instance")
    web2.is_healthy = False
    process.wait_for(two | {"services": {"web1"}}, scraped, "a failed instance to leave")
    web2.is_healthy = True
    process.wait_for(two, scraped, "a recovered instance to return")
    web2.deregister()
    process.wait_for(one, scraped, "a deregistered instance to leave")


def scraped() -> dict[str, set[str]]:
    """Returns the instances that each job has scraped successfully."""
    jobs = defaultdict(set)
    for target in SCRAPER.get("/api/v1/targets")["data"]["activeTargets"]:
        if target["health"] == "up":
            labels = target["discoveredLabels"]
            jobs[labels["job"]].add(labels["__meta_consul_service_id"])
    return dict(jobs)
