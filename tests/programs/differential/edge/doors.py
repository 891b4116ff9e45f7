"""Starts each proxy on an address of its own, with the routes of all plans."""

import json
from collections.abc import Sequence
from pathlib import Path

from edge.plans import (
    CERTIFICATES,
    COLLECTOR_PORT,
    HTTP_PORT,
    HTTPS_PORT,
    INSTANCE_ADDRESS,
    INSTANCE_PORTS,
    PASSTHROUGH_HOST,
    PASSTHROUGH_PORT,
    PROXIED_PORT,
    STICKY_COOKIE,
    TCP_PORTS,
    TCP_PROXY,
    TRUSTED_PROXY,
    Json,
    Plan,
)
from harness import Agent, Process, Sandbox, free_port, plain_envoy

ADDRESSES = {"tribune": "127.0.10.1", "traefik": "127.0.10.2", "envoy": "127.0.10.3"}
_COLLECTOR = f"http://{INSTANCE_ADDRESS}:{COLLECTOR_PORT}/v1/traces"


def prepare(agent: Agent) -> None:
    """Registers the instances, and writes the certificates."""
    ports = {**INSTANCE_PORTS, "proxied": PROXIED_PORT, "passthrough": PASSTHROUGH_PORT}
    for service, port in ports.items():
        agent.api.register(service, port, Address=INSTANCE_ADDRESS)
    for name, hosts in {**CERTIFICATES, "instance": (PASSTHROUGH_HOST,)}.items():
        certificate, key = certificate_files(agent.sandbox, name)
        agent.sandbox.run(
            *("openssl", "req", "-x509", "-nodes", "-subj", f"/CN={name}", "-days", "90"),
            *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
            *("-addext", f"subjectAltName={','.join(f'DNS:{host}' for host in hosts)}"),
            *("-out", certificate, "-keyout", key),
        )


def certificate_files(sandbox: Sandbox, name: str) -> tuple[Path, Path]:
    return sandbox.directory / f"{name}.pem", sandbox.directory / f"{name}.key"


def _certificates(sandbox: Sandbox, *keys: str) -> list[Json]:
    files = (map(str, certificate_files(sandbox, name)) for name in CERTIFICATES)
    return [dict(zip(keys, pair, strict=True)) for pair in files]


def start_tribune(agent: Agent, plans: Sequence[Plan]) -> Process:
    address = ADDRESSES["tribune"]
    middlewares: Json = {}
    routes: list[Json] = [
        {"protocol": "passthrough", "host": PASSTHROUGH_HOST, "service": "passthrough"}
    ]
    listeners = []
    for version, port in TCP_PORTS.items():
        name = f"v{version}"
        listeners.append({"name": name, "listen": f"{address}:{port}", "protocol": "tcp"})
        route = {"protocol": "tcp", "listeners": [name], "proxy_protocol": name}
        routes.append({**route, "service": "proxied"})
    for number, plan in enumerate(plans):
        if plan.has("redirect"):
            routes.append({"host": plan.host, **plan.steps[0].ours})
            continue
        own = {f"m{number}-{index}": step.ours for index, step in enumerate(plan.steps)}
        middlewares |= own
        routes.append({"host": plan.host, "middlewares": list(own), **_our_action(plan)})
    block = {
        "listen": f"{address}:{HTTP_PORT}",
        "listen_https": f"{address}:{HTTPS_PORT}",
        "listeners": listeners,
        "certificates": _certificates(agent.sandbox, "cert_file", "key_file"),
        "trusted_proxies": [TRUSTED_PROXY],
        "proxy_protocol_from": [TCP_PROXY],
        "request_id": True,
        "tracing": {"otlp_endpoint": _COLLECTOR},
        "connect_timeout": "60s",
        "middlewares": middlewares,
        "routes": routes,
    }
    file = agent.sandbox.write("front-door.json", json.dumps({"load_balancer": [block]}))
    return agent.spawn("front-door", "lb", f"-config-file={file}")


def _our_action(plan: Plan) -> Json:
    if not plan.percents:
        return {"service": "stable"}
    shares = zip(INSTANCE_PORTS, plan.percents, strict=True)
    split = [{"service": service, "percent": percent} for service, percent in shares]
    return {"split": split, **({"sticky_cookie": STICKY_COOKIE} if plan.is_sticky else {})}


