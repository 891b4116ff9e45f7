"""gRPC clients follow routers, splitters and resolvers."""

from dataclasses import replace

from callers import start_client
from services import define_subsets, split, start_instance, start_instances


def test_calls_follow_a_split_of_90_to_10(agent, library):
    start_instances(agent, "v1", "v2")
    define_subsets(agent, "v1", "v2")
    split(agent, v1=90, v2=10)
    start_client(agent, library).assert_shares(v1=90, v2=10)


def test_no_call_is_lost_when_a_split_changes(agent, library):
    start_instances(agent, "v1", "v2", "v3")
    define_subsets(agent, "v1", "v2", "v3")
    client = start_client(agent, library)
    with client.losing_no_call():
        for percents in ({"v1": 50, "v2": 50}, {"v2": 100}, {"v3": 100}, {"v1": 50, "v2": 50}):
            split(agent, **percents)
            client.wait_for(*percents)
        agent.api.delete_entry("service-splitter", "web")
        client.wait_for("v1")


def test_a_router_matches_methods_and_metadata(agent, library):
    start_instances(agent, "v1", "v2")
    start_instance(agent, "admin", service="admin")
    define_subsets(agent, "v1", "v2")
    routes = [
        {"Match": {"HTTP": {"PathPrefix": "/test.Admin/"}}, "Destination": {"Service": "admin"}},
        {
            "Match": {"HTTP": {"Header": [{"Name": "X-Canary", "Exact": "yes"}]}},
            "Destination": {"ServiceSubset": "v2"},
        },
    ]
    agent.api.write_entry("service-router", "web", Routes=routes)
    client = start_client(agent, library)
    replace(client, method="/test.Admin/Get").wait_for("admin")
    assert replace(client, headers={"x-canary": "yes"}).call(20) == {"v2": 20}
    assert replace(client, headers={"x-canary": "no"}).call(20) == {"v1": 20}
    assert client.call(20) == {"v1": 20}


def test_a_request_timeout_ends_a_slow_call(agent, library):
    start_instance(agent, "a")
    agent.api.write_entry("service-defaults", "web", Protocol="grpc")
    agent.api.write_entry("service-resolver", "web", RequestTimeout="100ms")
    client = replace(start_client(agent, library), response_delay="20s")
    assert "deadline" in client.error().lower()


def test_a_target_may_name_a_subset_and_a_datacenter(agent, library):
    start_instances(agent, "v1", "v2")
    define_subsets(agent, "v1", "v2")
    start_client(agent, library, target="xds:///web/v2@dc1").wait_for("v2")


def test_calls_fail_over_to_another_service_and_return(agent, library):
    start_instance(agent, "primary")
    start_instance(agent, "standby", service="backup")
    agent.api.write_entry("service-resolver", "web", Failover={"*": {"Service": "backup"}})
    client = start_client(agent, library)
    client.wait_for("primary")
    with client.losing_no_call():
        agent.api.set_check("primary", "critical")
        client.wait_for("standby")
        agent.api.set_check("primary", "passing")
        client.wait_for("primary")


def test_a_ring_hash_keeps_each_user_on_one_instance(agent, library):
    start_instances(agent, "a", "b", "c")
    agent.api.write_entry("service-defaults", "web", Protocol="grpc")
    hashing = {"Policy": "ring_hash", "HashPolicies": [{"Field": "header", "FieldValue": "user"}]}
    agent.api.write_entry("service-resolver", "web", LoadBalancer=hashing)
    client = start_client(agent, library)
    client.wait_for("a", "b", "c")
    users = [replace(client, headers={"user": str(user)}).call(4) for user in range(30)]
    assert all(len(instances) == 1 for instances in users)
    assert len(set().union(*users)) > 1


def test_a_ring_hash_follows_the_weights_whatever_the_zones(agent, library):
    start_instance(agent, "a", Weights={"Passing": 3, "Warning": 1})
    for instance in ("b", "c", "d"):
        start_instance(agent, instance, Locality={"Region": "eu", "Zone": "north"})
    agent.api.write_entry("service-defaults", "web", Protocol="grpc")
    # Without a key, each call gets a random place on the ring.
    ring = {"Policy": "ring_hash", "RingHashConfig": {"MinimumRingSize": 4096}}
    agent.api.write_entry("service-resolver", "web", LoadBalancer=ring)
    start_client(agent, library).assert_shares(a=3, b=1, c=1, d=1)
