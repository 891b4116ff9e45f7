"""What `migrate` refuses, and the ways out. Each test continues where the last one ended."""

import json
import re
import signal
import urllib.request
from collections.abc import Iterator
from dataclasses import replace

import pytest
from fleet import Settings, leader, running_fleet
from node import Node, Program

from harness import Load, Sandbox, eventually
from migration import EMPTY_SERVERS, OVERVIEW, PAGE, Migration

NO_TRIBUNE = "-tribune-addr=127.0.0.1:1"
MUST_CHANGE = 2


@pytest.fixture(scope="module")
def migration(sandbox: Sandbox) -> Iterator[Migration]:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=1) as fleet:
        fleet.clients[0].api.put("/v1/kv/old/spaced%20", b"1")
        migration = Migration(fleet)
        migration.start_tribune_servers()
        yield migration


def command(block: str, flags: str) -> str:
    page = {"status": OVERVIEW, "back": EMPTY_SERVERS}.get(block, PAGE)
    return f"{page.block(block).rstrip()} {flags}"


def one_line(output: str) -> str:
    return " ".join(output.split())


def refused_move(migration: Migration, flags: str = "") -> str:
    output = one_line(migration.refusal(command("run", flags)))
    assert all(server.is_running() for server in migration.consul_servers), output
    return output


def restart(node: Node, settings: Settings) -> None:
    node.configure("zz-test.json", settings)
    node.kill()
    node.start()


def new_follower(migration: Migration) -> Node:
    """One of Tribune's servers that neither leads nor is named by `-tribune-addr`."""
    leading = leader(migration.tribune_servers)
    return next(server for server in migration.tribune_servers[1:] if server is not leading)


def test_files_that_differ_from_the_running_servers_get_no_plan(migration: Migration) -> None:
    sandbox = migration.fleet.sandbox
    changes = {"acl": {"default_policy": "allow"}, "verify_incoming_rpc": False}
    file = sandbox.write("changes.json", json.dumps(changes))
    plan = command("plan", f"-consul-config={file} -dir=refused")
    output = one_line(migration.refusal(plan, MUST_CHANGE))
    assert 'acl.default_policy is "deny" on server-1, server-2, server-3, but "allow"' in output
    assert "tls.internal_rpc.verify_incoming is true on" in output
    assert "No files were written" in output
    written = sandbox.directory / "refused" / "t1.json"
    assert not written.exists()

    migration.refusal(f"{plan} -force", MUST_CHANGE)
    assert json.loads(written.read_text())["acl"]["default_policy"] == "allow"


def test_files_without_the_default_token_get_no_plan(migration: Migration) -> None:
    changes = {"acl": {"tokens": {"default": ""}}}
    file = migration.fleet.sandbox.write("no-token.json", json.dumps(changes))
    plan = command("plan", f"-consul-config={file} -dir=no-token")
    assert "acl.tokens.default is set on" in one_line(migration.refusal(plan, MUST_CHANGE))


def test_a_token_other_than_the_planners_is_explained(migration: Migration) -> None:
    api = leader(migration.consul_servers).api
    token = api.put("/v1/acl/token", {"Policies": [{"Name": "global-management"}]})
    for block in ("run", "status"):
        output = migration.refusal(command(block, f"-token={token['SecretID']}"))
        assert "only the one with which `migrate plan` was run" in output


def test_a_new_server_with_other_settings_stops_the_move(migration: Migration) -> None:
    server = new_follower(migration)
    restart(server, {"acl": {"down_policy": "allow", "tokens": {"default": ""}}})
    eventually(lambda: server.api.get("/v1/agent/self"), f"{server} to start")
    output = refused_move(migration)
    assert "acl.down_policy" in output
    assert f'but "allow" on {server.name}.' in output
    assert f"but not set on {server.name}." in output
    restart(server, {})
    eventually(lambda: server.api.get("/v1/agent/self"), f"{server} to start")


def test_an_entry_that_tribune_would_ignore_stops_the_move(migration: Migration) -> None:
    api = leader(migration.consul_servers).api
    api.put("/v1/config", {"Kind": "service-defaults", "Name": "db", "ExternalSNI": "db.example"})
    planned = one_line(migration.refusal(PAGE.block("plan"), MUST_CHANGE))
    for output in (planned, refused_move(migration)):
        assert 'service-defaults "db"' in output
        assert "ExternalSNI" in output
    api.delete("/v1/config/service-defaults/db")


def test_a_server_that_agents_cannot_connect_to_stops_the_move(migration: Migration) -> None:
    server = new_follower(migration)
    with migration.firewall("to", server.host, "ipproto", "tcp", "dport", "8300"):
        output = refused_move(migration)
    assert f"cannot connect to {server.name} at {server.host}:8300: client-1" in output


def test_a_server_that_agents_cannot_gossip_with_stops_the_move(migration: Migration) -> None:
    server = new_follower(migration)
    source = migration.fleet.clients[0].host
    with migration.firewall("from", source, "to", server.host, "ipproto", "udp"):
        output = refused_move(migration)
    assert f"1 of 7 agents do not answer {server.name} by UDP" in output
    assert output.count("by UDP") == 1


def test_the_trials_leave_no_token_behind(migration: Migration) -> None:
    api = leader(migration.consul_servers).api
    for path in ("/v1/acl/tokens", "/v1/acl/policies"):
        assert "migrate" not in json.dumps(api.get(path))


def test_an_agent_that_the_operator_names_must_answer(migration: Migration) -> None:
    nowhere = " ".join(f"-agent-addr={node.name}=127.0.0.1:1" for node in migration.fleet.clients)
    assert "No client agent could try" in refused_move(migration, nowhere)


