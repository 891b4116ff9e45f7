"""The password is a token, whose rules decide what a client of Eureka may change and see."""

import uuid

import pytest
from deployment import AGENTS, CLIENT, DISCOVERY_RULES, NODE_RULE, SERVERS, Deployment
from protocol import decode, id_of, instance_path, instances, new_instance

from harness import Sandbox, eventually

ORDERS = new_instance("orders", "orders-1")
PAYROLL = new_instance("payroll", "payroll-1", secureVipAddress="payroll")
DENIED = (401, 403)

pytestmark = pytest.mark.parametrize("host", [SERVERS[0], CLIENT], ids=["server", "client-agent"])


@pytest.fixture(scope="module")
def deployment(sandbox: Sandbox) -> Deployment:
    deployment = Deployment(sandbox)
    for instance in (ORDERS, PAYROLL):
        deployment.registry(CLIENT).register(instance)
    eventually(lambda: all(deployment.registry(host).ids("payroll") for host in AGENTS))
    return deployment


@pytest.mark.parametrize("token", ["none", "unknown", "read-only", "of-another-service"])
def test_only_a_token_for_the_service_changes_it(
    deployment: Deployment, host: str, token: str
) -> None:
    secrets = {
        "none": "",
        "unknown": str(uuid.uuid4()),
        "read-only": deployment.create_token(DISCOVERY_RULES),
        "of-another-service": deployment.registries("orders")[0].password,
    }
    registry = deployment.registry(host, secrets[token])
    before = deployment.catalog("payroll")
    path = instance_path(PAYROLL)

    assert registry.send("POST", "apps/PAYROLL", {**PAYROLL, "status": "DOWN"}).status in DENIED
    assert registry.send("PUT", path).status in DENIED
    assert registry.send("PUT", f"{path}/status?value=DOWN").status in DENIED
    assert registry.send("DELETE", f"{path}/status").status in DENIED
    assert registry.send("PUT", f"{path}/metadata?key=value").status in DENIED
    assert registry.send("DELETE", path).status in DENIED
    assert deployment.catalog("payroll") == before


def test_an_instance_with_the_id_of_another_service_leaves_that_alone(
    deployment: Deployment, host: str
) -> None:
    (registry,) = deployment.registries("orders", [host])
    before = deployment.catalog("payroll")
    namesake = new_instance("orders", id_of(PAYROLL))

    registry.register(namesake)
    assert deployment.catalog("payroll") == before
    registry.cancel(namesake)
    assert deployment.catalog("payroll") == before


def test_a_token_sees_only_the_services_that_it_may_read(deployment: Deployment, host: str) -> None:
    rules = NODE_RULE + 'service "orders" { policy = "read" }'
    registry = deployment.registry(host, deployment.create_token(rules))

    listed = registry.read("apps/")
    assert {instance["app"] for instance in instances(listed)} == {"ORDERS"}
    assert listed["applications"]["apps__hashcode"] == f"UP_{len(list(instances(listed)))}_"

    deployment.registry(host).register({**PAYROLL, "metadata": {"changed.through": host}})
    parts = ["apps/PAYROLL", instance_path(PAYROLL), "instances/payroll-1"]
    for path in ["apps/", "apps/delta", "vips/payroll", "svips/payroll", *parts]:
        response = registry.send("GET", path)
        assert response.status in (200, 403, 404), path
        shown = instances(decode(response)) if response.status == 200 else []
        assert "PAYROLL" not in {instance["app"] for instance in shown}, path


def test_a_deleted_token_gets_an_error_instead_of_an_empty_list(
    deployment: Deployment, host: str
) -> None:
    token = deployment.client.api.create_token(rules=DISCOVERY_RULES)
    registry = deployment.registry(host, token["SecretID"])
    assert registry.ids("payroll") == ["payroll-1"]

    deployment.client.api.delete(f"/v1/acl/token/{token['AccessorID']}")

    def is_denied() -> bool:
        return all(registry.send("GET", path).status in DENIED for path in ("apps/", "apps/delta"))

    eventually(is_denied, "the token to be refused")
