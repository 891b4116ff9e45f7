"""Orders that are interrupted, refused or limited, and how `tribune status` shows them."""

import json
import re
import threading
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

import pytest
from authority import Pebble, Relay, Reply, expire, self_signed
from balancers import (
    FIRST,
    HOST,
    SECOND,
    keys,
    problems,
    register,
    run,
    settings,
    start,
    wait_for_balancers,
    wait_for_problem,
)

from harness import Agent, dev_agent, eventually, fetch


def record(agent: Agent) -> dict[str, Any]:
    (key,) = keys(agent, f"/names/{HOST}")
    return json.loads(agent.run("kv", "get", key).stdout)


@pytest.mark.parametrize("step", ["/chalZ/", "/finalize-order/"])
def test_another_balancer_completes_the_order_of_one_that_is_killed(sandbox, step):
    reached, killed = threading.Event(), threading.Event()

    def hold_response(path: str, ask: Callable[[], Reply]) -> Reply:
        reply = ask()
        if path.startswith(step):
            reached.set()
            killed.wait()
        return reply

    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    relay = Relay(sandbox, pebble, hold_response)
    sandbox.callback(killed.set)
    pebble.resolve_to(FIRST)
    both = [start(agent, pebble, it, directory=relay.directory) for it in (FIRST, SECOND)]
    wait_for_balancers(agent, 2)
    register(agent, HOST)

    eventually(lambda: reached.is_set() and "set VALID" in pebble.process.log(), step)
    orderer, survivor = eventually(lambda: sorted(both, key=lambda it: -it.orders()))
    orderer.process.kill()
    killed.set()
    survivor.wait_for_serial()
    assert (pebble.orders(), pebble.certificates()) == (1, 1)


