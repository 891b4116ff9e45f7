"""The token that the guide describes is enough, and private keys stay in their own keys."""

import base64
import json
import tarfile

from authority import Pebble
from balancers import FIRST, HOST, SECOND, keys, register, start, wait_for_problem

from harness import Agent, acl_agent, eventually, secure_cluster
from manual import Page

POLICY = Page("front-door/certificates.md").block("acme-policy.hcl")


def private_keys(agent: Agent) -> set[str]:
    values = (agent.run("kv", "get", key).stdout for key in keys(agent, "/private/"))
    return {json.loads(value)["Key"] for value in values}


def spellings(pem: str) -> list[str]:
    """The secret part of a key, as it is and as the API encodes it at any offset."""
    line = pem.splitlines()[1][48:].encode()
    return [line.decode(), *(base64.b64encode(line[at : at + 12]).decode() for at in range(3))]


def test_private_keys_are_in_no_history_log_or_debug_archive(sandbox):
    audit = sandbox.directory / "audit.log"
    audit_flag = f'-hcl=audit {{ enabled = true, sink "main" {{ path = "{audit}" }} }}'
    cluster = secure_cluster(sandbox, "-log-level=trace", audit_flag)
    agent, pebble = cluster.client, Pebble(sandbox)
    pebble.resolve_to(FIRST)
    token = agent.api.create_token(rules=POLICY)["SecretID"]
    both = [start(agent, pebble, address, f"-token={token}") for address in (FIRST, SECOND)]
    register(agent, HOST)

    command = "kv limits -history=0 tribune/acme/"
    wait_for_problem(agent, f"Run `tribune {command}`")
    assert (keys(agent, "/private/"), pebble.accounts()) == ([], 0)

    debug = agent.spawn("debug", "debug", "-duration=15s", "-interval=5s", "-output=debug")
    agent.run(*command.split())
    (first,) = {balancer.wait_for_serial() for balancer in both}
    secrets = private_keys(agent)
    agent.run("kv", "delete", *keys(agent, f"/names/{HOST}"))
    for balancer in both:
        balancer.wait_for_serial(after=first)
    current = private_keys(agent)
    assert (len(secrets), len(secrets | current)) == (2, 3)
    eventually(lambda: not debug.is_running(), "the debug archive")

    with tarfile.open(sandbox.directory / "debug.tar.gz") as archive:
        files = filter(None, map(archive.extractfile, archive))
        places = {"archive": "".join(file.read().decode(errors="replace") for file in files)}
    places["history"] = json.dumps(agent.api.get("/v1/kv/?recurse&history&limit=1000"))
    places["diff"] = agent.run("kv", "diff", "-recurse", "tribune/", check=False).stdout
    places["audit"] = audit.read_text()
    places |= {process.name: process.log() for process in sandbox.processes}
    assert "/v1/txn" in places["audit"]
    stored = json.dumps(agent.api.get("/v1/kv/tribune/?recurse"))
    assert all(any(text in stored for text in spellings(key)) for key in current)
    for place, content in places.items():
        found = [text for key in secrets | current for text in spellings(key) if text in content]
        assert not found, f"a private key is in {place}"


def test_a_refused_token_is_explained(sandbox):
    agent, pebble = acl_agent(sandbox), Pebble(sandbox)
    register(agent, HOST)
    reads = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'
    cases = [
        (FIRST, reads, "needs session write permission"),
        (SECOND, reads + ' session "node1" { policy = "write" }', "needs write permission for a"),
    ]
    for address, rules, explanation in cases:
        token = agent.api.create_token(rules=rules)["SecretID"]
        process = start(agent, pebble, address, f"-token={token}").process
        eventually(lambda it=process, text=explanation: text in it.log(), explanation)
    assert pebble.accounts() == 0


def test_a_token_that_loses_its_permissions_keeps_its_certificates(sandbox):
    agent, pebble = acl_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to(FIRST)
    agent.run("kv", "limits", "-history=0", "tribune/acme/")
    token = agent.api.create_token(rules=POLICY)
    balancer = start(agent, pebble, FIRST, f"-token={token['SecretID']}")
    register(agent, HOST)
    serial = balancer.wait_for_serial()

    (policy,) = token["Policies"]
    rules = POLICY.replace("tribune/acme/", "other/")
    agent.api.put(f"/v1/acl/policy/{policy['ID']}", {"Name": policy["Name"], "Rules": rules})
    # A change wakes the balancer's query, which then shows it no keys.
    (record,) = keys(agent, "/names/")
    agent.run("kv", "put", record, agent.run("kv", "get", record).stdout)
    assert wait_for_problem(agent, "needs write permission")["Expires"]
    assert balancer.serial() == serial

    agent.run("acl", "token", "delete", f"-accessor-id={token['AccessorID']}")
    eventually(lambda: "needs to be replaced" in balancer.process.log(), "the new cause")
    assert "needs session write permission" not in balancer.process.log()
