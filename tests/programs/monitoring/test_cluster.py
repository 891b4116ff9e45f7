"""A real cluster with real faults, as Prometheus and the routes for the last hour see it.

Each test repairs what it breaks.
"""

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from string import Template

import pytest
from deployment import CLIENT, SERVERS, Deployment, config_dir
from files import DASHBOARD, PANEL_QUERIES, RULES, guide_block, metric_names
from prometheus import Prometheus

from harness import Api, ApiError, Sandbox, dev_agent, eventually, fetch

FIRST = SERVERS[0]
JOB = "tribune"
QUERIES = [rule["expr"] for rule in RULES] + PANEL_QUERIES
METRICS = {name for query in QUERIES for name in metric_names(query)}
METRICS_OF_COPIES = {name for name in METRICS if name.startswith("consul_copies_")}


@pytest.fixture(scope="module")
def cluster(sandbox: Sandbox) -> Deployment:
    cluster = Deployment(sandbox)
    cluster.client.api.put("/v1/kv/app/mode", "good")
    cluster.client.api.write_entry("service-defaults", "web")
    cluster.client.api.register("web", 80, ID="web-1")
    cluster.client.api.register("web", 81, ID="web-2", Check={"TTL": "1h", "Status": "critical"})
    # The metrics of DNS appear with the first query.
    sandbox.run("dig", f"@{CLIENT}", "-p", "8600", "+timeout=30", "web.service.consul")
    return cluster


@pytest.fixture(scope="module")
def prometheus(cluster: Deployment) -> Prometheus:
    token = cluster.client.api.create_token(rules=guide_block("metrics-policy.hcl"))
    return Prometheus(cluster.sandbox, token["SecretID"])


def wait_for_series(prometheus: Prometheus, query: str) -> None:
    eventually(lambda: prometheus.query(query), query)


def wait_for_silence(prometheus: Prometheus, alert: str) -> None:
    """An alert that is silent because scrapes fail does not count."""
    wait_for_series(prometheus, f'min(up) == 1 unless on () ALERTS{{alertname="{alert}"}}')


@contextmanager
def fires(prometheus: Prometheus, alert: str, subject: str) -> Iterator[None]:
    """Expects silence before the block, and the alert for only this subject after it."""
    wait_for_silence(prometheus, alert)
    yield
    eventually(lambda: prometheus.firing(alert) == {subject}, f"{alert} for {subject}")


def test_every_metric_of_the_rules_and_the_dashboard_exists(prometheus):
    for name in sorted(METRICS - METRICS_OF_COPIES):
        wait_for_series(prometheus, name)


def test_the_metrics_of_copies_exist_with_a_second_datacenter(sandbox):
    flags = ['-hcl=primary_datacenter = "up"', f"-hcl={guide_block('telemetry.hcl')}"]
    up = dev_agent(sandbox, "-datacenter=up", *flags, host="127.0.0.7")
    flags.append("-retry-join-wan=127.0.0.7")
    down = dev_agent(sandbox, "-datacenter=down", *flags, host="127.0.0.8")

    def names() -> set[str]:
        path = "/v1/agent/metrics?format=prometheus"
        pages = [fetch(agent.api.port, path, host=agent.api.host).text for agent in [up, down]]
        return set(re.findall(r"^consul_copies_\w+", "\n".join(pages), re.MULTILINE))

    eventually(lambda: names() == METRICS_OF_COPIES, "the metrics of copies")


def test_every_query_of_the_dashboard_returns_data(prometheus):
    variables = [
        re.sub(r"label_values\((.*), (\w+)\)", r"count by (\2) (\1)", variable["query"])
        for variable in DASHBOARD["templating"]["list"]
        if variable["type"] == "query"
    ]
    values = {"job": JOB, "instance": ".*", "__rate_interval": "1m"}
    for query in variables + PANEL_QUERIES:
        wait_for_series(prometheus, Template(query).substitute(values))


def test_a_healthy_cluster_has_no_alerts(prometheus):
    # These two can be true on an overloaded machine.
    alerts = 'ALERTS{alertname!~"TribuneFrequentElections|TribuneSlowDisk"}'
    wait_for_series(
        prometheus, f"min(consul_autopilot_failure_tolerance) == 1 unless on () {alerts}"
    )


def test_config_entries_are_counted(prometheus):
    wait_for_series(prometheus, 'consul_state_config_entries{kind="service-defaults"} == 1')


