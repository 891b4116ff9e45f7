"""Upgrades that change names, Secrets or access control, also from the chart of 0.4."""

import json
import re
import shutil

import pytest
from release import CHART, EARLIER_CHART, Release, parent_chart

from harness import ApiError, Load, Sandbox, eventually, tribune_binary

NAMED = "--set=fullnameOverride=consul,gossip.existingSecret=own,server.replicas=1"
PLAIN = "server.replicas=1,tls.enabled=false,acl.enabled=false,gossip.encrypt=false"
QUICK = (
    "--set=server.drainSeconds=2,login.enabled=false,"
    "server.config.autopilot.last_contact_threshold=2s,"
    "server.config.autopilot.server_stabilization_time=3s"
)


@pytest.fixture(scope="module")
def earlier(sandbox: Sandbox, kubeconfig) -> Release:
    release = Release(sandbox, kubeconfig, "earlier")
    key = sandbox.run(tribune_binary(), "keygen").stdout.strip()
    release.kubectl("create", "secret", "generic", "own", f"--from-literal=key={key}")
    release.deploy(NAMED, "--set=image.tag=same", chart=EARLIER_CHART)
    return release


def try_upgrade(release: Release, chart, *flags: str) -> None:
    release.helm("upgrade", "tribune", chart, "--dry-run=server", *flags)


@pytest.mark.parametrize(
    ("values", "complaint"),
    [
        ("fullnameOverride=", "replace the cluster consul with an empty one named tribune"),
        ("fullnameOverride=new,server.allowUnsafeUpgrade=true", "set fullnameOverride to consul"),
        ("fullnameOverride=,nameOverride=new", "and nameOverride to tribune"),
        ("nameOverride=new", "cannot change nameOverride"),
        ("gossip.existingSecret=", "set gossip.existingSecret again"),
    ],
)
def test_an_upgrade_that_changes_a_name_is_refused(earlier, values, complaint):
    with pytest.raises(AssertionError, match=complaint):
        try_upgrade(earlier, CHART, NAMED, f"--set={values}")


def test_a_new_alias_must_keep_the_name(earlier, sandbox):
    parent = parent_chart(sandbox, "renamed")
    with pytest.raises(AssertionError, match="replace the cluster consul"):
        try_upgrade(earlier, parent, NAMED)
    try_upgrade(earlier, parent, re.sub(r"(--set=|,)", r"\1renamed.", NAMED))


@pytest.mark.parametrize("aliases", [("a", "b"), ("b", "a")], ids="-".join)
def test_a_second_cluster_may_join_only_while_the_first_stays(earlier, sandbox, aliases):
    old, new = aliases
    parent = parent_chart(sandbox, old, new)
    values = (re.sub(r"(--set=|,)", rf"\1{old}.", NAMED), f"--set={new}.nameOverride=second")
    try_upgrade(earlier, parent, *values)
    with pytest.raises(AssertionError, match="replace the cluster consul"):
        try_upgrade(earlier, parent, *values, f"--set={old}.enabled=false")


def test_a_refusal_does_not_guess_which_of_two_clusters_was_renamed(earlier, sandbox):
    ports = [{"name": "gossip", "port": 8301}]
    labels = {"name": "other", "instance": "tribune", "component": "server"}
    selector = {f"app.kubernetes.io/{key}": value for key, value in labels.items()}
    spec = {"clusterIP": "None", "selector": selector, "ports": ports}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "b-server"}}
    path = sandbox.write("other.json", json.dumps({**service, "spec": spec}))
    earlier.kubectl("create", f"--filename={path}")
    try:
        with pytest.raises(AssertionError, match="They were: b and other; consul and tribune"):
            try_upgrade(earlier, CHART, NAMED, "--set=fullnameOverride=new")
    finally:
        earlier.kubectl("delete", "service", "b-server")


def test_a_second_cluster_may_join_in_a_nested_chart(earlier, sandbox):
    for directory in ("outer", "outer/charts/middle", "outer/charts/middle/charts/inner"):
        chart = {"apiVersion": "v2", "name": directory.split("/")[-1], "version": "1.0.0"}
        sandbox.write(f"{directory}/Chart.yaml", json.dumps(chart))
    outer = sandbox.directory / "outer"
    shutil.copytree(CHART, outer / "charts/tribune")
    shutil.copytree(CHART, outer / "charts/middle/charts/inner/charts/tribune")
    first = re.sub(r"(--set=|,)", r"\1tribune.", NAMED)
    try_upgrade(earlier, outer, first, "--set=middle.inner.tribune.nameOverride=second")


