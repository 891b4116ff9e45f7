"""The life of one release. Each test leaves it healthy for the next."""

import json
import re
import uuid
from pathlib import Path

import pytest
from release import CHART, GUIDE, ROLLOUT_SECONDS, Release

from harness import ApiError, Load, Sandbox, eventually, fetch, free_port, tribune_binary

VALUES = f"--values={Path(__file__).with_name('values.yaml')}"
SECRETS = [f"tribune-{name}" for name in ("ca", "server-tls", "client-tls", "gossip", "tokens")]


@pytest.fixture(scope="module")
def release(sandbox: Sandbox, kubeconfig: Path) -> Release:
    release = Release(sandbox, kubeconfig, "tribune")
    release.kubectl("create", "serviceaccount", "web")
    release.deploy(VALUES)
    api = release.connect()
    eventually(lambda: api.request("PUT", "kv/color", "green"), "the first write")
    wait_until_whole(release)
    return release


def wait_until_whole(release: Release) -> None:
    """Waits for three healthy voters with the data, and six healthy nodes at their pods."""
    api = release.connect()

    def is_whole() -> bool:
        servers = api.get("operator/autopilot/health")["Servers"]
        assert [server["Voter"] for server in servers] == [True] * 3
        checks = api.get("health/state/passing")
        alive = {check["Node"] for check in checks if check["CheckID"] == "serfHealth"}
        addresses = {node["Address"] for node in api.get("catalog/nodes") if node["Node"] in alive}
        assert len(addresses) == 6
        assert addresses == release.pod_addresses()
        assert {server["Address"].split(":")[0] for server in servers} <= addresses
        return api.get("kv/color?raw") == '"green"'

    release.wait_for_rollout()
    eventually(is_whole, "a whole cluster", ROLLOUT_SECONDS)


def secrets(release: Release) -> list[dict[str, str]]:
    return [secret["data"] for secret in release.get("secrets", *SECRETS)["items"]]


def log_in(release: Release, *account: str) -> str:
    jwt = release.kubectl("create", "token", *account).strip()
    login = {"AuthMethod": "kubernetes", "BearerToken": jwt}
    return release.connect().request("POST", "acl/login", login, token="")["SecretID"]


def test_a_new_cluster_is_encrypted_and_denies_by_default(release):
    release.helm("test", "tribune")
    api = release.connect()
    key = release.secret("tribune-gossip", "key")
    eventually(lambda: {key: 6} in [ring["Keys"] for ring in api.get("operator/keyring")])
    for service in ("tribune", "tribune-client"):
        with pytest.raises(ApiError, match="403"):
            release.connect(service).get("kv/color", token="")


def test_a_pod_logs_in_and_registers_only_its_own_service(release):
    token, agent = log_in(release, "web"), release.connect("tribune-client")
    assert agent.get("kv/color", token)
    agent.request("PUT", "agent/service/register", {"Name": "web"}, token)
    eventually(lambda: agent.get("catalog/service/web"), "the service in the catalog")
    with pytest.raises(ApiError, match="403"):
        agent.request("PUT", "agent/service/register", {"Name": "db"}, token)
    with pytest.raises(ApiError, match="403"):
        log_in(release, "default", "--namespace=default")


def test_an_annotated_service_appears_in_the_catalog(release):
    release.kubectl("annotate", "service", "tribune", "consul.hashicorp.com/service-sync=true")
    api = release.connect()
    eventually(lambda: len(api.get("catalog/service/k8s-tribune")) == 3, "three instances")
    outside_prefix = {"Node": "k8s-sync", "SkipNodeUpdate": True, "Service": {"Service": "db"}}
    with pytest.raises(ApiError, match="403"):
        api.request(
            "PUT", "catalog/register", outside_prefix, release.secret("tribune-tokens", "sync")
        )


def test_the_disruption_budget_lets_one_server_go(release):
    eventually(lambda: release.get("pdb", "tribune-server")["status"]["disruptionsAllowed"] == 1)