def start_traefik(sandbox: Sandbox, plans: Sequence[Plan]) -> Process:
    certificates = _certificates(sandbox, "certFile", "keyFile")
    stores = {"default": {"defaultCertificate": certificates[0]}}
    dynamic = {
        "http": _traefik_http(plans),
        "tcp": _traefik_tcp(),
        "tls": {"certificates": certificates, "stores": stores},
    }
    ports = {"web": HTTP_PORT, "websecure": HTTPS_PORT}
    ports |= {f"v{version}": port for version, port in TCP_PORTS.items()}
    entry_points: Json = {
        name: {
            "address": f"{ADDRESSES['traefik']}:{port}",
            "forwardedHeaders": {"trustedIPs": [TRUSTED_PROXY]},
            "proxyProtocol": {"trustedIPs": [TCP_PROXY]},
        }
        for name, port in ports.items()
    }
    entry_points["websecure"]["http"] = {"tls": {}}
    # JSON is YAML too.
    static = {
        "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
        "entryPoints": entry_points,
        "providers": {"file": {"filename": str(sandbox.write("routes.yml", json.dumps(dynamic)))}},
        "tracing": {"otlp": {"http": {"endpoint": _COLLECTOR}}},
    }
    file = sandbox.write("traefik.yml", json.dumps(static))
    return sandbox.start("traefik", "traefik", f"--configFile={file}")


def _traefik_http(plans: Sequence[Plan]) -> Json:
    routers: Json = {}
    middlewares: Json = {}
    services: Json = {
        service: {"loadBalancer": {"servers": [{"url": f"http://{INSTANCE_ADDRESS}:{port}"}]}}
        for service, port in INSTANCE_PORTS.items()
    }
    for number, plan in enumerate(plans):
        own = {f"m{number}-{index}": step.theirs for index, step in enumerate(plan.steps)}
        middlewares |= own
        service = f"split{number}" if plan.percents else "stable"
        if plan.percents:
            shares = zip(INSTANCE_PORTS, plan.percents, strict=True)
            weights = [{"name": name, "weight": percent} for name, percent in shares]
            sticky = {"sticky": {"cookie": {"name": STICKY_COOKIE}}} if plan.is_sticky else {}
            services[service] = {"weighted": {"services": weights, **sticky}}
        routers[f"r{number}"] = {
            "rule": f"Host(`{plan.host}`)",
            "entryPoints": ["web", "websecure"],
            "service": service,
            **({"middlewares": list(own)} if own else {}),
        }
    sections = {"routers": routers, "middlewares": middlewares, "services": services}
    return {name: section for name, section in sections.items() if section}


def _traefik_tcp() -> Json:
    def service(port: int, **options: object) -> Json:
        return {"loadBalancer": {"servers": [{"address": f"{INSTANCE_ADDRESS}:{port}"}], **options}}

    routers: Json = {
        "passthrough": {
            "rule": f"HostSNI(`{PASSTHROUGH_HOST}`)",
            "entryPoints": ["websecure"],
            "service": "passthrough",
            "tls": {"passthrough": True},
        }
    }
    services = {"passthrough": service(PASSTHROUGH_PORT)}
    for version in TCP_PORTS:
        name = f"v{version}"
        routers[name] = {"rule": "HostSNI(`*`)", "entryPoints": [name], "service": name}
        services[name] = service(PROXIED_PORT, proxyProtocol={"version": version})
    return {"routers": routers, "services": services}


def start_envoy(sandbox: Sandbox) -> Process:
    """Traefik has no request ids. Envoy gets one route for them."""

    def at(address: str, port: int) -> Json:
        return {"address": {"socket_address": {"address": address, "port_value": port}}}

    def extension(name: str) -> Json:
        return {"@type": f"type.googleapis.com/envoy.extensions.filters.{name}"}

    route = {"match": {"prefix": "/"}, "route": {"cluster": "stable", "timeout": "60s"}}
    trusted = {"address_prefix": TRUSTED_PROXY, "prefix_len": 32}
    manager = {
        **extension("network.http_connection_manager.v3.HttpConnectionManager"),
        "stat_prefix": "edge",
        "use_remote_address": True,
        "internal_address_config": {"cidr_ranges": [trusted]},
        "always_set_request_id_in_response": True,
        "route_config": {"virtual_hosts": [{"name": "all", "domains": ["*"], "routes": [route]}]},
        "http_filters": [{"name": "router", "typed_config": extension("http.router.v3.Router")}],
    }
    listener = {
        **at(ADDRESSES["envoy"], HTTP_PORT),
        "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}],
    }
    endpoints = [{"lb_endpoints": [{"endpoint": at(INSTANCE_ADDRESS, INSTANCE_PORTS["stable"])}]}]
    cluster = {
        "name": "stable",
        "connect_timeout": "60s",
        "load_assignment": {"cluster_name": "stable", "endpoints": endpoints},
    }
    admin_port = free_port()
    bootstrap = {
        "admin": at("127.0.0.1", admin_port),
        "static_resources": {"listeners": [listener], "clusters": [cluster]},
    }
    file = sandbox.write("envoy.json", json.dumps(bootstrap))
    return plain_envoy(sandbox, "envoy", file, admin_port).process