def test_the_earlier_values_keep_names_selectors_and_pods(earlier):
    def objects() -> dict[str, object]:
        items = earlier.get("statefulsets,services,pdb")["items"]
        return {f"{item['kind']}/{item['metadata']['name']}": item["spec"] for item in items}

    before = objects()
    earlier.deploy("--reuse-values")
    assert objects() == before
    earlier.deploy(NAMED, "--set=image.tag=same")
    assert objects() == before


def test_the_name_is_also_kept_while_the_statefulset_is_deleted(earlier):
    earlier.kubectl("delete", "statefulset", "consul-server", "--cascade=orphan")
    with pytest.raises(AssertionError, match="replace the cluster consul"):
        try_upgrade(earlier, CHART, "--reset-values")
    earlier.helm("uninstall", "tribune")
    earlier.kubectl("delete", "pods", "--all", "--force")


def test_the_api_service_is_not_taken_for_the_headless_one(sandbox, kubeconfig):
    release = Release(sandbox, kubeconfig, "suffix")
    values = f"--set={PLAIN},service.clusterIP=None"
    release.helm("install", "tribune", CHART, values, "--set=fullnameOverride=consul-server")
    with pytest.raises(AssertionError, match="replace the cluster consul-server with"):
        try_upgrade(release, CHART, values, "--set=fullnameOverride=consul")
    release.helm("uninstall", "tribune")


def test_a_refusal_names_the_cluster_that_is_renamed(sandbox, kubeconfig):
    release, parent = Release(sandbox, kubeconfig, "two"), parent_chart(sandbox, "a", "b")
    values = [re.sub(r"(--set=|,)", rf"\1{alias}.", f"--set={PLAIN}") for alias in "ab"]
    release.helm("install", "tribune", parent, *values, "--set=b.nameOverride=two")
    with pytest.raises(AssertionError, match="cluster tribune-two with an empty one"):
        try_upgrade(release, parent, *values, "--set=b.nameOverride=three")
    release.helm("uninstall", "tribune")


@pytest.mark.parametrize(("kept", "lost"), [("secret", "pvc"), ("pvc", "secret")])
def test_a_cluster_that_is_turned_off_keeps_its_name(sandbox, kubeconfig, kept, lost):
    release, parent = Release(sandbox, kubeconfig, f"off-{kept}"), parent_chart(sandbox, "a")
    own = "--selector=app.kubernetes.io/instance=tribune"
    release.helm("install", "tribune", parent, "--set=a.server.replicas=1,a.acl.enabled=false")
    eventually(lambda: release.get("pod", "tribune-server-0"), "the server and its volumes")
    release.helm("upgrade", "tribune", parent, "--set=a.enabled=false")
    release.kubectl("delete", "pods", "--all", "--force")
    release.kubectl("delete", lost, own)
    with pytest.raises(AssertionError, match="replace the cluster tribune with an empty one"):
        try_upgrade(release, parent, "--set=a.nameOverride=consul")
    try_upgrade(release, parent, "--set=a.enabled=true")
    release.kubectl("delete", kept, own)
    try_upgrade(release, parent, "--set=a.nameOverride=consul")