@pytest.mark.parametrize(
    ("values", "complaint"),
    [
        ("server.replicas=1", "not a majority"),
        ("server.replicas=2,logLevel=debug", "separate upgrade"),
        ("tls.enabled=false", "cannot change tls.enabled"),
        ("gossip.encrypt=false", "cannot change gossip.encrypt"),
        ("datacenter=east", "cannot change datacenter"),
        ("domain=east", "cannot change domain"),
    ],
)
def test_an_upgrade_that_would_cause_an_outage_is_refused(release, values, complaint):
    with pytest.raises(AssertionError, match=complaint):
        release.helm("upgrade", "tribune", CHART, VALUES, f"--set={values}")


def test_an_upgrade_while_a_server_is_down_needs_the_override(release):
    release.kubectl("cordon", "--selector=kubernetes.io/hostname")
    release.kubectl("delete", "pod", "tribune-server-0", "--force")
    upgrade = ("upgrade", "tribune", CHART, VALUES, "--dry-run=server", "--set=logLevel=debug")

    def is_refused() -> bool:
        try:
            release.helm(*upgrade)
        except AssertionError as error:
            return "only 2 of 3 servers are ready" in str(error)
        return False

    eventually(is_refused, "a refusal")
    release.helm(*upgrade, "--set=server.allowUnsafeUpgrade=true")
    release.kubectl("uncordon", "--selector=kubernetes.io/hostname")
    wait_until_whole(release)


def test_a_refused_binding_rule_leaves_the_old_rules(release, sandbox):
    api = release.connect()
    old_rules = eventually(lambda: api.get("acl/binding-rules"))
    rules = [{"BindType": kind, "BindName": "web"} for kind in ("service", "servise")]
    method = api.get("acl/auth-method/kubernetes") | {"BindingRules": rules}
    result = sandbox.run(
        tribune_binary(),
        "acl",
        "apply",
        f"-config={json.dumps({'AuthMethods': [method]})}",
        f"-http-addr=https://{release.address('tribune')}:8501",
        f"-ca-file={sandbox.write('release-ca.crt', release.secret('tribune-ca', 'tls.crt'))}",
        "-tls-server-name=localhost",
        f"-token={release.secret('tribune-tokens', 'management')}",
        check=False,
    )
    assert "Error applying the binding rules" in result.stderr
    assert api.get("acl/binding-rules") == old_rules


def test_an_upgrade_under_load_fails_no_write_and_keeps_the_secrets(release):
    api, old_secrets, old_pods = release.connect(), secrets(release), release.pod_addresses()

    def write() -> str:
        key = f"load/{uuid.uuid4()}"
        assert api.request("PUT", f"kv/{key}", 1) is True
        return key

    with Load(write, pause_seconds=0.03) as load:
        load.wait_for_calls()
        changes = "server.config.node_meta.round=two,client.podLabels.round=two"
        release.deploy(VALUES, f"--set={changes}", "--set-json=login.bindingRules=[]")
        wait_until_whole(release)
        load.wait_for_calls()
    assert load.failures == []
    assert set(api.get("kv/load/?keys")) == set(load.results)
    assert release.pod_addresses().isdisjoint(old_pods)
    assert secrets(release) == old_secrets
    assert [rule["BindType"] for rule in api.get("acl/binding-rules")] == ["service"]


def test_the_metrics_show_a_scheduled_backup(release):
    api, token = release.connect(), release.secret("tribune-tokens", "metrics")
    backup = re.compile(r"^consul_backup_last_success [1-9]", re.MULTILINE)
    eventually(lambda: backup.search(api.get("agent/metrics?format=prometheus", token)), "a backup")


@pytest.mark.parametrize("flag", ["--wait", "--force"], ids=["stopped", "killed"])
def test_the_cluster_returns_after_all_pods_are_deleted_at_once(release, flag):
    release.kubectl("delete", "pods", "--all", flag)
    wait_until_whole(release)


def test_the_management_token_can_be_replaced(release, sandbox):
    old = release.connect().get("acl/token/self")
    secret = release.get("secret", "tribune-tokens")
    secret["stringData"] = {"management": str(uuid.uuid4())}
    release.kubectl("replace", "--force", "-f", sandbox.write("tokens.json", json.dumps(secret)))
    # Faster than the guide's rolling restart.
    release.kubectl("delete", "pods", "--all", "--force")
    wait_until_whole(release)
    api = release.connect()
    api.request("DELETE", f"acl/token/{old['AccessorID']}")
    assert old["SecretID"] not in [token["SecretID"] for token in api.get("acl/tokens")]


