"""What an operator sees of a front door whose routes do not work."""

import fcntl
import json
import re
import signal
import subprocess
import sys
import termios
from typing import Any

from balancers import FIRST, HOST, SECOND, register

from harness import (
    Agent,
    Instance,
    Process,
    acl_agent,
    dev_agent,
    eventually,
    fetch,
    is_listening,
    tribune_binary,
)

STATUS_PORT = 9090
STATUS_FLAG = f"-status-listen=127.0.0.1:{STATUS_PORT}"
READ = 'service_prefix "" { policy = "read" }\nnode_prefix "" { policy = "read" }\n'
REPORT = """
key_prefix "tribune/certificate-reports/" { policy = "write" }
session_prefix "" { policy = "write" }
"""
PROMETHEUS = '-hcl=telemetry { prometheus_retention_time = "1m", disable_hostname = true }'


def from_tags(address: str, **settings: Any) -> dict[str, Any]:
    return {"listen": f"{address}:80", "routes_from_tags": True, **settings}


def config_flag(sandbox, block: dict[str, Any]) -> str:
    file = sandbox.write(f"{block['listen']}.json", json.dumps({"load_balancer": [block]}))
    return f"-config-file={file}"


def start(agent: Agent, block: dict[str, Any], *flags: str) -> Process:
    address = block["listen"].removesuffix(":80")
    process = agent.spawn(f"lb-{address}", "lb", config_flag(agent.sandbox, block), *flags)
    process.wait_until(lambda: is_listening(80, address), "the balancer to listen")
    return process


def wait_for_problems(agent: Agent, *ids: str) -> list[dict[str, Any]]:
    def current() -> list[dict[str, Any]]:
        found = json.loads(agent.run("status", "-format=json", check=False).stdout)["Problems"]
        return [problem for problem in found or [] if problem["Kind"].startswith("balancer-")]

    eventually(lambda: tuple(it["ID"] for it in current()) == ids, f"the problems {ids}")
    return current()


def is_full(pipe: Any) -> bool:
    """A pipe holds 16 pages, which need not be filled completely."""
    waiting = int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)
    return waiting > fcntl.fcntl(pipe, fcntl.F_GETPIPE_SZ) * 3 // 4


def gauge(name: str) -> float:
    metrics = fetch(STATUS_PORT, "/metrics").text
    (value,) = re.findall(rf"^tribune_load_balancer_{name}{{.*}} (.*)", metrics, re.MULTILINE)
    return float(value)


def test_an_agent_reports_that_its_dns_token_is_refused_until_it_gets_another(sandbox):
    agent = acl_agent(sandbox, config_flag(sandbox, from_tags(FIRST)), PROMETHEUS)
    agent.api.put("/v1/agent/token/agent", {"Token": agent.api.token})
    token = agent.api.create_token(rules=READ)
    agent.api.put("/v1/agent/token/dns", {"Token": token["SecretID"]})
    register(agent, HOST)
    eventually(lambda: fetch(80, host=FIRST, headers={"Host": HOST}).status == 200, "the route")
    assert agent.api.metric("load_balancer.failing") == 0

    agent.api.delete(f"/v1/acl/token/{token['AccessorID']}")
    (problem,) = wait_for_problems(agent, f"balancer-failing/node1/{FIRST}:80")
    assert problem["Severity"] == "critical"
    assert "the dns token" in problem["Cause"]
    assert agent.api.metric("load_balancer.failing") == 1

    agent.api.put("/v1/agent/token/dns", {"Token": agent.api.token})
    wait_for_problems(agent)


def test_a_token_that_reads_nothing_is_reported_and_a_deleted_one_is_in_the_metrics(sandbox):
    agent = acl_agent(sandbox)
    register(agent, HOST)
    blind, deleted = (agent.api.create_token(rules=rules) for rules in (REPORT, READ))
    start(agent, from_tags(FIRST), f"-token={blind['SecretID']}")
    route = {"host": HOST, "service": "shop", "allow": ["127.0.0.0/8"]}
    fixed = {"listen": f"{SECOND}:80", "routes": [route]}
    start(agent, fixed, f"-token={deleted['SecretID']}", STATUS_FLAG)
    eventually(lambda: is_listening(STATUS_PORT) and gauge("failing") == 0, "the instances")

    agent.api.delete(f"/v1/acl/token/{deleted['AccessorID']}")
    # The balancer's blocking query returns with the next change.
    agent.api.register("shop", 1, ID="shop-2")
    eventually(lambda: gauge("failing") == 1, "the refusal")
    (problem,) = wait_for_problems(agent, f"balancer-failing/node1/{FIRST}:80")
    assert "needs service:read and node:read" in problem["Cause"]