def test_the_volumes_of_another_chart_do_not_count_as_a_cluster(sandbox, kubeconfig):
    release, parent = Release(sandbox, kubeconfig, "foreign"), parent_chart(sandbox, "a")
    labels = {"app.kubernetes.io/instance": "tribune", "app.kubernetes.io/component": "server"}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    spec = {
        "selector": {"matchLabels": labels},
        "template": {
            "metadata": {"labels": labels},
            "spec": {"containers": [{"name": "db", "image": "db"}], "schedulerName": "none"},
        },
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    other = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db-server"}}
    release.helm("install", "tribune", parent, "--set=a.enabled=false")
    release.kubectl("create", "-f", sandbox.write("db.json", json.dumps(other | {"spec": spec})))
    eventually(lambda: release.get("pvc", "data-db-server-0"), "the other chart's volume")
    try_upgrade(release, parent, "--set=a.enabled=true")
    release.kubectl("delete", "statefulset", "db-server")
    with pytest.raises(AssertionError, match=r"add it to server\.ignoredClusters"):
        try_upgrade(release, parent, "--set=a.enabled=true")
    try_upgrade(release, parent, "--set=a.enabled=true,a.server.ignoredClusters={db}")


def test_an_installation_under_a_wrong_name_can_return_to_its_volumes(sandbox, kubeconfig):
    release, plain = Release(sandbox, kubeconfig, "return"), f"--set={PLAIN}"
    release.helm("install", "tribune", CHART, plain, "--set=fullnameOverride=right")
    eventually(lambda: release.get("pvc", "data-right-server-0"), "the first volume")
    release.helm("uninstall", "tribune")
    release.helm("install", "tribune", CHART, plain, "--set=fullnameOverride=wrong")
    back = (CHART, plain, "--set=fullnameOverride=right")
    with pytest.raises(AssertionError, match=r"an earlier one named right.*ignoredClusters"):
        try_upgrade(release, *back)
    try_upgrade(release, *back, "--set=server.ignoredClusters={wrong}")
    release.helm("uninstall", "tribune")


def resolve(sandbox: Sandbox, address: str) -> str:
    dig = ("dig", "+tcp", "+tries=1", "+timeout=30", f"@{address}", "consul.service.consul")
    return re.findall(r"status: (\w+)", sandbox.run(*dig).stdout)[0]


def dns_token_of_servers(release: Release) -> str:
    [container] = release.get("sts", "tribune-server")["spec"]["template"]["spec"]["containers"]
    return json.loads(container["env"][-1]["value"])["acl"]["tokens"]["dns"]


def test_dns_answers_while_access_control_is_turned_on(sandbox, kubeconfig):
    release = Release(sandbox, kubeconfig, "opened")
    release.deploy(QUICK, "--set=acl.enabled=false", chart=EARLIER_CHART)
    address = release.address("tribune-dns")
    eventually(lambda: resolve(sandbox, address) == "NOERROR", "an answer")
    with Load(lambda: resolve(sandbox, address), workers=1, pause_seconds=0.1) as load:
        release.helm("upgrade", "tribune", CHART, QUICK)
        release.kubectl("wait", "--for=jsonpath={.status.observedGeneration}=2", "sts", "--all")
        # A second upgrade in the middle must not undo the first.
        release.deploy(QUICK)
        load.wait_for_calls()
    assert (set(load.results), load.failures) == ({"NOERROR"}, [])
    with pytest.raises(ApiError, match="403"):
        release.connect().get("kv/color", token="")

    eventually(lambda: len(set(revisions(release))) == 1, "the end of the rollout")
    with pytest.raises(AssertionError, match="access control. Upgrade with server.replicas=3"):
        try_upgrade(release, CHART, QUICK, "--set=server.replicas=2")
    release.helm("upgrade", "tribune", CHART, QUICK)
    assert dns_token_of_servers(release) == "$(DNS_TOKEN)"
    release.helm("uninstall", "tribune")


def revisions(release: Release) -> tuple[str, str]:
    status = release.get("sts", "tribune-server")["status"]
    return status["currentRevision"], status["updateRevision"]


def test_client_agents_get_their_tokens_before_anything_is_denied(sandbox, kubeconfig):
    release = Release(sandbox, kubeconfig, "clients")
    values = (QUICK, "--set=server.replicas=1,client.enabled=true")
    release.deploy(*values, "--set=acl.enabled=false")
    with pytest.raises(AssertionError, match="acl.defaultPolicy=allow"):
        try_upgrade(release, CHART, *values)
    release.deploy(*values, "--set=acl.defaultPolicy=allow")
    agent = release.connect("tribune-client")
    eventually(lambda: agent.request("PUT", "kv/color", "green", token=""), "an anonymous write")
    try_upgrade(release, CHART, *values)
    address = release.address("tribune-client")
    eventually(lambda: resolve(sandbox, address) == "NOERROR", "an answer")