def test_a_server_that_lost_its_volume_is_ready_only_once_it_votes(release):
    api = release.connect()

    def voters() -> set[str]:
        return {it["ID"] for it in api.get("operator/raft/configuration")["Servers"] if it["Voter"]}

    old_voters = eventually(voters)
    release.kubectl("delete", "pvc/data-tribune-server-1", "pod/tribune-server-1")
    release.kubectl("wait", "--for=create", "pod/tribune-server-1", "--timeout=80s")
    eventually(lambda: release.kubectl("wait", "--for=condition=Ready", "pod/tribune-server-1"))
    assert len(eventually(voters) - old_voters) == 1
    wait_until_whole(release)


def test_coredns_forwards_as_in_the_guide_even_without_a_leader(release, sandbox):
    port = free_port()
    [zone] = re.findall(r"^consul:53 (\{.*?^\})", GUIDE.read_text(), re.MULTILINE | re.DOTALL)
    sandbox.start("forwarder", "coredns", "-conf", sandbox.write("zone", f"consul:{port} {zone}"))
    address = release.get("pod", "tribune-server-0")["status"]["podIP"]

    def resolves() -> bool:
        dig = ("dig", "+short", "@127.0.0.1", f"-p{port}", "tribune-server-0.node.consul")
        return sandbox.run(*dig).stdout.strip() == address

    eventually(resolves, "an answer")
    release.kubectl("cordon", "--selector=kubernetes.io/hostname")
    release.kubectl("delete", "pods", "tribune-server-1", "tribune-server-2", "--force")
    release.kubectl("wait", "--for=condition=Ready=false", "pod/tribune-server-0", "--timeout=80s")
    direct = ("dig", "+tries=1", "+timeout=1", f"@{release.address('tribune-dns')}", "consul")
    eventually(lambda: sandbox.run(*direct, check=False).returncode, "the first Service to fail")
    eventually(resolves, "an answer from the fallback")
    release.kubectl("uncordon", "--selector=kubernetes.io/hostname")
    wait_until_whole(release)


def test_data_and_secrets_survive_uninstalling(release):
    old_secrets = secrets(release)
    release.helm("uninstall", "tribune")
    eventually(lambda: release.kubectl("wait", "--for=delete", "pods", "--all") is not None)
    release.deploy(VALUES)
    wait_until_whole(release)
    assert secrets(release) == old_secrets
    assert log_in(release, "web")


def test_new_addresses_caused_no_warning_about_duplicate_names(release, log_directory):
    logs = [path.read_text() for path in log_directory.glob("*tribune-server-*.log")]
    assert logs
    assert re.findall(r".*same node name.*", "".join(logs)) == []


def test_one_server_runs_without_any_security(sandbox, kubeconfig):
    plain = Release(sandbox, kubeconfig, "plain")
    plain.deploy("--set=server.replicas=1,tls.enabled=false,acl.enabled=false,gossip.encrypt=false")
    address = plain.address("tribune")
    eventually(lambda: fetch(8500, "/v1/catalog/nodes", host=address).json(), "the catalog")
    plain.helm("test", "tribune")


def test_removing_a_server_restarts_no_other(sandbox, kubeconfig):
    scaled = Release(sandbox, kubeconfig, "scaled")
    scaled.deploy("--set=server.antiAffinity=preferred,server.replicas=4")
    api, old_pods = scaled.connect(), scaled.pod_addresses()
    scaled.deploy("--set=server.antiAffinity=preferred,server.replicas=3")
    eventually(lambda: len(scaled.pod_addresses()) == 3, "the fourth pod to stop")

    def is_removed() -> bool:
        api.request("PUT", "agent/force-leave/tribune-server-3")
        return len(api.get("operator/raft/configuration")["Servers"]) == 3

    eventually(is_removed, "three voters")
    assert scaled.pod_addresses() < old_pods
