"""The control: an undisturbed Consul fleet passes the checks that a move must pass."""

from dataclasses import replace

from fleet import Fleet


def test_the_fleet_denies_by_default(consul_fleet: Fleet) -> None:
    for client in consul_fleet.clients:
        assert client.api.put("/v1/kv/private", b"1")
        assert replace(client.api, token="").status("/v1/kv/private") == 403
