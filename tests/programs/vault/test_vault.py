"""Two Vault nodes on a cluster with default deny and TLS. The last test stops both."""

from urllib.parse import quote

import pytest
from vault_node import VaultNode

from harness import DEADLINE_SECONDS, Agent, Api, ApiError, Sandbox, eventually, secure_cluster
from manual import Page

PAGE = Page("platforms/vault.md")


class Vault:
    """An initialized and unsealed pair, with a key-value engine at `secret/`."""

    def __init__(self, sandbox: Sandbox, config: str) -> None:
        self.active = VaultNode(sandbox, "127.0.0.11", config)
        self.standby = VaultNode(sandbox, "127.0.0.12", config)
        secrets = self.active.write("sys/init", secret_shares=1, secret_threshold=1)
        (self._key,) = secrets["keys"]
        self.active.token = self.standby.token = secrets["root_token"]
        self.unseal(self.active)
        self._wait_until_active()
        self.unseal(self.standby)
        self.active.write("sys/mounts/secret", type="kv")

    def unseal(self, node: VaultNode) -> None:
        node.process.wait_until(lambda: node.write("sys/unseal", key=self._key), "Vault to unseal")

    def wait_for_failover(self) -> None:
        self.active, self.standby = self.standby, self.active
        self._wait_until_active()

    def _wait_until_active(self) -> None:
        # After a crash, the session and the lock delay must expire first.
        eventually(
            lambda: not self.active.read("sys/health")["standby"],
            "Vault to become active",
            timeout=2 * DEADLINE_SECONDS,
        )


@pytest.fixture(scope="module")
def agent(sandbox: Sandbox) -> Agent:
    return secure_cluster(sandbox).client


@pytest.fixture(scope="module")
def vault(sandbox: Sandbox, agent: Agent) -> Vault:
    token = PAGE.create_token("storage-token", agent)
    return Vault(sandbox, PAGE.block("vault.hcl").replace("SECRET_ID", token))


@pytest.fixture(scope="module")
def engine(sandbox: Sandbox, agent: Agent, vault: Vault) -> None:
    token = PAGE.create_token("engine-token", agent)
    PAGE.run("engine", sandbox, {**vault.active.env, "SECRET_ID": token})
    rules = 'key_prefix "app/" { policy = "read" }'
    agent.api.put("/v1/acl/policy", {"Name": "reader", "Rules": rules})
    agent.api.put("/v1/acl/role", {"Name": "readers", "Policies": [{"Name": "reader"}]})
    agent.api.put("/v1/kv/app/greeting", "hello")


def test_dns_has_the_active_node_and_the_standby(sandbox: Sandbox, vault: Vault) -> None:
    wait_for_dns(sandbox, active=[vault.active.host], standby=[vault.standby.host])


def test_secrets_with_unusual_names_are_listed_and_deleted(vault: Vault) -> None:
    names = ["a b", "h#i", "p%20q", "q?r", "x+y", "ü"]
    for name in names:
        vault.active.write(f"secret/names/{quote(name)}", value=name)
    assert vault.active.read("secret/names?list=true")["data"]["keys"] == names
    vault.active.delete(f"secret/names/{quote(names[0])}")
    assert vault.active.read("secret/names?list=true")["data"]["keys"] == names[1:]


def test_a_secret_must_fit_in_a_value(vault: Vault) -> None:
    vault.active.write("secret/large", value="x" * 300_000)
    with pytest.raises(AssertionError, match="too large"):
        vault.active.write("secret/large", value="x" * 600_000)


@pytest.mark.usefixtures("engine")
@pytest.mark.parametrize("grant", [{"consul_policies": "reader"}, {"consul_roles": "readers"}])
def test_an_issued_token_has_only_the_granted_permissions(vault: Vault, grant: dict) -> None:
    vault.active.write("consul/roles/reader", **grant)
    api = Api(token=vault.active.read("consul/creds/reader")["data"]["token"])
    assert api.get("/v1/kv/app/greeting?raw") == "hello"
    with pytest.raises(ApiError, match="Permission denied"):
        api.put("/v1/kv/app/greeting", "goodbye")


@pytest.mark.usefixtures("engine")
def test_revoking_a_lease_deletes_its_token(agent: Agent, vault: Vault) -> None:
    lease = vault.active.read("consul/creds/web")
    Api(token=lease["data"]["token"]).register("web", 8080)
    assert token_exists(agent, lease)
    vault.active.write("sys/leases/revoke", lease_id=lease["lease_id"], sync=True)
    assert not token_exists(agent, lease)


@pytest.mark.usefixtures("engine")
def test_a_token_is_deleted_when_its_lease_expires(agent: Agent, vault: Vault) -> None:
    vault.active.write("consul/roles/brief", node_identities="db:dc1", ttl="2s")
    lease = vault.active.read("consul/creds/brief")
    eventually(lambda: not token_exists(agent, lease))


def test_a_sealed_node_hands_over_and_leaves_dns(sandbox: Sandbox, vault: Vault) -> None:
    vault.active.write("sys/seal")
    vault.wait_for_failover()
    wait_for_dns(sandbox, active=[vault.active.host], standby=[])
    vault.unseal(vault.standby)
    wait_for_dns(sandbox, active=[vault.active.host], standby=[vault.standby.host])


def test_the_standby_takes_over_after_a_crash(sandbox: Sandbox, vault: Vault) -> None:
    vault.active.write("secret/db", password="kept")
    vault.active.process.kill()
    vault.wait_for_failover()
    assert vault.active.read("secret/db")["data"] == {"password": "kept"}
    wait_for_dns(sandbox, active=[vault.active.host], standby=[])
    vault.standby.process.start()
    vault.unseal(vault.standby)
    wait_for_dns(sandbox, active=[vault.active.host], standby=[vault.standby.host])


def test_stopped_nodes_deregister_and_release_the_lock(agent: Agent, vault: Vault) -> None:
    vault.standby.process.stop()
    vault.active.process.stop()
    eventually(lambda: agent.api.get("/v1/catalog/service/vault") == [])
    eventually(lambda: "Session" not in agent.api.get("/v1/kv/vault/core/lock")[0])


def token_exists(agent: Agent, lease: dict) -> bool:
    accessors = [token["AccessorID"] for token in agent.api.get("/v1/acl/tokens")]
    return lease["data"]["accessor"] in accessors


def wait_for_dns(sandbox: Sandbox, **expected: list[str]) -> None:
    def resolve(tag: str) -> list[str]:
        name = f"{tag}.vault.service.consul"
        return sandbox.run("dig", "+short", "@127.0.0.1", "-p8600", name).stdout.split()

    eventually(lambda: {tag: resolve(tag) for tag in expected} == expected, f"{expected} in DNS")