def test_a_session_on_an_old_server_stops_the_move(migration: Migration) -> None:
    api = migration.consul_servers[0].api
    session = api.put("/v1/session/create", {"Name": "on-server"})["ID"]
    assert "on-server" in migration.refusal(PAGE.block("run"))
    api.put(f"/v1/session/destroy/{session}")


def test_a_new_server_cannot_have_the_address_of_an_old_one(migration: Migration) -> None:
    flag = f"-server=t4={migration.consul_servers[0].host}"
    assert "another address" in migration.refusal(command("plan", flag))


def test_a_plan_shows_its_findings_although_it_keeps_a_changed_file(migration: Migration) -> None:
    output = migration.refusal(command("plan", "-data-dir=/elsewhere"))
    assert "exists with other content" in output
    assert "Not checked:" in output


def test_a_stop_command_ends_with_the_move(migration: Migration) -> None:
    fifo = migration.fleet.sandbox.directory / "fifo"
    # `cat` ends only when no process of the stop command has the pipe open.
    move = command("run", f"-timeout=1s -stop-command='sleep 600 | sleep 600' >{fifo} 2>&1")
    assert "is still running" in migration.finish(f"mkfifo {fifo}; {move} & cat {fifo}")


def test_a_move_that_has_stopped_nothing_repeats_the_checks(migration: Migration) -> None:
    output = refused_move(migration, "-agent-addr=stranger=127.0.0.1:1")
    assert '-agent-addr names "stranger"' in output


def test_a_move_that_was_interrupted_in_the_gap_says_what_to_do(migration: Migration) -> None:
    stop = 'ssh "$ADDRESS" systemctl disable --now consul'
    twice = f"echo >>stops; [ $(wc -l <stops) -gt 2 ] || {stop}"
    directory = migration.fleet.sandbox.directory
    twice = twice.replace("stops", f"{directory}/stops")
    move = "exec " + command("run", f"-stop-command='{twice}'")
    assert "add -undo" in migration.kill_at(move, "Stopping the leader", signal.SIGINT)
    elsewhere = command("undo", f"-dir={directory}/elsewhere")
    assert "in its own directory" in migration.refusal(elsewhere)
    assert "migrate run -undo" in migration.refusal(EMPTY_SERVERS.block("back"))
    migration.undo_move()


def test_an_undo_needs_no_tribune_until_it_is_asked_to_serve(migration: Migration) -> None:
    migration.kill_at(PAGE.block("run"), "Waiting until")
    migration.finish(command("undo", NO_TRIBUNE))
    # This one only waits until Consul is healthy.
    migration.undo_move()
    migration.move(
        " ".join(f"-server-addr={node.name}={node.host}:8500" for node in migration.consul_servers)
    )
    assert "migrate back" in migration.refusal(command("undo", NO_TRIBUNE))


def test_keys_that_consul_accepted_can_still_be_written(migration: Migration) -> None:
    api = migration.fleet.clients[0].api
    eventually(lambda: api.put("/v1/kv/old/spaced%20", b"2"), "a write")


def test_the_way_back_can_be_given_up_when_consul_is_lost(migration: Migration) -> None:
    migration.start_empty_consul_servers()
    migration.kill_at(EMPTY_SERVERS.block("back"), "Saving")
    assert "A way back is under way" in migration.refusal(PAGE.block("run"))
    migration.kill_at(EMPTY_SERVERS.block("back"), "Joining")
    for server in migration.consul_servers:
        server.kill()
    assert "-force" in migration.refusal(command("back", "-undo"))
    migration.finish(command("back", "-undo -force"))
    eventually(lambda: migration.fleet.clients[0].api.put("/v1/kv/new", b""), "a write")


def test_a_lost_first_token_needs_no_new_servers(migration: Migration) -> None:
    for server in migration.consul_servers:
        config = json.loads((server.config_dir / "agent.json").read_text())
        del config["acl"]["tokens"]["master"]
        server.configure("agent.json", config)
    migration.start_empty_consul_servers()
    anonymous = replace(migration.consul_servers[0].api, token="")
    eventually(lambda: anonymous.put("/v1/acl/bootstrap"), "the first token")
    (index,) = re.findall(r"reset index: (\d+)", migration.refusal(EMPTY_SERVERS.block("back")))
    for server in migration.consul_servers:
        (server.data_dir / "acl-bootstrap-reset").write_text(index)
    migration.go_back()


def test_the_index_of_a_list_does_not_go_back(migration: Migration) -> None:
    client = migration.fleet.clients[0]
    last_write = eventually(lambda: client.api.get("/v1/kv/new"), "a read")[0]["ModifyIndex"]
    for path in ("kv/old/?recurse", "kv/old/spa?keys", "catalog/services", "session/list"):
        assert index_of(client, path) >= last_write, path


def test_without_encryption_no_join_finds_the_empty_servers(sandbox: Sandbox) -> None:
    with running_fleet(sandbox, Program.CONSUL, servers=3, clients=1, is_secure=False) as fleet:
        migration = Migration(fleet)
        migration.start_tribune_servers()
        migration.move()
        api = fleet.clients[0].api
        eventually(lambda: api.put("/v1/kv/kept", b""), "a write")
        path = f"/v1/agent/join/{migration.consul_servers[0].host}"
        with Load(lambda: api.put(path), workers=1, pause_seconds=0.1):
            migration.start_empty_consul_servers()
            migration.go_back()
        eventually(lambda: api.get("/v1/kv/kept"), "a read")


def index_of(node: Node, path: str) -> int:
    headers = {"X-Consul-Token": node.api.token}
    request = urllib.request.Request(f"http://{node.host}:8500/v1/{path}", headers=headers)
    with urllib.request.urlopen(request) as response:
        return int(response.headers["X-Consul-Index"])
