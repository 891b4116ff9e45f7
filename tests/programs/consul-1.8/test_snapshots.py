"""Data moves to Consul 1.8.7 and back, by snapshots."""

from dataclasses import replace
from subprocess import CompletedProcess

import pytest

from harness import Agent, Api, Sandbox, acl_agent, tribune_binary
from harness.agent import ACL_CONFIG, MANAGEMENT_TOKEN
from manual import program_token

NODE = {
    "Node": "printer",
    "Address": "10.0.0.9",
    "NodeMeta": {"floor": "2"},
    "Service": {"Service": "print", "Port": 631, "Tags": ["colour"], "Meta": {"paper": "a4"}},
    "Check": {
        "Name": "ink",
        "Status": "warning",
        "ServiceID": "print",
        "Definition": {"TCP": "10.0.0.9:631", "Interval": "10s"},
    },
}
QUERY = {
    "Name": "any-",
    "DNS": {"TTL": "10s"},
    "Template": {"Type": "name_prefix_match", "Regexp": "-(.*)"},
    "Service": {"Service": "${match(1)}", "Tags": ["colour"], "Failover": {"NearestN": 2}},
}


@pytest.fixture(scope="module")
def origin(sandbox: Sandbox) -> Agent:
    """The Tribune agent that has the data at first."""
    agent = acl_agent(sandbox, host="127.0.0.2")
    api = agent.api
    api.put("/v1/catalog/register", NODE)
    api.request("POST", "/v1/query", QUERY)
    intention = {"SourceName": "web", "DestinationName": "print", "Action": "deny"}
    api.request("POST", "/v1/connect/intentions", intention)
    api.write_entry("service-defaults", "print", Protocol="http")
    session = api.put("/v1/session/create", {"Node": "printer", "Checks": []})
    assert api.put(f"/v1/kv/lock?acquire={session['ID']}", b"1")
    for length in (0, 31, 32, 255, 256, 70_000):
        api.put(f"/v1/kv/long/{length}?flags={2**64 - 1}", b"x" * length)
    return agent


@pytest.fixture(scope="module")
def token(origin: Agent) -> str:
    return program_token("consul-template", origin)


@pytest.fixture(scope="module")
def empty_consul(sandbox: Sandbox) -> Api:
    api = Api(token=MANAGEMENT_TOKEN)
    process = sandbox.start(
        "consul",
        *("consul", "agent", "-server", "-bootstrap", "-bind=127.0.0.1", "-data-dir=data"),
        "-hcl=disable_update_check = true performance { raft_multiplier = 1 }",
        "-hcl=connect { enabled = true }",
        # This version knows the management token by an older name.
        f"-hcl={ACL_CONFIG.replace('initial_management', 'master')}",
    )
    process.wait_until(lambda: api.put("/v1/kv/replaced", b"1"), "Consul to accept a write")
    return api


@pytest.fixture(scope="module")
def consul(sandbox: Sandbox, origin: Agent, token: str, empty_consul: Api) -> Api:
    """Consul, after it has restored the data and saved it again as `back.snap`."""
    snapshot(sandbox, tribune_binary(), origin.api, "save -format=consul there.snap")
    snapshot(sandbox, "consul", empty_consul, "restore there.snap")
    snapshot(sandbox, "consul", empty_consul, "save back.snap")
    return empty_consul


def test_consul_saves_but_does_not_restore_the_native_format(sandbox, origin, empty_consul):
    snapshot(sandbox, "consul", origin.api, "save ours.snap")
    assert snapshot(sandbox, "consul", empty_consul, "restore ours.snap", check=False).returncode


def test_consul_restores_a_snapshot_of_tribune(origin, token, consul):
    assert content(consul) == content(origin.api)
    assert permissions(consul, token) == permissions(origin.api, token)


def test_tribune_restores_a_snapshot_of_consul(sandbox, origin, token, consul):
    api = acl_agent(sandbox, host="127.0.0.3").api
    snapshot(sandbox, tribune_binary(), api, "restore back.snap")
    assert content(api) == content(origin.api)
    assert permissions(api, token) == permissions(origin.api, token)


def test_restoring_only_the_acls_keeps_the_keys(sandbox, origin, token, consul):
    api = acl_agent(sandbox, host="127.0.0.4").api
    api.put("/v1/kv/kept", b"1")
    snapshot(sandbox, tribune_binary(), api, "restore -only=acl back.snap")
    assert api.get("/v1/kv/?keys") == ["kept"]
    assert permissions(api, token) == permissions(origin.api, token)


def snapshot(
    sandbox: Sandbox, program: str, api: Api, words: str, check: bool = True
) -> CompletedProcess[str]:
    env = {"CONSUL_HTTP_ADDR": f"{api.host}:{api.port}", "CONSUL_HTTP_TOKEN": api.token}
    return sandbox.run(program, "snapshot", *words.split(), env=env, check=check)


def permissions(api: Api, secret: str) -> list[dict]:
    """Returns a token and its policy. The token must read only what the policy allows."""
    holder = replace(api, token=secret)
    assert holder.status("/v1/kv/web/missing") == 404
    assert holder.status("/v1/kv/lock") == 403
    token = holder.get("/v1/acl/token/self")
    policy = api.get(f"/v1/acl/policy/name/{token['Policies'][0]['Name']}")
    return [pick(token, "AccessorID Policies"), pick(policy, "ID Rules")]


def content(api: Api) -> list[object]:
    """Returns the fields that both programs show."""
    health, query = api.get("/v1/health/service/print")[0], api.get("/v1/query")[0]
    return [
        pick(api.get("/v1/connect/intentions")[0], "ID SourceName DestinationName Action"),
        pick(api.get("/v1/config/service-defaults/print"), "Protocol"),
        pick(api.get("/v1/connect/ca/roots"), "TrustDomain"),
        pick(health["Node"], "Node Address Datacenter Meta"),
        pick(health["Service"], "ID Service Port Tags Meta Weights"),
        pick(health["Checks"][0], "CheckID Status ServiceID Definition"),
        pick(api.get("/v1/session/list")[0], "ID Node LockDelay Behavior"),
        pick(query, "ID Name Template DNS"),
        pick(query["Service"]["Failover"], "NearestN"),
        pick(api.get("/v1/query/any-print/execute")["Nodes"][0]["Service"], "ID"),
        api.get("/v1/kv/?recurse"),
    ]


def pick(row: dict, names: str) -> dict:
    return {name: row[name] for name in names.split()}
