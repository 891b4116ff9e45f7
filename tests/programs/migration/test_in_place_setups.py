"""Single servers as people have them move in place, or are refused while Consul still serves."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from fleet import Fleet, new_gossip_key, running_fleet
from in_place import PAGE, InPlace
from node import Node, Program

from harness import Sandbox, eventually, tribune_binary

NOBODY = 65534


@pytest.fixture
def operator(sandbox: Sandbox) -> Iterator[InPlace]:
    with running_fleet(sandbox, Program.CONSUL, servers=1, clients=0) as fleet:
        operator = InPlace(fleet)
        operator.wait_for_consul()
        yield operator


@pytest.fixture
def server(operator: InPlace) -> Node:
    return operator.fleet.servers[0]


@pytest.fixture
def unprivileged_operator() -> Iterator[InPlace]:
    """Runs Consul as a user without any rights, on a small disk of its own."""
    if Path("/proc/self/uid_map").read_text().split()[2] == "1":
        pytest.skip("this namespace has only one user")
    with tempfile.TemporaryDirectory() as name, Sandbox(Path(name)) as sandbox:
        sandbox.directory.chmod(0o755)
        shutil.copy(tribune_binary(), sandbox.directory / "tribune")
        shutil.copy(str(shutil.which("consul")), sandbox.directory / "consul")
        fleet = Fleet(sandbox, is_secure=False)
        (server,) = fleet.servers = fleet.new_servers(Program.CONSUL, "server", 1)
        server.user = NOBODY
        server.data_dir.mkdir()
        options = f"size=64m,uid={NOBODY},gid={NOBODY}"
        sandbox.run("mount", "-t", "tmpfs", "-o", options, "none", server.data_dir)
        sandbox.callback(sandbox.run, "umount", "-l", server.data_dir)
        server.start()
        operator = InPlace(fleet)
        operator.wait_for_consul()
        yield operator


def test_all_files_belong_to_consuls_user(unprivileged_operator: InPlace) -> None:
    operator = unprivileged_operator
    data_dir = operator.fleet.servers[0].data_dir
    operator.move()
    operator.go_back()
    assert {path.lstat().st_uid for path in data_dir.rglob("*")} == {NOBODY}


def test_a_unit_that_may_not_open_its_port_is_noticed_in_time(
    unprivileged_operator: InPlace,
) -> None:
    operator = unprivileged_operator
    server = operator.fleet.servers[0]
    server.configure("dns.json", {"ports": {"dns": 53}})
    output = operator.finish(operator.command("run", "-force"), expected_status=1)
    assert f"may not listen on {server.host}:53" in output
    assert "has stopped no server" in output


def test_a_full_disk_stops_the_move_but_not_its_undo(unprivileged_operator: InPlace) -> None:
    operator = unprivileged_operator
    server = operator.fleet.servers[0]
    filler = server.data_dir / "filler"
    fill_disk(filler, free_bytes=3 << 20)
    assert "No space left" in operator.finish(operator.command("plan"), expected_status=2)
    filler.unlink()

    operator.kill_at(operator.command("run"), "Restoring the data")
    fill_disk(filler, free_bytes=0)
    operator.finish(PAGE.block("undo"))
    operator.expect(Program.CONSUL)


@pytest.mark.parametrize(
    ("settings", "what"),
    [
        ({"node_name": "renamed"}, "node name"),
        ({"datacenter": "dc2"}, "datacenter"),
        ({"ports": {"serf_lan": 8401}}, "gossip address"),
        ({"encrypt": new_gossip_key(), "disable_keyring_file": True}, "gossip key"),
    ],
)
def test_files_that_were_edited_after_the_start_are_refused(
    operator: InPlace, server: Node, settings: dict[str, Any], what: str
) -> None:
    server.configure("edited.json", settings)
    output = operator.finish(operator.command("run", "-force"), expected_status=1)
    assert f"would give it another {what}" in " ".join(output.split())
    operator.expect(Program.CONSUL)


@pytest.mark.parametrize(
    ("unit_property", "expected"),
    [
        ("RequiredBy=vault.service", "vault.service"),
        ("ExecStop={ path=/usr/bin/consul ; argv[]=/usr/bin/consul leave }", "ExecStop="),
    ],
)
def test_a_unit_that_would_stop_other_programs_is_refused(
    operator: InPlace, server: Node, unit_property: str, expected: str
) -> None:
    operator.unit(server, Program.CONSUL).property = unit_property
    assert expected in operator.finish(operator.command("plan"), expected_status=2)


def test_auth_methods_that_consuls_snapshots_lack_are_refused(
    operator: InPlace, server: Node
) -> None:
    key = server.sandbox.directory / "dc1-server-consul-0-key.pem"
    public_key = server.sandbox.run("openssl", "pkey", "-pubout", "-in", key).stdout
    for name in ("first", "second"):
        config = {"JWTValidationPubKeys": [public_key]}
        server.api.put("/v1/acl/auth-method", {"Name": name, "Type": "jwt", "Config": config})
    output = operator.finish(operator.command("plan"), expected_status=2)
    assert "next restart: second." in " ".join(output.split())


def test_a_server_with_a_history_moves_and_returns(operator: InPlace, server: Node) -> None:
    """Its port has changed, its log is behind a link, and it has an empty snapshot directory."""
    operator.control(server.host, ["stop", "consul"])
    server.configure("port.json", {"ports": {"server": 8400}})
    elsewhere = server.data_dir.with_name("fast-disk")
    (server.data_dir / "raft").rename(elsewhere)
    (server.data_dir / "raft").symlink_to(elsewhere)
    (elsewhere / "snapshots/2-3-4").mkdir()
    operator.control(server.host, ["start", "consul"])
    operator.expect(Program.CONSUL)
    eventually(lambda: server.api.get("/v1/operator/autopilot/health"), "a healthy server")

    operator.finish(operator.command("run"))
    operator.expect(Program.TRIBUNE)
    operator.go_back()


def test_a_token_that_was_set_after_the_move_returns_to_consul(
    operator: InPlace, server: Node
) -> None:
    operator.move()
    token = server.api.create_token(rules='key "seen" { policy = "read" }')
    server.api.put("/v1/agent/token/default", {"Token": token["SecretID"]})
    operator.go_back()
    anonymous = replace(server.api, token="")
    assert anonymous.get("/v1/acl/token/self")["AccessorID"] == token["AccessorID"]


def test_recover_finds_the_files_of_a_server_that_has_moved(
    operator: InPlace, server: Node
) -> None:
    operator.move()
    operator.control(server.host, ["stop", "tribune"])
    result = server.run("recover", f"-data-dir={server.data_dir}", check=False)
    assert server.name in result.stdout, result.stderr


def fill_disk(file: Path, free_bytes: int) -> None:
    with pytest.raises(OSError, match="No space left"):
        file.write_bytes(bytes(shutil.disk_usage(file.parent).total + 1))
    os.truncate(file, file.stat().st_size - free_bytes)
