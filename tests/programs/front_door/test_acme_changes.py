"""Certificates outlast deployments, restarts, restores and reloads."""

import base64
import json
import os
import secrets
import signal
import stat
import time
from concurrent.futures import ThreadPoolExecutor, wait

from authority import Pebble, self_signed
from balancers import (
    FIRST,
    HOST,
    SECOND,
    handshake,
    keys,
    register,
    request,
    run,
    settings,
    start,
)
from collector import Collector

from harness import dev_agent, eventually, fetch, is_listening, secure_cluster, tribune_binary


def test_a_certificate_outlasts_its_route_and_a_start_fails_no_handshake(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to(FIRST)
    balancer = start(agent, pebble, FIRST)
    register(agent, HOST)
    serial = balancer.wait_for_serial()

    agent.api.register("shop", 1, ID="shop-1", Tags=["urlprefix-next.example.test/"])
    eventually(lambda: handshake(FIRST, "next.example.test", pebble.clients), "the new route")
    assert request(FIRST, HOST, pebble.clients, status=404) == serial

    # The handshake arrives before the agent has answered anything.
    route = {"host": HOST, "service": "shop"}
    block = {**settings(pebble, SECOND), "routes_from_tags": False, "routes": [route]}
    del block["allowed_hosts"]
    os.kill(agent.process.pid, signal.SIGSTOP)
    with ThreadPoolExecutor() as threads:
        try:
            run(agent, SECOND, block)
            served = threads.submit(handshake, SECOND, HOST, pebble.clients)
            assert not wait([served], timeout=0.5).done
        finally:
            os.kill(agent.process.pid, signal.SIGCONT)
        assert served.result() == serial


def test_an_agent_that_starts_without_servers_has_its_certificates(sandbox):
    pebble = Pebble(sandbox)
    pebble.resolve_to(FIRST)
    route = {"host": HOST, "service": "shop"}
    block = {**settings(pebble, FIRST), "routes_from_tags": False, "routes": [route]}
    del block["allowed_hosts"]
    config = sandbox.write("door.json", json.dumps({"load_balancer": [block]}))
    cluster = secure_cluster(sandbox, f"-config-file={config}")
    cluster.client.run("acl", "set-agent-token", "agent", cluster.client.api.token)
    serial = eventually(lambda: handshake(FIRST, HOST, pebble.clients), "a certificate")
    (file,) = eventually(lambda: list(sandbox.directory.glob(f"**/acme/*/{HOST}")), "its copy")
    assert [stat.S_IMODE(path.stat().st_mode) for path in (file, file.parent)] == [0o600, 0o700]

    cluster.server.process.kill()
    cluster.client.process.kill()
    cluster.client.process.start()
    cluster.client.process.wait_until(lambda: is_listening(443, FIRST), "the balancer to listen")
    assert handshake(FIRST, HOST, pebble.clients) == serial


def test_after_a_restore_the_newer_certificate_is_stored_again(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to(FIRST)
    balancer = start(agent, pebble, FIRST)
    agent.run("snapshot", "save", "none.snap")
    register(agent, HOST)
    old = balancer.wait_for_serial()
    issued_s = int(time.time())
    agent.run("snapshot", "save", "old.snap")
    eventually(lambda: int(time.time()) > issued_s, "a later start of validity")
    agent.run("kv", "delete", *keys(agent, f"/names/{HOST}"))
    new = balancer.wait_for_serial(after=old)

    for count, backup in enumerate(("old.snap", "none.snap"), start=1):
        agent.run("snapshot", "restore", backup)
        eventually(lambda it=count: balancer.process.log().count("certificate again") == it, backup)
        assert handshake(FIRST, HOST, pebble.clients) == new
    assert start(agent, pebble, SECOND).wait_for_serial() == new
    assert pebble.orders() == 2


def test_a_leaked_key_is_replaced_on_all_balancers_by_deleting_its_record(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to(FIRST)
    balancers = [start(agent, pebble, address) for address in (FIRST, SECOND)]
    register(agent, HOST)
    (old,) = {balancer.wait_for_serial() for balancer in balancers}
    (path,) = (f"/v1/kv/{key}" for key in keys(agent, f"/certificates/{HOST}"))

    def private_key() -> str:
        return json.loads(base64.b64decode(agent.api.get(path)[0]["Value"]))["Key"]

    leaked = private_key()
    agent.run("kv", "delete", "-recurse", "tribune/acme/")
    assert eventually(private_key, "the key to be stored again") == leaked
    agent.run("kv", "delete", *keys(agent, f"/names/{HOST}"))
    assert len({balancer.wait_for_serial(after=old) for balancer in balancers}) == 1
    assert (private_key() != leaked, pebble.orders()) == (True, 2)


def test_a_long_session_ttl_min_stops_no_order(sandbox):
    agent, pebble = dev_agent(sandbox, '-hcl=session_ttl_min = "90s"'), Pebble(sandbox)
    pebble.resolve_to(FIRST)
    balancer = start(agent, pebble, FIRST)
    register(agent, HOST)
    balancer.wait_for_serial()


def test_a_reload_reads_the_files_of_the_acme_block_again(sandbox):
    key, wrong = (base64.urlsafe_b64encode(secrets.token_bytes(33)).decode() for _ in range(2))
    accounts = {"externalAccountBindingRequired": True, "externalAccountMACKeys": {"ops": key}}
    agent, pebble = dev_agent(sandbox), Pebble(sandbox, **accounts)
    pebble.resolve_to(FIRST)
    self_signed(sandbox, "roots", "IP:127.0.0.1", days=1)
    sandbox.write("eab.key", wrong)
    files = {"ca_file": "roots.pem", "eab_key_id": "ops", "eab_key_file": "eab.key"}
    balancer = start(agent, pebble, FIRST, **files)
    register(agent, HOST)

    for error, file, content in (
        ("the CA is not available", "roots.pem", pebble.ca_file.read_text()),
        ("the CA refuses the account", "eab.key", key),
    ):
        eventually(lambda it=error: it in balancer.process.log(), error)
        sandbox.write(file, content)
        os.kill(balancer.process.pid, signal.SIGHUP)
    balancer.wait_for_serial()


def test_a_reload_reads_the_roots_for_traces_again_and_validate_may_lack_them(sandbox):
    collector = Collector(sandbox, has_tls=True)
    tracing = {"otlp_endpoint": collector.url, "ca_file": "roots.pem"}
    block = {"listen": "127.0.0.1:7002", "service": "shop", "tracing": tracing}
    config = {"data_dir": "data", "bind_addr": "127.0.0.1", "load_balancer": [block]}
    validated = sandbox.run(
        tribune_binary(), "validate", sandbox.write("a.json", json.dumps(config))
    )
    assert 'cannot read "roots.pem" here' in validated.stdout + validated.stderr

    self_signed(sandbox, "roots", "IP:127.0.0.1", days=1)
    file = sandbox.write("b.json", json.dumps({"load_balancer": [block]}))
    agent = dev_agent(sandbox, f"-config-file={file}")
    sandbox.write("roots.pem", collector.ca_file.read_text())
    agent.run("reload")
    eventually(lambda: fetch(7002).status and collector.received, "a span")
