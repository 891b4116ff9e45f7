"""Starts the proxies that are compared, each with an application of its own."""

import os
from dataclasses import dataclass
from typing import Any, Literal

from application import Application
from script import DEAD_PEER_SECONDS, REQUEST_TIMEOUT_SECONDS, Service

from harness import Agent, Process, Sandbox, connect_envoy, free_port

Program = Literal["tribune", "haproxy", "envoy"]

# No script waits for a timeout of this length, so a busy machine does not change the result.
_LONG_SECONDS = 60

# Tribune's timeouts, in seconds.
_TIMEOUTS = {
    "dead_peer_timeout": DEAD_PEER_SECONDS,
    # A client's close reaches an application with HTTP/2 only after this.
    "half_close_timeout": 8,
    "continue_timeout": _LONG_SECONDS,
    "instance_idle_timeout": _LONG_SECONDS,
}
if os.environ.get("DIFFERENTIAL_DEFAULT_TIMEOUTS"):
    _TIMEOUTS = {}


@dataclass(frozen=True)
class Proxy:
    """A balancer, or a caller's sidecar with its upstreams' sidecars."""

    program: Program
    application: Application
    ports: dict[Service, int]


def routed_balancer_config(port: int) -> str:
    """Only a balancer in an agent has routes."""
    return f"""load_balancer {{
      service = "lb-http"
      listen = "127.0.0.1:{port}"
      routes = [{{ path = "/admin", service = "lb-admin" }}]
      connect_timeout = "{_LONG_SECONDS}s"
      allow_on_server = true
    }}"""


def start_lb(agent: Agent, routed_port: int) -> Proxy:
    """The agent must have `routed_balancer_config`."""
    application = Application()
    first, second = application.http_ports
    agent.api.register("lb-http", first)
    agent.api.register("lb-admin", second)
    agent.api.register("lb-tcp", application.tcp_port)
    agent.api.register("lb-mixed", first, ID="lb-mixed-up")
    agent.api.register("lb-mixed", free_port(), ID="lb-mixed-down")
    flags = [f"-{name.replace('_', '-')}={seconds}s" for name, seconds in _TIMEOUTS.items()]
    flags.append(f"-connect-timeout={_LONG_SECONDS}s")
    ports: dict[Service, int] = {"http": free_port(), "tcp": free_port(), "mixed": free_port()}
    for service, port in ports.items():
        protocol = "tcp" if service == "tcp" else "http"
        arguments = (f"-service=lb-{service}", f"-protocol={protocol}", f"-listen=127.0.0.1:{port}")
        agent.spawn(f"lb-{service}", "lb", *arguments, *flags).wait_for_ports(port)
    return Proxy("tribune", application, {**ports, "grpc": ports["http"], "routed": routed_port})


_HAPROXY_CONFIG = """
global
  nbthread 1
  maxconn 2000
  expose-experimental-directives
  tune.bufsize 65536
  tune.h2.max-concurrent-streams 1024
defaults
  mode http
  option abortonclose
  option http-no-delay
  timeout connect {long}s
  timeout client {long}s
  timeout server {long}s
  retries 0
frontend http
  bind 127.0.0.1:{http}
  use_backend grpc if {{ req.hdr(content-type) -m beg application/grpc }}
  default_backend first
frontend routed
  bind 127.0.0.1:{routed}
  http-request set-var(txn.target) pathq
  http-request normalize-uri percent-decode-unreserved
  http-request normalize-uri path-strip-dot
  http-request normalize-uri path-strip-dotdot full
  http-request normalize-uri path-merge-slashes
  http-request set-var(txn.path) path
  http-request set-pathq %[var(txn.target)]
  use_backend second if {{ var(txn.path) -m beg /admin }}
  default_backend first
backend first
  server first 127.0.0.1:{first}
backend second
  server second 127.0.0.1:{second}
backend grpc
  server first 127.0.0.1:{first} proto h2
listen mixed
  bind 127.0.0.1:{mixed}
  balance roundrobin
  retries 2
  option redispatch 1
  server up 127.0.0.1:{first}
  server down 127.0.0.1:{down}
listen tcp
  mode tcp
  no option abortonclose
  bind 127.0.0.1:{tcp}
  server tcp 127.0.0.1:{tcp_instance}
"""


