"""Balancers publish TXT records at Cloudflare, Route 53 and Google, and lego is the control."""

import os
import threading
from collections.abc import Callable, Iterator

import pytest
from authority import Pebble
from balancers import FIRST, HOST, handshake, register, run, settings, start, wait_for_problem
from dns_challenges import WILDCARD, assert_kept_secret, run_lego, wait_for_cleanup
from dns_clouds import FOREIGN, Cloudflare, Gateway, GoogleCloud, Request, Route53, Service
from name_servers import RESOLVER, Bind, dns_block

from harness import DEADLINE_SECONDS, Sandbox, dev_agent, eventually

SERVICES: dict[str, Callable[[Sandbox, Bind], Service]] = {
    "cloudflare": Cloudflare,
    "route53": Route53,
    "gcloud": GoogleCloud,
}
DOMAIN = "example.test"
DEEP_HOST = "shop.eu.example.test"


@pytest.fixture(autouse=True)
def without_own_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.startswith(("AWS_", "GOOGLE_", "GCE_", "CF_", "CLOUDFLARE_")):
            monkeypatch.delenv(name)
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
        monkeypatch.setenv(name, os.devnull)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("no_proxy", "127.0.0.1")


@pytest.fixture
def bind(sandbox: Sandbox) -> Bind:
    return Bind(sandbox)


@pytest.fixture
def pebble(sandbox: Sandbox) -> Pebble:
    return Pebble(sandbox, resolver=RESOLVER)


@pytest.fixture
def gateway(sandbox: Sandbox, bind: Bind, provider: str) -> Iterator[Gateway]:
    gateway = Gateway(sandbox, SERVICES[provider](sandbox, bind))
    yield gateway
    assert gateway.errors == []


@pytest.mark.parametrize("provider", ["cloudflare"])
def test_lego_adds_and_removes_a_record_at_the_mock_of_cloudflare(
    sandbox: Sandbox, bind: Bind, gateway: Gateway, provider: str
) -> None:
    env = {**gateway.env, **gateway.service.lego_env}
    name, value = sandbox.run("go-client", RESOLVER, DOMAIN, env=env).stdout.split()
    assert f"adding an RR at '{name}' TXT \"{value}\"" in bind.process.log()
    assert bind.values(name) == {FOREIGN}


@pytest.mark.parametrize("provider", ["route53", "gcloud"])
def test_lego_gets_a_certificate_through_the_mock(
    sandbox: Sandbox, bind: Bind, pebble: Pebble, gateway: Gateway, provider: str
) -> None:
    env = {**gateway.env, **gateway.service.lego_env}
    result = run_lego(sandbox, pebble, provider, env, f"--domains={DEEP_HOST}")
    assert "[WARN]" not in result.stderr
    name = f"_acme-challenge.{DEEP_HOST}"
    assert (pebble.certificates(), bind.additions(name) > 0, bind.values(name)) == (1, True, set())


def collide_first_changes(gateway: Gateway) -> None:
    """Holds the first two changes of the shared name back until both have arrived.

    Both were then made from the same old records, so one must not undo the other.
    """
    barrier = threading.Barrier(2, timeout=DEADLINE_SECONDS)
    arrivals = iter(range(barrier.parties))

    def wait(request: Request) -> None:
        if b"_acme-challenge.example.test" in request.body and next(arrivals, None) is not None:
            barrier.wait()

    gateway.before_change = wait


@pytest.mark.parametrize("provider", SERVICES)
def test_a_wildcard_and_its_domain_share_a_name_with_a_foreign_value(
    sandbox: Sandbox, bind: Bind, pebble: Pebble, gateway: Gateway, provider: str
) -> None:
    gateway.service.has_decoy = True
    agent = dev_agent(sandbox)
    agent.env |= gateway.env
    collide_first_changes(gateway)
    hosts = (DOMAIN, HOST, DEEP_HOST)
    register(agent, *hosts)
    dns = [dns_block(provider, **gateway.service.settings)]
    block = settings(pebble, FIRST, dns=dns, wildcards=[WILDCARD])
    block["allowed_hosts"] = [DOMAIN, WILDCARD]
    process = run(agent, FIRST, block, "-log-level=trace")

    serials = eventually(lambda: {handshake(FIRST, host, pebble.clients) for host in hosts})
    assert (len(serials), pebble.orders()) == (3, 3)
    assert "WARN" not in process.log()
    wait_for_cleanup(agent, bind, others=frozenset({FOREIGN}))
    assert bind.values(f"_acme-challenge.{DEEP_HOST}") == set()
    assert_kept_secret(agent, gateway.service.secret)


@pytest.mark.parametrize("provider", ["cloudflare"])
def test_a_refusal_that_quotes_the_token_is_reported_without_it(
    sandbox: Sandbox, pebble: Pebble, gateway: Gateway, provider: str
) -> None:
    agent = dev_agent(sandbox)
    agent.env |= gateway.env
    token = "hush-revoked-token"
    dns = [dns_block(provider, token_file=str(sandbox.write("revoked", token)))]
    start(agent, pebble, FIRST, "-log-level=trace", dns=dns, wildcards=[WILDCARD])
    wait_for_problem(agent, "lack the permission Zone Read: status 403 Invalid Bearer hidden")
    assert_kept_secret(agent, token)