def test_a_name_that_does_not_validate_is_in_the_status_and_restarts_do_not_repeat_it(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to("127.0.0.99")
    both = [start(agent, pebble, address) for address in (FIRST, SECOND)]
    register(agent, HOST)

    problem = wait_for_problem(agent, "cannot validate the name")
    assert (problem["Severity"], problem["Certificate"]) == ("warning", HOST)
    assert f"The certificate {HOST} of a load balancer" in agent.run("status", check=False).stdout
    for balancer in both:
        balancer.process.stop()
    # The reports end with their balancers. The servers reuse a diagnosis for a moment.
    assert agent.api.status("/v1/kv/tribune/certificate-reports/?keys") == 404
    eventually(lambda: not problems(agent), "a new diagnosis")
    for balancer in both:
        balancer.process.start()
    wait_for_problem(agent, "cannot validate the name")
    assert pebble.orders() == 2

    pebble.resolve_to(FIRST)
    agent.run("kv", "delete", *keys(agent, f"/names/{HOST}"))
    both[1].wait_for_serial()
    eventually(lambda: not problems(agent), "the problem to end")


def test_a_client_ends_the_pause_once_the_name_leads_to_the_balancer(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to("127.0.0.99")
    balancer = start(agent, pebble, FIRST)
    register(agent, HOST)
    wait_for_problem(agent, "cannot validate the name")

    pebble.resolve_to(FIRST)
    balancer.wait_for_serial()
    assert pebble.orders() == 3


def test_a_balancer_that_moves_to_the_public_ports_orders_without_a_client(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to(FIRST)
    other_ports = {"listen": f"{FIRST}:8080", "listen_https": f"{FIRST}:8443"}
    block = {**settings(pebble, FIRST), **other_ports}
    file = sandbox.write("beside.json", json.dumps({"load_balancer": [block]}))
    beside = agent.spawn("beside", "lb", f"-config-file={file}")
    register(agent, HOST)
    wait_for_problem(agent, "cannot validate the name")
    beside.stop()

    start(agent, pebble, FIRST)
    eventually(lambda: pebble.certificates() == 1, "a certificate")
    assert pebble.orders() == 3


def test_all_balancers_honour_retry_after(sandbox):
    def limit_orders(path: str, ask: Callable[[], Reply]) -> Reply:
        if path != "/order-plz":
            return ask()
        problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many"}
        return Reply(429, {"Retry-After": "86400"}, json.dumps(problem).encode())

    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    relay = Relay(sandbox, pebble, limit_orders)
    for address in (FIRST, SECOND):
        start(agent, pebble, address, directory=relay.directory)
    register(agent, HOST)

    wait_for_problem(agent, "the CA refuses: too many (rateLimited)")
    attempts = record(agent)
    assert attempts["RetryMs"] - attempts["LastAttemptMs"] >= 86_400_000
    assert relay.paths.count("/order-plz") == 1


def test_the_ca_can_ask_for_an_early_renewal(sandbox):
    def urge_renewal(path: str, ask: Callable[[], Reply]) -> Reply:
        if path.startswith("/renewal/"):
            end = datetime.now(UTC) - timedelta(hours=1)
            window = {"start": (end - timedelta(hours=1)).isoformat(), "end": end.isoformat()}
            return Reply(200, {}, json.dumps({"suggestedWindow": window}).encode())
        reply = ask()
        if path == "/dir":
            directory = {**json.loads(reply.body), "renewalInfo": f"{relay.url}/renewal"}
            reply.body = json.dumps(directory).encode()
        return reply

    # The first question comes after a tenth of this. Without it, no renewal comes in time.
    agent, pebble = dev_agent(sandbox), Pebble(sandbox, certificateValidityPeriod=150)
    relay = Relay(sandbox, pebble, urge_renewal)
    pebble.resolve_to(FIRST)
    balancer = start(agent, pebble, FIRST, directory=relay.directory)
    register(agent, HOST)
    balancer.wait_for_serial(after=balancer.wait_for_serial())
    assert any(path.startswith("/renewal/") for path in relay.paths)


def test_a_renewal_that_fails_is_in_the_status_with_its_cause(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox, certificateValidityPeriod=15)
    pebble.resolve_to(FIRST)
    balancer = start(agent, pebble, FIRST)
    register(agent, HOST)
    balancer.wait_for_serial()
    pebble.process.kill()
    assert wait_for_problem(agent, "the CA is not available")["Expires"]


def test_tags_cannot_order_more_than_the_limit(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to(FIRST)
    for address in (FIRST, SECOND):
        start(agent, pebble, address, max_new_certificates=2)
    register(agent, *(f"{name}.example.test" for name in "abc"))
    eventually(lambda: pebble.certificates() == 2, "two certificates")
    wait_for_problem(agent, "max_new_certificates")
    assert pebble.orders() == 2


def test_a_name_that_fails_leaves_the_limit_to_others(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to("127.0.0.99")
    balancer = start(agent, pebble, FIRST, max_new_certificates=1)
    register(agent, "typo.example.test", "under_score.example.test")
    wait_for_problem(agent, "cannot validate the name")
    pebble.resolve_to(FIRST)
    register(agent, "typo.example.test", HOST)
    balancer.wait_for_serial()
    assert re.search("invalid DNS name.*under_score", balancer.process.log())


def test_a_file_that_expires_soon_is_in_the_status_until_it_is_replaced(sandbox):
    agent = dev_agent(sandbox)
    self_signed(sandbox, "shop", f"DNS:{HOST}", days=365)
    certificates = [{"cert_file": "shop.pem", "key_file": "shop.key"}]
    block = {"listen_https": f"{FIRST}:443", "service": "shop", "certificates": certificates}
    run(agent, FIRST, block)

    expire(sandbox, "shop")
    problem = wait_for_problem(agent, "nobody has replaced")
    assert problem["Severity"] == "critical"
    assert problem["Certificate"].endswith("shop.pem")

    sandbox.write("shop.pem", "not a certificate")
    wait_for_problem(agent, "no certificate")
    self_signed(sandbox, "shop", f"DNS:{HOST}", days=365)
    eventually(lambda: not problems(agent), "the problem to end")


def test_a_plain_balancer_reports_its_file_too(sandbox):
    agent = dev_agent(sandbox)
    self_signed(sandbox, "shop", f"DNS:{HOST}", days=1)
    expire(sandbox, "shop")
    flags = ("-service=shop", f"-listen={FIRST}:443", "-cert-file=shop.pem", "-key-file=shop.key")
    agent.spawn("lb", "lb", *flags)
    assert wait_for_problem(agent, "nobody has replaced")["Certificate"].endswith("shop.pem")


def test_the_front_door_of_an_agent_logs_its_expiring_certificates_and_cas(sandbox):
    for name in ("shop", "instances"):
        self_signed(sandbox, name, f"DNS:{HOST}", days=1)
        expire(sandbox, name)
    block = {
        "listen_https": f"{FIRST}:443",
        "service": "shop",
        "certificates": [{"cert_file": "shop.pem", "key_file": "shop.key"}],
        "instance_tls": True,
        "instance_ca_file": "instances.pem",
    }
    config = sandbox.write("agent.json", json.dumps({"load_balancer": [block]}))
    log = dev_agent(sandbox, f"-config-file={config}").process.log
    for file in ("shop.pem", "instances.pem"):
        eventually(lambda it=file: re.search(f"a certificate has expired.*{it}", log()), file)


def test_an_ingress_gateway_reports_its_file_until_it_stops(sandbox):
    agent = dev_agent(sandbox)
    self_signed(sandbox, "shop", f"DNS:{HOST}", days=1)
    expire(sandbox, "shop")
    flags = ("-gateway=ingress", "-service=edge", "-register", f"-listen={FIRST}:8443")
    files = ("-cert-file=shop.pem", "-key-file=shop.key")
    gateway = agent.spawn("gateway", "connect", "proxy", *flags, *files)
    assert wait_for_problem(agent, "of the gateway edge")["Certificate"] == "shop.pem"
    assert gateway.stop() == 0
    assert "a certificate has expired" in gateway.log()
    assert agent.api.status("/v1/kv/tribune/certificate-reports/?keys") == 404


def test_a_challenge_that_fails_but_stays_pending_gives_way_to_the_other_kind(sandbox):
    """Some CAs keep retrying a failed challenge, and report its error only in the challenge."""
    error = {"type": "urn:ietf:params:acme:error:connection", "detail": "port 80 is closed"}
    http_challenges: dict[str, dict[str, Any]] = {}

    def fail_http(path: str, ask: Callable[[], Reply]) -> Reply:
        if path in http_challenges:
            nonce = fetch(pebble.port, "/nonce-plz", tls=pebble.api_tls).headers["Replay-Nonce"]
            headers = {"Content-Type": "application/json", "Replay-Nonce": nonce}
            return Reply(200, headers, json.dumps(http_challenges[path]).encode())
        reply = ask()
        if path.startswith("/authZ/"):
            authorization = json.loads(reply.body)
            for challenge in authorization["challenges"]:
                if challenge["type"] == "http-01":
                    challenge["error"] = error
                    http_challenges[urlsplit(challenge["url"]).path] = challenge
            reply.body = json.dumps(authorization).encode()
        return reply

    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    relay = Relay(sandbox, pebble, fail_http)
    pebble.resolve_to(FIRST)
    balancer = start(agent, pebble, FIRST, directory=relay.directory)
    register(agent, HOST)

    eventually(lambda: "port 80 is closed" in balancer.process.log(), "the CA's reason")
    balancer.wait_for_serial()
