"""Balancers get wildcards and other certificates by DNS-01, from Pebble and with BIND."""

import json
import sys
import time
from pathlib import Path
from typing import Any

import pytest
from authority import Pebble
from balancers import (
    FIRST,
    HOST,
    SECOND,
    handshake,
    keys,
    problems,
    register,
    run,
    settings,
    start,
    wait_for_balancers,
    wait_for_problem,
)
from dns_challenges import WILDCARD, assert_kept_secret, wait_for_cleanup
from name_servers import ALGORITHMS, CHALLENGE, PRIMARY, RESOLVER, Bind, Secondary, dns_block

from harness import (
    Agent,
    Instance,
    Load,
    Sandbox,
    acl_agent,
    dev_agent,
    eventually,
    is_listening,
    secure_cluster,
    tribune_binary,
)


@pytest.fixture
def bind(sandbox: Sandbox) -> Bind:
    return Bind(sandbox)


@pytest.fixture
def pebble(sandbox: Sandbox) -> Pebble:
    return Pebble(sandbox, resolver=RESOLVER)


@pytest.fixture
def agent(sandbox: Sandbox) -> Agent:
    return dev_agent(sandbox)


def validations(pebble: Pebble) -> int:
    return pebble.process.log().count("Pulled a task from the Tasks queue")


def test_two_balancers_share_a_wildcard_and_renew_it_after_the_orderer_is_killed(
    sandbox: Sandbox, agent: Agent, bind: Bind
) -> None:
    # A third of the lifetime is left for the renewal, which includes the expiry of a session.
    lifetime_s = 120
    pebble = Pebble(sandbox, resolver=RESOLVER, certificateValidityPeriod=lifetime_s)
    secondary = Secondary(sandbox, bind, is_behind=False)
    hosts = (HOST, "intranet.example.test")
    register(agent, *hosts)
    acme = {"dns": [bind.block()], "wildcards": [WILDCARD]}
    both = [start(agent, pebble, address, **acme) for address in (FIRST, SECOND)]
    (first,) = {balancer.wait_for_serial(host) for balancer in both for host in hosts}
    assert (pebble.orders(), pebble.certificates()) == (1, 1)
    wait_for_cleanup(agent, bind)
    assert problems(agent) == []

    # The renewal waits for the secondary, so its record is there when its balancer is killed.
    before = [balancer.orders() for balancer in both]
    secondary.is_behind = True
    eventually(bind.values, "the record of the renewal", timeout=lifetime_s)
    orderer, survivor = both if both[0].orders() > before[0] else reversed(both)
    with Load(survivor.serial) as load:
        orderer.process.kill()
        assert (len(bind.values()), validations(pebble)) == (1, 1)
        secondary.is_behind = False
        load.wait_for_result(survivor.wait_for_serial(after=first))
    assert load.failures == []
    assert (pebble.accounts(), pebble.orders(), pebble.certificates()) == (1, 2, 2)
    wait_for_cleanup(agent, bind)
    assert_kept_secret(agent, bind.secret())