def test_refused_tags_are_a_warning_unless_their_service_may_have_no_host(sandbox):
    agent = dev_agent(sandbox)
    block = from_tags(FIRST, allowed_hosts={"shop": [HOST]})
    balancer = start(agent, block, STATUS_FLAG)
    agent.api.register("private", 1, Tags=["urlprefix-private.test/"])
    agent.api.register("shop", 1, Tags=[f"urlprefix-{HOST}/ auth=nope", "urlprefix-other.test/"])

    (problem,) = wait_for_problems(agent, "balancer-tags/shop")
    assert problem["Severity"] == "warning"
    assert problem["Command"] == "tribune lb routes -node=dev"
    assert [gauge(name) for name in ("failing", "closed_routes", "refused_tags")] == [0, 1, 2]
    assert balancer.stop() == 0
    assert agent.api.status("/v1/kv/tribune/certificate-reports/?keys") == 404


def test_a_missing_permission_for_the_mesh_is_named(sandbox):
    agent = acl_agent(sandbox)
    token = agent.api.create_token(rules=READ + REPORT)["SecretID"]
    routes = [{"service": "api", "mesh": True}]
    block = {"listen": f"{FIRST}:80", "mesh_service": "edge", "routes": routes}
    start(agent, {**block, "show_error_details": True}, f"-token={token}", STATUS_FLAG)

    cause = 'service:write on mesh_service "edge"'
    (problem,) = wait_for_problems(agent, f"balancer-failing/node1/{FIRST}:80")
    assert cause in problem["Cause"]
    response = fetch(80, host=FIRST)
    assert (response.status, "service:write on mesh_service" in response.text) == (503, True)
    at = f"-status-addr=127.0.0.1:{STATUS_PORT}"
    assert cause in agent.run("lb", "routes", at, check=False).stdout
    why = agent.run("why", "url", at, "http://api.test/", check=False)
    assert (why.returncode, cause in why.stdout) == (1, True)


def test_why_connection_goes_on_to_the_intention_of_a_caller_without_a_sidecar(sandbox):
    agent = acl_agent(sandbox)
    agent.api.register("api", Instance(agent, "api-1").port, Connect={"SidecarService": {}})
    agent.spawn("sidecar", "connect", "proxy", "-sidecar-for=api")

    def why() -> str:
        result = agent.run("why", "connection", "edge", "api", check=False)
        assert result.returncode == 2, result.stderr
        assert "edge has no sidecar" in result.stdout
        return result.stdout

    eventually(lambda: "intention create -replace edge api" in why(), "the missing intention")
    agent.run("intention", "create", "edge", "api")
    assert why().endswith('Only a load balancer with mesh_service = "edge" can call api\n')


def test_the_debug_archive_has_the_routes_without_their_secrets(sandbox):
    agent = dev_agent(sandbox, config_flag(sandbox, from_tags(FIRST)))
    tags = [
        "traefik.enable=true",
        f"traefik.http.routers.shop.rule=Host(`{HOST}`)",
        "traefik.http.routers.shop.middlewares=key",
        "traefik.http.middlewares.key.headers.customrequestheaders.X-Key=SECRET",
        "urlprefix-old.test/ redirect=301,https://new.test/SECRET?key=SECRET",
    ]
    agent.api.register("shop", 1, Tags=tags)
    eventually(lambda: HOST in agent.run("lb", "routes").stdout, "the routes")

    agent.run("debug", "-capture=agent", "-archive=false", "-output=debug")
    text = (sandbox.directory / "debug/routes.json").read_text()
    (table,) = json.loads(text)
    assert sorted(route["Hosts"] for route in table["Routes"]) == [["old.test"], [HOST]]
    assert "SECRET" not in text


def test_a_balancer_whose_output_is_not_read_follows_the_catalog_and_stops(sandbox):
    agent = dev_agent(sandbox)
    register(agent, HOST)
    config = config_flag(sandbox, from_tags(FIRST, access_log={"path": "-"}))
    command = [tribune_binary(), "lb", f"-http-addr={agent.api.host}:{agent.api.port}", config]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    balancer = sandbox.enter_context(subprocess.Popen(command, **output))
    sandbox.callback(balancer.kill)

    def status(host: str, path: str = "/") -> int:
        return fetch(80, path, host=FIRST, headers={"Host": host}).status

    eventually(lambda: is_listening(80, FIRST) and status(HOST) == 200, "the first route")
    # These lines of the access log are more than a pipe holds.
    for _ in range(200):
        status(HOST, "/" + "x" * 1500)
    eventually(lambda: is_full(balancer.stdout), "a full pipe")
    config_flag(sandbox, from_tags(FIRST, no_such_key=1))
    balancer.send_signal(signal.SIGHUP)

    Instance(agent, "blog-1").register("blog", f"urlprefix-second.{HOST}/")
    eventually(lambda: status("second." + HOST) == 200, "a new route")
    balancer.terminate()
    assert balancer.wait(timeout=30) == 0
