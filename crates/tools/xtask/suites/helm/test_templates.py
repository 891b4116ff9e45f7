"""What the chart renders and refuses without a cluster."""

import tomllib

import pytest
from release import CHART, ROOT

EXISTING_SECRETS = (
    "--set=acl.existingSecret=a,gossip.existingSecret=b,"
    "tls.existingServerSecret=c,tls.existingClientSecret=d"
)
ALL_PARTS = (
    "--set=client.enabled=true,sync.enabled=true,sync.namespaces={shop},"
    "metrics.enabled=true,metrics.podMonitor.enabled=true,metrics.podMonitor.labels.team=ops"
)


def test_the_chart_passes_lint(sandbox):
    sandbox.run("helm", "lint", "--strict", CHART, ALL_PARTS)


def test_the_chart_installs_this_version():
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert f"version: {version}\nappVersion: {version}\n" in (CHART / "Chart.yaml").read_text()


def test_with_existing_secrets_every_rendering_is_the_same(sandbox):
    template = ("helm", "template", CHART, ALL_PARTS, EXISTING_SECRETS)
    assert sandbox.run(*template).stdout == sandbox.run(*template).stdout


def test_two_servers_allow_no_disruption(sandbox):
    rendered = sandbox.run("helm", "template", CHART, "--set=server.replicas=2").stdout
    assert "maxUnavailable: 0" in rendered


def test_each_release_has_its_own_prometheus_job(sandbox):
    rendered = sandbox.run("helm", "template", "blue", CHART, "-n", "shop", ALL_PARTS).stdout
    assert rendered.count("replacement: tribune/shop/blue") == 2


def test_a_registry_may_have_a_port(sandbox):
    sandbox.run("helm", "template", CHART, "--set=image.repository=localhost:5000/tribune")


@pytest.mark.parametrize(
    ("values", "complaint"),
    [
        ("server.replica=5", "'replica' not allowed"),
        ("server.replicas=0", "/server/replicas"),
        ("server.replicas=null", "/server"),
        ("acl.enabled=null", "/acl"),
        ("gossip.encrypt=null", "/gossip"),
        ("global.datacenter=east", "top-level value datacenter"),
        ("server.config.domain=east", "top-level value domain"),
        ("image.repository=tribune:1", "move it to image.tag"),
        ("acl.policies.helm-dns=x", "reserved"),
        ("backup.interval=daily", "/backup/interval"),
        ("client.enabled=true,tls.existingServerSecret=own", "all agents need the same CA"),
        ("metrics.podMonitor.enabled=true", "needs metrics.enabled"),
    ],
)
def test_a_mistake_in_the_values_is_refused(sandbox, values, complaint):
    result = sandbox.run("helm", "template", CHART, f"--set={values}", check=False)
    assert result.returncode != 0
    assert complaint in result.stderr
