"""The differences that `plan` and `back` report are real, and a rollback leaves nothing behind.

Each test continues where the last one ended.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest
from fleet import running_fleet
from node import Program

from harness import Api, ApiError, Sandbox
from migration import EMPTY_SERVERS, PAGE, Migration

MUST_CHANGE = 2
EXTERNAL = {"Node": "external", "Address": "10.9.9.9"}
BIG_VALUE = b"x" * 600_000

# The writes that Consul accepts and Tribune refuses, by the name that `plan` gives their data.
WRITES: dict[str, Callable[[Api], Any]] = {
    'key "big"': lambda api: api.put("/v1/kv/big", BIG_VALUE),
    'service "tagged" on external': lambda api: register(api, "tagged", Tags=["t" * 70_000]),
    'service "native" on external': lambda api: register(api, "native", Connect={"Native": True}),
}

# Fields that Tribune stores and Consul 1.8.7 does not have.
NEWER_FIELDS = {"SocketPath": "/run/app.sock", "Locality": {"Region": "north", "Zone": "a"}}


@pytest.fixture(scope="module")
def migration(sandbox: Sandbox) -> Iterator[Migration]:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=0) as fleet:
        fleet.start_clients(1, {"limits": {"kv_max_value_size": 1_000_000}})
        migration = Migration(fleet)
        migration.start_tribune_servers()
        yield migration


@pytest.fixture(scope="module")
def lister(migration: Migration) -> Api:
    """A client whose token reads all services, and no nodes."""
    token = migration.fleet.create_token(rules='service_prefix "" { policy = "read" }')
    return replace(migration.fleet.clients[0].api, token=token)


@pytest.fixture(scope="module")
def last_words(migration: Migration) -> str:
    """Rolls back to Consul, and returns the output."""
    register(migration.tribune_servers[0].api, "newer", **NEWER_FIELDS)
    migration.start_empty_consul_servers()
    output = migration.finish(EMPTY_SERVERS.block("back"))
    migration.fleet.servers = migration.consul_servers
    return one_line(output)


def register(api: Api, name: str, **fields: Any) -> None:
    api.put("/v1/catalog/register", {**EXTERNAL, "Service": {"Service": name, **fields}})


def one_line(output: str) -> str:
    return " ".join(output.split())


def test_plan_names_the_data_and_tokens_that_differ(migration: Migration, lister: Api) -> None:
    api = migration.fleet.clients[0].api
    for write in WRITES.values():
        write(api)
    register(api, "plain", Port=80)
    api.put("/v1/session/create", {"Name": "patient", "LockDelay": "60s"})
    assert "plain" in lister.get("/v1/catalog/services")

    plan = f"{PAGE.block('plan').rstrip()} -dir=differences"
    output = one_line(migration.refusal(plan, MUST_CHANGE))
    for name in WRITES:
        assert name in output
    assert '"plain"' not in output
    assert lister.get("/v1/acl/token/self")["AccessorID"] in output
    assert "lock-delay" in output
    assert '"patient"' in output


def test_run_refuses_data_that_cannot_be_written_again(migration: Migration) -> None:
    output = one_line(migration.refusal(PAGE.block("run")))
    for name in WRITES:
        assert name in output


def test_what_plan_has_named_does_differ(migration: Migration, lister: Api) -> None:
    migration.move("-force")
    api = migration.fleet.clients[0].api
    register(api, "plain", Port=81)
    for write in WRITES.values():
        with pytest.raises(ApiError):
            write(api)
    assert lister.get("/v1/catalog/services") == {}


def test_back_names_what_consul_drops_or_refuses(migration: Migration, last_words: str) -> None:
    api = migration.consul_servers[0].api
    restored = api.get("/v1/catalog/node/external")["Services"]["newer"]
    for field in NEWER_FIELDS:
        assert field not in restored
        assert f'drops the field {field}: service "newer" on external' in last_words
    assert last_words.count("drops the field") == len(NEWER_FIELDS)

    assert 'limits.kv_max_value_size: key "big"' in last_words
    assert api.get("/v1/kv/big")
    with pytest.raises(ApiError):
        api.put("/v1/kv/big", BIG_VALUE)


@pytest.mark.usefixtures("last_words")
def test_consul_signs_with_the_same_key_without_showing_it(migration: Migration) -> None:
    fleet = migration.fleet
    api = fleet.clients[0].api
    assert "PRIVATE KEY" not in json.dumps(api.get("/v1/connect/ca/configuration"))

    [root] = migration.tribune_servers[0].api.get("/v1/connect/ca/roots?stale")["Roots"]
    assert api.get("/v1/connect/ca/roots")["ActiveRootID"] == root["ID"]
    root_file = fleet.sandbox.write("root.pem", root["RootCert"])
    leaf = fleet.sandbox.write("leaf.pem", api.get("/v1/agent/connect/ca/leaf/web")["CertPEM"])
    fleet.sandbox.run("openssl", "verify", "-CAfile", str(root_file), str(leaf))

    # The second client agent needs a certificate from `auto_encrypt` before it can register.
    fleet.start_clients(1, {"retry_join": [fleet.clients[0].host, fleet.servers[0].host]})


def test_only_consuls_servers_and_no_temporary_key_remain(
    migration: Migration, last_words: str
) -> None:
    instances = migration.fleet.clients[0].api.get("/v1/catalog/service/consul")
    names = {server.name for server in migration.consul_servers}
    assert {instance["Node"] for instance in instances} == names

    file = migration.fleet.sandbox.directory / "tribune-migration/zz-back.json"
    assert "encrypt" not in json.loads(file.read_text())
    assert "Their copies still have the temporary gossip key" in last_words


@pytest.mark.usefixtures("last_words")
def test_a_new_plan_inherits_nothing_from_the_rollback(migration: Migration) -> None:
    migration.refusal(f"{PAGE.block('plan').rstrip()} -dir=again", MUST_CHANGE)
    settings = json.loads((migration.fleet.sandbox.directory / "again/t1.json").read_text())
    assert "serf_lan" not in settings.get("ports", {})
    assert settings["data_dir"] == "/var/lib/tribune"
    assert settings["encrypt"] == migration.fleet.gossip_key
