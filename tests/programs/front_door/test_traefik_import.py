"""Balancers take over the certificates in Traefik's acme.json, so a switch needs no order."""

import base64
import json
import ssl
from pathlib import Path
from typing import Any

from authority import Pebble, self_signed
from balancers import (
    FIRST,
    HOST,
    SECOND,
    handshake,
    keys,
    problems,
    register,
    start,
    wait_for_balancers,
)
from cryptography import x509
from dns_challenges import WILDCARD, assert_kept_secret, run_lego
from name_servers import RESOLVER, Bind

from harness import Sandbox, dev_agent, eventually

DEEP_HOSTS = ("a.eu.example.test", "b.eu.example.test")


def order_with_lego(sandbox: Sandbox, pebble: Pebble, bind: Bind, key: str, *names: str) -> Path:
    """Traefik orders through lego, so this gives keys and chains in Traefik's formats."""
    env = {
        "RFC2136_NAMESERVER": RESOLVER,
        "RFC2136_TSIG_KEY": "hmac-sha256",
        "RFC2136_TSIG_ALGORITHM": "hmac-sha256.",
        "RFC2136_TSIG_SECRET": bind.secret(),
        "RFC2136_SEQUENCE_INTERVAL": "1",
    }
    domains = [f"--domains={name}" for name in names]
    run_lego(sandbox, pebble, "rfc2136", env, f"--key-type={key}", *domains)
    return sandbox.directory / f"lego/certificates/{names[0].replace('*', '_')}.crt"


def resolver(account_url: str, chain_file: Path, *names: str) -> dict[str, Any]:
    certificate = {
        "domain": {"main": names[0], "sans": names[1:]},
        "certificate": base64.b64encode(chain_file.read_bytes()).decode(),
        "key": base64.b64encode(chain_file.with_suffix(".key").read_bytes()).decode(),
        "Store": "default",
    }
    registration = {"body": {"status": "valid"}, "uri": account_url}
    account = {"Email": "ops@example.test", "Registration": registration, "KeyType": "4096"}
    return {"Account": account, "Certificates": [certificate]}


def write_roots(sandbox: Sandbox, pebble: Pebble) -> Path:
    """Pebble's own HTTPS certificate does not come from the root with which it signs."""
    (root,) = pebble.clients.get_ca_certs(binary_form=True)
    return sandbox.write("roots.pem", pebble.ca_file.read_text() + ssl.DER_cert_to_PEM_cert(root))


def serial_of(chain_file: Path) -> int:
    return x509.load_pem_x509_certificate(chain_file.read_bytes()).serial_number


def test_a_switch_needs_no_order_and_a_renewal_outlasts_the_file(sandbox: Sandbox) -> None:
    agent, bind, pebble = dev_agent(sandbox), Bind(sandbox), Pebble(sandbox, resolver=RESOLVER)
    wildcard = order_with_lego(sandbox, pebble, bind, "rsa2048", WILDCARD)
    deep = order_with_lego(sandbox, pebble, bind, "ec256", *DEEP_HOSTS)
    self_signed(sandbox, "staging", f"DNS:{HOST}", days=9000)
    account = pebble.directory.replace("/dir", "/my-account/1")
    # The last two resolvers have been switched to another CA since they got their certificates.
    resolvers = {
        "dns": resolver(account, wildcard, WILDCARD),
        "unused": {"Account": None, "Certificates": None},
        "now-staging": resolver("https://staging.test/1", deep, *DEEP_HOSTS),
        "was-staging": resolver(account, sandbox.directory / "staging.pem", HOST),
    }
    text = "\ufeff" + json.dumps(resolvers, indent=2).replace("\n", "\r\n")
    file = sandbox.write("acme.json", text)
    expected = {HOST: serial_of(wildcard), **dict.fromkeys(DEEP_HOSTS, serial_of(deep))}

    register(agent, *expected)
    files = {"import_traefik_file": str(file), "ca_file": str(write_roots(sandbox, pebble))}
    importer = start(agent, pebble, FIRST, dns=[bind.block()], **files)
    served = {host: int(handshake(FIRST, host, pebble.clients), 16) for host in expected}
    assert served == expected
    eventually(lambda: "the cluster has the certificates" in importer.process.log(), "the import")
    (warning,) = [line for line in importer.process.log().splitlines() if "not trusted" in line]
    assert HOST in warning and "staging" in warning
    other = start(agent, pebble, SECOND, dns=[bind.block()])
    assert {host: int(other.wait_for_serial(host), 16) for host in expected} == expected
    assert (pebble.orders(), problems(agent), keys(agent, "/ledger")) == (2, [], [])
    routes = eventually(lambda: agent.run("lb", "routes"), "the first report of a balancer")
    assert WILDCARD in routes.stdout

    # Each name of an imported certificate is renewed by itself.
    renewed_host, kept_host = DEEP_HOSTS
    old = importer.serial(renewed_host)
    agent.run("kv", "delete", *keys(agent, f"/names/{renewed_host}"))
    new = importer.wait_for_serial(renewed_host, after=old)
    importer.process.stop()
    importer.process.start()
    eventually(lambda: importer.process.log().count("the cluster has the certificates") == 2)
    for balancer in (importer, other):
        assert balancer.wait_for_serial(renewed_host, after=old) == new
        assert balancer.serial(kept_host) == old
    assert pebble.orders() == 3
    assert file.read_bytes() == text.encode()
    assert_kept_secret(agent, bind.secret())


def test_a_file_without_certificates_is_not_reported_as_imported(sandbox: Sandbox) -> None:
    empty = str(sandbox.write("acme.json", ""))
    importer = start(dev_agent(sandbox), Pebble(sandbox), FIRST, import_traefik_file=empty)
    eventually(lambda: "has no certificate that can" in importer.process.log(), "the warning")
    assert "the cluster has the certificates" not in importer.process.log()


def test_a_ca_file_without_a_certificate_is_named_at_the_start(sandbox: Sandbox) -> None:
    agent, pebble = dev_agent(sandbox), Pebble(sandbox)
    warning = "acme.ca_file contains no certificate"
    mistaken = start(agent, pebble, FIRST, ca_file=str(pebble.key_file))
    eventually(lambda: warning in mistaken.process.log(), "the warning")
    correct = start(agent, pebble, SECOND)
    wait_for_balancers(agent, 2)
    assert warning not in correct.process.log()