def start_haproxy(sandbox: Sandbox) -> Proxy:
    application = Application()
    services: tuple[Service, ...] = ("http", "tcp", "mixed", "routed")
    ports = {service: free_port() for service in services}
    config = _HAPROXY_CONFIG.format(
        long=_LONG_SECONDS,
        first=application.http_ports[0],
        second=application.http_ports[1],
        tcp_instance=application.tcp_port,
        down=free_port(),
        **{str(service): port for service, port in ports.items()},
    )
    path = sandbox.write(f"haproxy-{ports['http']}.cfg", config)
    sandbox.start("haproxy", "haproxy", "-db", "-f", path).wait_for_ports(*ports.values())
    return Proxy("haproxy", application, {**ports, "grpc": ports["http"]})


def start_mesh(agent: Agent, program: Program, prefix: str) -> Proxy:
    """Starts a sidecar for the caller and for each instance. `prefix` starts each name."""
    application = Application()
    first, second = application.http_ports
    instances: dict[Service, tuple[int, ...]] = {
        "http": (first,),
        "http2": (first,),
        "grpc": (first,),
        "tcp": (application.tcp_port,),
        "mixed": (first, second),
    }
    ports = {service: free_port() for service in instances}
    sidecars = {}
    for service, application_ports in instances.items():
        name = f"{prefix}-{service}"
        _write_entries(agent, name, service)
        for index, port in enumerate(application_ports):
            sidecars[f"{name}-{index}"] = _register(agent, name, f"{name}-{index}", port, [])
    upstreams = [
        {
            "DestinationName": f"{prefix}-{service}",
            "LocalBindPort": port,
            # An ejection would carry over from one script to the next.
            "Config": {"passive_health_check": {"max_failures": 1_000_000}},
        }
        for service, port in ports.items()
    ]
    caller = f"{prefix}-caller"
    sidecars[caller] = _register(agent, caller, caller, free_port(), upstreams)
    processes = [_start_sidecar(agent, program, instance) for instance in sidecars]
    for process, port in zip(processes, sidecars.values(), strict=True):
        process.wait_for_ports(port)
    processes[-1].wait_for_ports(*ports.values())
    return Proxy(program, application, ports)


def _write_entries(agent: Agent, name: str, service: Service) -> None:
    api = agent.api
    api.write_entry("service-defaults", name, Protocol="http" if service == "mixed" else service)
    api.write_entry("service-resolver", name, ConnectTimeout=f"{_LONG_SECONDS}s")
    if service == "tcp":
        return
    timeout = {"RequestTimeout": f"{REQUEST_TIMEOUT_SECONDS}s"}
    retries = {"NumRetries": 1 if service == "mixed" else 3, "RetryOnStatusCodes": [503]}
    variable = {"Set": {"x-test-address": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%"}}
    destinations: dict[str, dict[str, Any]] = {
        "/timeout/retry": {**timeout, **retries},
        "/timeout": timeout,
        "/retry": retries,
        "/variable": {"RequestHeaders": variable},
    }
    routes = [
        {"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": destination}
        for prefix, destination in destinations.items()
    ]
    api.write_entry("service-router", name, Routes=routes)
    if service == "http2":
        permissions = [
            {"Action": "deny", "HTTP": {"PathPrefix": "/admin"}},
            {"Action": "allow", "HTTP": {"PathPrefix": "/"}},
        ]
        sources = [{"Name": "*", "Permissions": permissions}]
        api.write_entry("service-intentions", name, Sources=sources)


def _register(
    agent: Agent, service: str, instance: str, port: int, upstreams: list[dict[str, Any]]
) -> int:
    """Returns the port of the instance's sidecar."""
    sidecar_port = free_port()
    config = {f"{name}_ms": seconds * 1000 for name, seconds in _TIMEOUTS.items()}
    config["local_connect_timeout_ms"] = _LONG_SECONDS * 1000
    sidecar = {
        "Port": sidecar_port,
        "Proxy": {"Upstreams": upstreams, "Config": config},
        "Check": {"TTL": "1000h", "Status": "passing"},
    }
    agent.api.register(service, port, ID=instance, Connect={"SidecarService": sidecar})
    return sidecar_port


def _start_sidecar(agent: Agent, program: Program, instance: str) -> Process:
    if program == "envoy":
        return connect_envoy(agent, instance, f"-sidecar-for={instance}").process
    return agent.spawn(instance, "connect", "proxy", f"-sidecar-for={instance}")
