"""gRPC clients find the healthy instances of a service, and balance calls between them."""

from dataclasses import replace

from callers import start_client
from services import start_instance, start_instances

from harness import eventually, free_port


def test_calls_spread_evenly_over_three_instances(agent, library):
    start_instances(agent, "a", "b", "c")
    client = start_client(agent, library)
    assert client.error() == ""
    client.assert_shares(a=1, b=1, c=1)


def test_calls_follow_the_weights_of_instances(agent, library):
    start_instances(agent, "a", "b")
    start_instance(agent, "heavy", Weights={"Passing": 6, "Warning": 1})
    start_client(agent, library).assert_shares(a=1, b=1, heavy=6)


def test_an_instance_with_a_warning_gets_its_warning_weight(agent, library):
    for instance in ("a", "b"):
        start_instance(agent, instance, Weights={"Passing": 4, "Warning": 1})
    agent.api.set_check("b", "warning")
    start_client(agent, library).assert_shares(a=4, b=1)


def test_calls_stay_in_the_zone_while_it_has_a_healthy_instance(agent, library):
    for instance, zone in {"a": "north", "b": "north", "c": "south"}.items():
        start_instance(agent, instance, Locality={"Region": "eu", "Zone": zone})
    client = start_client(agent, library, "-zone=north")
    client.wait_for("a", "b")
    with client.losing_no_call():
        agent.api.set_check("a", "critical")
        client.wait_for("b")
        agent.api.set_check("b", "critical")
        client.wait_for("c")
        agent.api.set_check("a", "passing")
        client.wait_for("a")


def test_a_client_without_a_zone_treats_all_instances_alike(agent, library):
    for instance, zone in {"a": "north", "b": "north", "c": "south"}.items():
        start_instance(agent, instance, Locality={"Region": "eu", "Zone": zone})
    start_client(agent, library).assert_shares(a=1, b=1, c=1)


def test_no_call_is_lost_while_each_instance_is_drained_and_replaced(agent, library):
    servers = start_instances(agent, "a", "b", "c")
    client = replace(start_client(agent, library), response_delay="5ms")
    with client.losing_no_call():
        for old in list(servers):
            client.wait_for(*servers)
            draining = servers.pop(old)
            agent.run("maint", "-enable", f"-service={old}")
            client.wait_for(*servers)
            assert draining.stop() == 0
            agent.api.deregister(old)
            servers |= start_instances(agent, f"new-{old}")
        client.wait_for(*servers)


def test_calls_bypass_the_sidecar_of_an_instance(agent, library):
    # The sidecar is not running, so a call to its port would fail.
    start_instance(agent, "meshed", Connect={"SidecarService": {"Port": free_port()}})
    start_instance(agent, "plain")
    client = start_client(agent, library)
    with client.losing_no_call():
        client.wait_for("meshed", "plain")


def test_a_service_may_be_registered_after_its_client_starts(agent, library):
    client = start_client(agent, library)
    assert "unavailable" in client.error().lower()
    start_instance(agent, "a")
    client.wait_for("a")


def test_calls_fail_while_no_instance_is_healthy(agent, library):
    start_instance(agent, "a")
    client = start_client(agent, library)
    client.wait_for("a")
    # Without output, the check would count as not yet run, and the last instance would be kept.
    agent.api.put("/v1/agent/check/update/a", {"Status": "critical", "Output": "out of disk"})
    assert "unavailable" in eventually(client.error, "a call to fail").lower()
    agent.api.set_check("a", "passing")
    client.wait_for("a")
