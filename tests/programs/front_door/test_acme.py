"""Two balancers get and renew their certificates from Pebble."""

import base64
import json
import secrets

import pytest
from authority import Pebble
from balancers import (
    FIRST,
    HOST,
    SECOND,
    keys,
    problems,
    register,
    request,
    run,
    settings,
    start,
    wait_for_balancers,
)

from harness import Load, dev_agent, eventually


def test_one_tag_gives_https_on_both_balancers_within_ten_seconds(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to(FIRST)
    both = [start(agent, pebble, address) for address in (FIRST, SECOND)]
    wait_for_balancers(agent, 2)

    register(agent, HOST)
    serials = eventually(lambda: {it.serial() for it in both}, "HTTPS on both", timeout=10)
    assert len(serials) == 1
    assert (pebble.accounts(), pebble.orders(), pebble.certificates()) == (1, 1, 1)
    assert problems(agent) == []

    # A restart orders nothing.
    assert both[1].process.stop() == 0
    assert len(keys(agent, "/balancers/")) == 1
    both[1].process.start()
    assert {both[1].wait_for_serial()} == serials
    assert pebble.orders() == 1

    agent.process.kill()
    for balancer in both:
        eventually(lambda it=balancer: "cannot order certificates" in it.process.log())
        assert {balancer.serial()} == serials


def test_renewals_fail_no_request_also_after_the_balancer_that_ordered_is_killed(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox, certificateValidityPeriod=45)
    pebble.resolve_to(FIRST)
    both = [start(agent, pebble, address) for address in (FIRST, SECOND)]
    register(agent, HOST)
    (first,) = {balancer.wait_for_serial() for balancer in both}
    before = [balancer.orders() for balancer in both]

    with Load(both[0].serial) as one, Load(both[1].serial) as other:
        (second,) = {balancer.wait_for_serial(after=first) for balancer in both}
        for load in (one, other):
            load.wait_for_result(second)
    assert (one.failures, other.failures) == ([], [])

    orderer, survivor = both if both[0].orders() > before[0] else reversed(both)
    with Load(survivor.serial) as load:
        orderer.process.kill()
        pebble.resolve_to(survivor.address)
        third = survivor.wait_for_serial(after=second)
        load.wait_for_result(third)
    assert load.failures == []
    assert (pebble.accounts(), pebble.orders(), pebble.certificates()) == (1, 3, 3)


@pytest.mark.parametrize("challenge", ["http-01", "tls-alpn-01"])
def test_a_balancer_answers_the_challenge_of_another(sandbox, challenge):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to(SECOND)
    orderer = start(agent, pebble, FIRST, challenge=challenge)
    # It has no route for the name, and so never orders it.
    run(agent, SECOND, {**settings(pebble, SECOND), "allowed_hosts": ["other.example.test"]})
    wait_for_balancers(agent, 2)

    register(agent, HOST)
    orderer.wait_for_serial()
    assert pebble.orders() == 1
    by_http = "Attempting to validate w/ HTTP" in pebble.process.log()
    assert by_http == (challenge == "http-01")


def test_the_other_challenge_is_tried_if_port_80_is_closed(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox, httpPort=81)
    pebble.resolve_to(FIRST)
    balancer = start(agent, pebble, FIRST)
    register(agent, HOST)
    balancer.wait_for_serial()
    assert (pebble.orders(), pebble.certificates()) == (2, 1)


def test_the_balancer_of_an_agent_orders_many_names_with_an_external_account(sandbox):
    key = base64.urlsafe_b64encode(secrets.token_bytes(32)).decode().rstrip("=")
    pebble = Pebble(
        sandbox, externalAccountBindingRequired=True, externalAccountMACKeys={"ops": key}
    )
    pebble.resolve_to(FIRST)
    key_file = str(sandbox.write("eab.key", f"{key}\r\n"))
    block = settings(pebble, FIRST, eab_key_id="ops", eab_key_file=key_file)
    config = sandbox.write("agent.json", json.dumps({"load_balancer": [block]}))
    agent = dev_agent(sandbox, f"-config-file={config}")

    hosts = [f"shop-{number}.example.test" for number in range(10)]
    register(agent, *hosts)
    eventually(lambda: [request(FIRST, host, pebble.clients) for host in hosts], "all names")
    assert (pebble.accounts(), pebble.orders()) == (1, 10)

    block["acme"]["email"] = "other@example.test"
    config.write_text(json.dumps({"load_balancer": [block]}))
    with Load(lambda: request(FIRST, hosts[0], pebble.clients)) as load:
        agent.run("reload")
        register(agent, *hosts, HOST)
        eventually(lambda: request(FIRST, HOST, pebble.clients), "a name after the reload")
    assert (load.failures, pebble.orders()) == ([], 11)
    assert "cannot change acme.email" not in agent.process.log()


def test_a_deleted_record_renews_at_once_even_if_the_ca_has_lost_the_account(sandbox):
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    pebble.resolve_to(FIRST)
    balancer = start(agent, pebble, FIRST)
    register(agent, HOST)
    balancer.wait_for_serial()

    pebble.process.kill()
    pebble.process.start()
    pebble.trust()
    agent.run("kv", "delete", *keys(agent, f"/names/{HOST}"))
    balancer.wait_for_serial()
    assert (pebble.accounts(), pebble.certificates()) == (2, 2)
