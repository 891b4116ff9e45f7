"""python-consul2 uses services, checks, a blocking query, keys, sessions and events."""

import consul
import pytest

from harness import Sandbox, dev_agent


@pytest.fixture(scope="module")
def client(sandbox: Sandbox) -> consul.Consul:
    dev_agent(sandbox)
    return consul.Consul()


def test_a_service_follows_its_check(client):
    check = consul.Check.ttl("30s")
    client.agent.service.register(
        "web", service_id="web1", address="127.0.0.1", port=9001, tags=["blue"], check=check
    )
    assert client.agent.check.ttl_pass("service:web1")
    index, nodes = client.health.service("web", passing=True)
    assert [node["Service"]["Port"] for node in nodes] == [9001]
    assert client.agent.check.ttl_fail("service:web1", "tired")
    assert client.health.service("web", passing=True, index=index, wait="5s")[1] == []
    assert client.catalog.services()[1]["web"] == ["blue"]
    assert client.agent.service.deregister("web1")


def test_keys_are_written_listed_and_deleted(client):
    assert client.kv.put("a/b", "one")
    assert client.kv.get("a/b")[1]["Value"] == b"one"
    assert not client.kv.put("a/b", "two", cas=0)
    assert client.kv.get("a/", keys=True)[1] == ["a/b"]
    assert client.kv.delete("a", recurse=True)


def test_a_session_holds_a_lock(client):
    session = client.session.create(name="lock", ttl=10)
    assert client.kv.put("lock", "", acquire=session)
    assert client.session.renew(session)["ID"] == session
    assert client.kv.put("lock", "", release=session)
    assert client.session.destroy(session)


def test_an_event_is_fired(client):
    assert client.event.fire("deploy", "53")["Name"] == "deploy"


def test_the_cluster_has_a_leader_and_one_member(client):
    assert client.status.leader()
    assert len(client.agent.members()) == 1