def test_a_nearly_full_disk_fires(cluster, prometheus):
    ballast = cluster.sandbox.directory / config_dir(FIRST) / "data/ballast"
    with fires(prometheus, "TribuneDiskNearlyFull", FIRST), ballast.open("wb") as file:
        disk = shutil.disk_usage(ballast)
        os.posix_fallocate(file.fileno(), 0, disk.free - disk.total // 10)
    points = cluster.api(FIRST).get("/v1/operator/trend")["Points"]
    assert points[-1]["DiskUsedPercent"] > 85
    ballast.unlink()


def test_a_certificate_that_is_about_to_expire_fires(cluster, prometheus):
    def install_certificate(days: int) -> None:
        ca = ["-ca=cluster/ca/ca.pem", "-key=cluster/ca/ca-key.pem"]
        cluster.client.run("tls", "cert", "create", "-server", f"-days={days}", *ca)
        directory = cluster.sandbox.directory
        for ending in [".pem", "-key.pem"]:
            target = directory / config_dir(FIRST) / f"secrets/server{ending}"
            (directory / f"dc1-server-consul-0{ending}").rename(target)
        cluster.reload_servers()

    with fires(prometheus, "TribuneCertificateExpiring", FIRST):
        install_certificate(days=5)
    install_certificate(days=365)
    wait_for_silence(prometheus, "TribuneCertificateExpiring")


def test_a_missed_backup_fires(cluster, prometheus):
    with fires(prometheus, "TribuneBackupMissed", JOB):
        cluster.configure_backups(interval="1s", command="exit 1")
        cluster.reload_servers()
    wait_for_series(prometheus, "consul_backup_age > 2 * consul_backup_interval")
    wait_for_series(prometheus, "consul_backup_failed >= 2")
    cluster.configure_backups(interval="1h", command="cat > /dev/null")
    cluster.reload_servers()
    wait_for_silence(prometheus, "TribuneBackupMissed")


def test_a_node_that_refuses_its_configuration_fires(cluster, prometheus):
    with fires(prometheus, "TribuneConfigurationRefused", CLIENT):
        eventually(lambda: cluster.client.api.put("/v1/kv/app/mode", "broken"))
    eventually(lambda: cluster.client.api.put("/v1/kv/app/mode", "good"))
    wait_for_silence(prometheus, "TribuneConfigurationRefused")


def test_a_failed_reload_fires(cluster, prometheus):
    with fires(prometheus, "TribuneReloadFailed", CLIENT):
        typo = cluster.sandbox.write("cluster/clients/typo.hcl", 'log_levle = "info"')
        assert cluster.client.run("reload", check=False).returncode != 0
    typo.unlink()
    cluster.client.run("reload")
    wait_for_silence(prometheus, "TribuneReloadFailed")


def newest_counts(api: Api, query: str = "") -> tuple[int, int]:
    point = api.get(f"/v1/health/trend/web{query}")["Points"][-1]
    return point["Passing"], point["Total"]


def test_the_last_hour_shows_only_what_a_token_may_read(cluster):
    def reader(nodes: str) -> Api:
        rules = f'service "web" {{ policy = "read" }} node_prefix "{nodes}" {{ policy = "read" }}'
        return Api(CLIENT, token=cluster.client.api.create_token(rules=rules)["SecretID"])

    all_nodes, some_nodes = reader(""), reader("server")
    eventually(lambda: newest_counts(all_nodes) == (1, 2), "the counts of web")
    assert eventually(lambda: some_nodes.get("/v1/health/trend/web"))["Points"] == []
    for path in ["operator/trend", "health/trend/consul", "health/trend/?name=consul"]:
        with pytest.raises(ApiError, match="403"):
            all_nodes.get(f"/v1/{path}")


def test_the_last_hour_of_another_datacenter_comes_from_its_server(sandbox):
    west = dev_agent(sandbox, "-datacenter=west", host="127.0.0.5")
    west.api.register("web", 80)
    east = dev_agent(sandbox, "-datacenter=east", "-retry-join-wan=127.0.0.5", host="127.0.0.6")
    eventually(lambda: newest_counts(east.api, "?dc=west") == (1, 1), "the counts in west")
    eventually(lambda: newest_counts(east.api) == (0, 0), "the counts in east")
    eventually(lambda: east.api.get("/v1/operator/trend?dc=west")["Points"], "the points of west")


def test_failed_servers_and_the_loss_of_the_leader_fire(cluster, prometheus):
    def points(host: str) -> list[dict]:
        return cluster.api(host).get("/v1/operator/trend")["Points"]

    cluster.wait_until_healthy()
    with fires(prometheus, "TribuneNoLeader", JOB):
        with fires(prometheus, "TribuneMetricsMissing", SERVERS[1]):
            cluster.servers[SERVERS[1]].kill()
        eventually(lambda: prometheus.firing("TribuneServerUnhealthy"), "an unhealthy server")
        wait_for_series(prometheus, "max(consul_autopilot_failure_tolerance) == 0")
        eventually(lambda: not prometheus.firing("TribuneNoLeader"), "two servers to be enough")
        cluster.servers[SERVERS[2]].kill()

    eventually(lambda: not points(FIRST)[-1]["HasLeader"], "the server to record the outage")
    eventually(lambda: not points(CLIENT)[-1]["HasLeader"], "the client agent to show it")
    outage = len(points(FIRST))

    for host in SERVERS[1:]:
        cluster.servers[host].start()
    wait_for_silence(prometheus, "TribuneNoLeader")
    eventually(lambda: any(it["Elections"] for it in points(FIRST)[outage:]), "the election")