def test_the_record_of_a_killed_balancer_is_removed_even_if_nobody_continues_its_order(
    sandbox: Sandbox, agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    bind.replace(CHALLENGE, "TXT", ["foreign"])
    secondary = Secondary(sandbox, bind, is_behind=True)
    start(agent, pebble, SECOND, dns=[bind.block()])
    orderer = start(agent, pebble, FIRST, dns=[bind.block()], wildcards=[WILDCARD])
    wait_for_balancers(agent, 2)
    eventually(lambda: secondary.denials >= 3, "the balancer to wait for its record")
    assert len(bind.values()) == 2

    orderer.process.kill()
    wait_for_cleanup(agent, bind, others=frozenset({"foreign"}))
    assert (pebble.orders(), validations(pebble)) == (1, 0)


def test_tags_order_a_wildcard_and_its_domain_while_another_domain_keeps_http_01(
    sandbox: Sandbox, agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    secondary = Secondary(sandbox, bind, is_behind=True)
    block = settings(pebble, FIRST, dns=[bind.block(domains=["example.test", "other.test"])])
    block["allowed_hosts"] = ["example.test", WILDCARD, "*.plain.test"]
    run(agent, FIRST, block)
    router = "traefik.http.routers.shop"
    Instance(agent, "shop-1").register(
        "shop",
        "traefik.enable=true",
        f"{router}.rule=Host(`{HOST}`) || Host(`shop.plain.test`)",
        f"{router}.tls.certresolver=dns",
        f"{router}.tls.domains[0].main=example.test",
        f"{router}.tls.domains[0].sans={WILDCARD},*.other.test",
    )
    eventually(lambda: len(bind.values()) == 2, "two values at one name")
    secondary.is_behind = False

    hosts = ["example.test", HOST, "shop.plain.test"]
    serials = eventually(lambda: {handshake(FIRST, host, pebble.clients) for host in hosts})
    assert (len(serials), pebble.orders()) == (3, 3)
    assert "Attempting to validate w/ HTTP: http://shop.plain.test" in pebble.process.log()
    ordered = {key.split("/")[-1] for key in keys(agent, "/names/")}
    assert ordered == {"example.test", WILDCARD, "shop.plain.test"}
    wait_for_cleanup(agent, bind)

    # An earlier version ignores a record that it cannot decode, and would order the name again.
    for key in keys(agent, "/names/"):
        assert json.loads(agent.run("kv", "get", key).stdout)["Challenge"] in (None, "http-01")


def test_a_cname_moves_the_record_unless_it_comes_from_a_wildcard(
    agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    target = "delegated.other.test"
    bind.replace(f"_acme-challenge.{HOST}", "CNAME", [f"{target}."])
    bind.replace(WILDCARD, "CNAME", ["lb.plain.test."])
    register(agent, HOST, "blog.example.test")
    balancer = start(agent, pebble, FIRST, dns=[bind.block()])
    for host in (HOST, "blog.example.test"):
        balancer.wait_for_serial(host)
    assert bind.additions(target) == 1
    assert bind.additions("_acme-challenge.blog.example.test") == 1
    wait_for_cleanup(agent, bind, target)


def test_the_record_is_seen_among_more_values_than_fit_into_a_packet(
    agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    others = frozenset(f"{number:043}" for number in range(12))
    bind.replace(CHALLENGE, "TXT", others)
    start(agent, pebble, FIRST, dns=[bind.block()], wildcards=[WILDCARD])
    # Pebble itself does not repeat a query over TCP, so it issues no certificate here.
    eventually(lambda: validations(pebble), "the balancer to ask for a validation")
    wait_for_cleanup(agent, bind, others=others)


def test_bind_accepts_every_algorithm_and_both_forms_of_a_key(
    sandbox: Sandbox, agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    hosts, blocks = [], []
    for algorithm in ALGORITHMS:
        bare_file = sandbox.write(f"{algorithm}.secret", f"\ufeff{bind.secret(algorithm)}\r\n")
        # Users of lego and Traefik write the algorithm with a final dot.
        bare = {"tsig_key_name": algorithm, "tsig_algorithm": f"{algorithm}."}
        forms = {
            "statement": {"tsig_key_file": str(bind.key_file(algorithm))},
            "bare": {"tsig_key_file": str(bare_file), "zone": "example.test", **bare},
        }
        for form, key in forms.items():
            hosts.append(f"{form}-{algorithm}.example.test")
            blocks.append(bind.block(domains=[hosts[-1]], **key))
    register(agent, *hosts)
    balancer = start(agent, pebble, FIRST, dns=blocks)
    assert len({balancer.wait_for_serial(host) for host in hosts}) == len(hosts)
    assert "WARN" not in balancer.process.log()


def test_a_wrong_key_is_reported_and_its_replacement_needs_no_reload(
    sandbox: Sandbox, agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    wrong_secret = bind.secret("hmac-sha512")
    key = bind.key_file().read_text()
    file = sandbox.write("own.key", key.replace(bind.secret(), wrong_secret))
    register(agent, HOST)
    acme = {"dns": [bind.block(tsig_key_file=str(file))], "wildcards": [WILDCARD]}
    balancer = start(agent, pebble, FIRST, "-log-level=trace", **acme)
    wait_for_problem(agent, "the secret of the TSIG key is wrong")
    assert_kept_secret(agent, wrong_secret)

    file.write_text(key)
    balancer.wait_for_serial()
    assert (pebble.orders(), validations(pebble)) == (1, 1)
    wait_for_cleanup(agent, bind)


def test_the_ca_is_not_asked_while_a_name_server_lacks_the_record(
    sandbox: Sandbox, agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    Secondary(sandbox, bind, is_behind=True)
    start(agent, pebble, FIRST, dns=[bind.block(propagation_timeout="1s")], wildcards=[WILDCARD])
    wait_for_problem(agent, "the name server secondary.test lacks the value")
    assert (pebble.orders(), validations(pebble)) == (1, 0)
    wait_for_cleanup(agent, bind)


def write_hook(sandbox: Sandbox, bind: Bind) -> Path:
    """Writes a program in lego's convention, which carelessly prints its secret."""
    script = f"""#!{sys.executable}
import pathlib, sys, dns.query, dns.tsig, dns.update
action, name, value = sys.argv[1:]
secret = pathlib.Path("{bind.key_file()}").read_text().split('"')[3]
print(secret)
update = dns.update.UpdateMessage("example.test", keyring=dns.tsig.Key("hmac-sha256", secret))
if action == "present":
    update.add(name, 1, "TXT", value)
elif action == "cleanup":
    update.delete(name, "TXT", value)
sys.exit(dns.query.tcp(update, "{PRIMARY}").rcode())
"""
    hook = sandbox.write("hook", script)
    hook.chmod(0o700)
    return hook


def test_a_program_publishes_the_record_and_a_delay_replaces_the_check(
    sandbox: Sandbox, agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    secondary = Secondary(sandbox, bind, is_behind=True)
    delay_s = 3
    block = dns_block("exec", command=[str(write_hook(sandbox, bind))])
    block |= {"check_propagation": False, "propagation_delay": f"{delay_s}s"}
    register(agent, HOST)
    started = time.monotonic()
    balancer = start(agent, pebble, FIRST, "-log-level=trace", dns=[block], wildcards=[WILDCARD])
    balancer.wait_for_serial()
    assert time.monotonic() - started >= delay_s
    assert (secondary.denials, bind.additions()) == (0, 1)
    wait_for_cleanup(agent, bind)
    assert_kept_secret(agent, bind.secret())


def test_a_certificate_does_not_wait_for_the_removal_of_its_record(
    sandbox: Sandbox, agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    gate = sandbox.directory / "may-clean-up"
    script = f'until [ "$1" = present ] || [ -e {gate} ]; do sleep 0.1; done; exec "$0" "$@"'
    block = dns_block("exec", command=["sh", "-c", script, str(write_hook(sandbox, bind))])
    register(agent, HOST)
    start(agent, pebble, FIRST, dns=[block], wildcards=[WILDCARD]).wait_for_serial()
    assert bind.values() != set()
    gate.touch()
    wait_for_cleanup(agent, bind)


def test_a_record_that_a_program_adds_after_its_balancer_was_killed_is_removed(
    sandbox: Sandbox, agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    started, gate = sandbox.directory / "started", sandbox.directory / "may-add"
    wait = f"touch {started}; until [ -e {gate} ]; do sleep 0.1; done"
    # The program would die if it wrote to the pipe of the killed balancer.
    script = f'if [ "$1" = present ]; then {wait}; fi; exec "$0" "$@" > /dev/null'
    block = dns_block("exec", command=["sh", "-c", script, str(write_hook(sandbox, bind))])
    sandbox.callback(gate.touch)
    start(agent, pebble, SECOND, dns=[block])
    orderer = start(agent, pebble, FIRST, dns=[block], wildcards=[WILDCARD])
    eventually(started.exists, "the program to start")
    orderer.process.kill()

    (key,) = keys(agent, "/dns-records/")

    def listed() -> dict[str, Any]:
        return json.loads(agent.run("kv", "get", key).stdout)

    retry_ms = eventually(lambda: listed()["RetryMs"], "the first removal")
    gate.touch()
    eventually(bind.values, "the late record")
    assert 0 < retry_ms / 1000 - time.time() < 150
    # Skip the rest of the program's time limit.
    agent.run("kv", "put", key, json.dumps(listed() | {"RetryMs": 1, "ProgramEndMs": 1}))
    wait_for_cleanup(agent, bind)


def test_a_warning_names_the_record_of_a_dns_block_that_was_removed(
    sandbox: Sandbox, agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    secondary = Secondary(sandbox, bind, is_behind=True)
    orderer = start(agent, pebble, FIRST, dns=[bind.block()], wildcards=[WILDCARD])
    eventually(lambda: secondary.denials, "the balancer to wait for its record")
    orderer.process.stop()
    (value,), (key,) = bind.values(), keys(agent, "/dns-records/")

    log = start(agent, pebble, FIRST).process.log
    eventually(lambda: "no dns block covers" in log(), "the warning")
    (warning,) = [line for line in log().splitlines() if "no dns block covers" in line]
    assert all(part in warning for part in ("WARN", CHALLENGE, value, key)), warning


def test_a_typo_in_the_token_file_stops_no_order(
    sandbox: Sandbox, bind: Bind, pebble: Pebble
) -> None:
    agent = acl_agent(sandbox)
    register(agent, HOST)
    sandbox.write("lb.token", agent.api.token)
    balancer = start(agent, pebble, FIRST, "-token-file=lb.token", dns=[bind.block()])
    balancer.wait_for_serial()

    sandbox.write("lb.token", "a-typo")
    eventually(lambda: "does not know the new token" in balancer.process.log(), "the warning")
    register(agent, "new.example.test")
    eventually(lambda: pebble.certificates() == 2, "the certificate of the new host")


def test_a_record_that_the_ca_does_not_find_fails_the_order(
    agent: Agent, bind: Bind, pebble: Pebble
) -> None:
    block = dns_block("exec", command=["true"], check_propagation=False)
    start(agent, pebble, FIRST, dns=[block], wildcards=[WILDCARD])
    assert wait_for_problem(agent, "cannot validate the name by dns-01")
    assert pebble.orders() == 2
    wait_for_cleanup(agent, bind)


def test_an_agent_reads_repeated_blocks_and_has_its_wildcard_without_servers(
    sandbox: Sandbox, bind: Bind, pebble: Pebble
) -> None:
    config = sandbox.write(
        "door.hcl",
        f"""load_balancer {{
          listen_https = "{FIRST}:443"
          routes = [{{ host = "{WILDCARD}", service = "shop" }}]
          acme {{
            accept_terms = true
            directory = "{pebble.directory}"
            ca_file = "{pebble.ca_file}"
            dns {{
              domains = ["other.test"]
              provider = "exec"
              command = ["false"]
              resolvers = ["{PRIMARY}"]
            }}
            dns {{
              domains = ["example.test"]
              provider = "rfc2136"
              server = "{PRIMARY}"
              tsig_key_file = "{bind.key_file()}"
              resolvers = ["{PRIMARY}"]
            }}
          }}
        }}""",
    )
    cluster = secure_cluster(sandbox, f"-config-file={config}")
    cluster.client.run("acl", "set-agent-token", "agent", cluster.client.api.token)
    serial = eventually(lambda: handshake(FIRST, HOST, pebble.clients), "a certificate")
    eventually(lambda: list(sandbox.directory.glob("**/acme/*/[*].example.test")), "its copy")

    cluster.server.process.kill()
    cluster.client.process.kill()
    cluster.client.process.start()
    cluster.client.process.wait_until(lambda: is_listening(443, FIRST), "the balancer to listen")
    assert handshake(FIRST, "blog.example.test", pebble.clients) == serial


@pytest.mark.parametrize(
    ("provider", "key", "explanation"),
    [
        ("cloudflare", "token_file", "must contain only the API token"),
        ("route53", "credentials_file", "needs a [default] section"),
        ("gcloud", "credentials_file", "is not a JSON key file"),
        ("rfc2136", "tsig_key_file", "must contain one key statement"),
    ],
)
def test_validate_refuses_a_malformed_secret_without_quoting_it(
    sandbox: Sandbox, provider: str, key: str, explanation: str
) -> None:
    block = dns_block(provider, **{key: str(sandbox.write("secret", "TOKEN = hush-hush\n"))})
    if provider == "rfc2136":
        block["server"] = PRIMARY
    balancer = {
        "listen_https": f"{FIRST}:443",
        "routes": [{"host": HOST, "service": "shop"}],
        "acme": {"accept_terms": True, "directory": "https://127.0.0.1:1/dir", "dns": [block]},
    }
    file = sandbox.write("lb.json", json.dumps({"load_balancer": [balancer]}))
    result = sandbox.run(tribune_binary(), "validate", file, check=False)
    output = result.stdout + result.stderr
    assert result.returncode != 0
    assert explanation in output and "hush" not in output
