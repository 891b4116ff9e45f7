"""Behind another proxy, chains of middlewares do the same in Tribune as in Traefik.

Each request goes to both proxies, from a trusted address or from an untrusted one.
"""

import gzip
import http.client
import json
import threading
from contextlib import closing
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from harness import DEADLINE_SECONDS, Agent, Sandbox, dev_agent

TRIBUNE = "127.0.2.1"
TRAEFIK = "127.0.2.2"
CDN = "127.0.0.8"
STRANGER = "127.0.0.9"
INSTANCE_PORT = 8000
AUTH_URL = f"http://127.0.0.1:{INSTANCE_PORT}"

COMPARED_IN_REQUESTS = (
    *("x-forwarded-for", "x-forwarded-host", "x-forwarded-port", "x-forwarded-proto"),
    *("x-forwarded-prefix", "remote-user", "x-team"),
)
COMPARED_IN_RESPONSES = (
    *("access-control-allow-credentials", "access-control-allow-headers"),
    *("access-control-allow-methods", "access-control-allow-origin"),
    *("access-control-expose-headers", "access-control-max-age", "content-encoding"),
    *("location", "set-cookie", "strict-transport-security", "x-inner", "x-outer"),
)

# The middlewares are in the tags of the service `login`, as Authelia and oauth2-proxy advise.
MIDDLEWARES = f"""
cdn.ipallowlist.sourcerange={CDN}/32
office.ipallowlist.sourcerange=203.0.113.0/24
office.ipallowlist.ipstrategy.depth=2
outside.ipallowlist.sourcerange=203.0.113.0/24
outside.ipallowlist.ipstrategy.excludedips=198.51.100.0/24
https.redirectscheme.scheme=https
hsts.headers.stsseconds=600
team.headers.customrequestheaders.X-Team=blue
inner.headers.customresponseheaders.X-Inner=1
outer.headers.customresponseheaders.X-Outer=1
strip.stripprefix.prefixes=/api
zip.compress=true
cors.headers.accesscontrolalloworiginlist=https://app.example.org
cors.headers.accesscontrolalloworiginlistregex=^https://[a-z]+[.]example[.]net$
cors.headers.accesscontrolallowmethods=GET,PUT
cors.headers.accesscontrolallowheaders=X-One,X-Two
cors.headers.accesscontrolexposeheaders=X-Three
cors.headers.accesscontrolallowcredentials=true
cors.headers.accesscontrolmaxage=100
cors.headers.customresponseheaders.X-Inner=1
pages.errors.status=404,500-599
pages.errors.service=login
pages.errors.query=/page/{{status}}
authelia.forwardauth.address={AUTH_URL}/api/authz/forward-auth
authelia.forwardauth.trustforwardheader=true
authelia.forwardauth.maxresponsebodysize=8192
authelia.forwardauth.authresponseheaders=Remote-User,Remote-Groups
authelia.forwardauth.addauthcookiestoresponse=session
oauth.forwardauth.address={AUTH_URL}/oauth2/auth
oauth.forwardauth.trustforwardheader=true
signin.errors.status=401-403
signin.errors.service=login
signin.errors.query=/oauth2/sign_in?rd={{url}}
signin.errors.statusrewrites.401=302
""".split()

CHAINS = {
    "plain": "",
    "cdn": "cdn,team",
    "office": "office,outer",
    "outside": "outside",
    "secure": "https,hsts,strip,team",
    "api": "outer,cors,authelia,strip,zip",
    "shop": "outer,zip,pages,inner",
    "wiki": "signin,oauth",
}


@dataclass
class Request:
    host: str
    status: int
    path: str = "/"
    headers: dict[str, str] = field(default_factory=dict)
    method: str = "GET"
    source: str = CDN


VISITOR = {"X-Forwarded-For": "203.0.113.7"}
TWO_HOPS = {"X-Forwarded-For": "203.0.113.7, 198.51.100.1"}
OVER_HTTPS = VISITOR | {"X-Forwarded-Proto": "https"}
ALL_FORWARDED = OVER_HTTPS | {"X-Forwarded-Host": "shop.example.org", "X-Forwarded-Port": "8443"}
SESSION = {"Cookie": "session=good"}
APP = {"Origin": "https://app.example.org"}
PREFLIGHT = {"Access-Control-Request-Method": "PUT"}
GZIP = {"Accept-Encoding": "gzip"}

REQUESTS = [
    Request("plain", 200),
    Request("plain", 200, headers=TWO_HOPS),
    Request("plain", 200, headers=OVER_HTTPS),
    Request("plain", 200, headers=ALL_FORWARDED),
    Request("plain", 200, headers=ALL_FORWARDED, source=STRANGER),
    Request("cdn", 200, headers=VISITOR),
    Request("cdn", 403, headers={"X-Forwarded-For": CDN}, source=STRANGER),
    Request("office", 200, headers=TWO_HOPS),
    Request("office", 403, headers=VISITOR),
    Request("office", 403, headers=TWO_HOPS, source=STRANGER),
    Request("outside", 200, headers=TWO_HOPS),
    Request("outside", 403, headers={"X-Forwarded-For": "203.0.113.7, 192.0.2.1"}),
    Request("outside", 403, headers={"X-Forwarded-For": "198.51.100.1"}),
    Request("secure", 302, "/api/x", VISITOR),
    Request("secure", 200, "/api/x", OVER_HTTPS),
    Request("secure", 302, "/api/x", OVER_HTTPS, source=STRANGER),
    Request("api", 200, "/api/x", APP | PREFLIGHT, method="OPTIONS"),
    Request("api", 200, "/", {"Origin": "https://evil.test"} | PREFLIGHT, method="OPTIONS"),
    Request("api", 200, "/api/x", {"Origin": "https://b.example.net"} | SESSION),
    Request("api", 200, "/api/large", APP | SESSION | GZIP | {"Remote-User": "forged"}),
    Request("api", 302, "/api/x", APP | OVER_HTTPS),
    Request("shop", 200, "/large", GZIP),
    Request("shop", 200, "/large", {"Accept-Encoding": "gzip;q=0"}),
    Request("shop", 200, "/small", GZIP),
    Request("shop", 503, "/status/503"),
    Request("shop", 404, "/status/404", method="POST"),
    Request("shop", 410, "/status/410"),
    Request("wiki", 302, "/notes?id=1", VISITOR),
    Request("wiki", 200, "/notes", SESSION),
]


@pytest.fixture(scope="module", autouse=True)
def proxies(sandbox: Sandbox) -> None:
    agent = dev_agent(sandbox)
    server = sandbox.enter_context(ThreadingHTTPServer(("127.0.0.1", INSTANCE_PORT), Handler))
    threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
    sandbox.callback(server.shutdown)

    shared = [f"traefik.http.middlewares.{option}" for option in MIDDLEWARES]
    register(agent, "login", shared)
    for host, chain in CHAINS.items():
        register(agent, host, [f"traefik.http.routers.{host}.middlewares={chain}"] * bool(chain))

    settings = f"""load_balancer {{
      listen                 = "{TRIBUNE}:80"
      routes_from_tags       = true
      trusted_proxies        = ["{CDN}"]
      traefik_client_address = "peer"
      traefik_shared_from    = ["login"]
      allowed_auth_urls      = ["{AUTH_URL}"]
    }}"""
    balancer = agent.spawn("lb", "lb", f"-config-file={sandbox.write('lb.hcl', settings)}")
    traefik = sandbox.start(
        "traefik",
        "traefik",
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        f"--entryPoints.web.address={TRAEFIK}:80",
        f"--entryPoints.web.forwardedHeaders.trustedIPs={CDN}",
        "--providers.consulCatalog.endpoint.address=127.0.0.1:8500",
        "--providers.consulCatalog.exposedByDefault=false",
    )
    ready = Request("wiki", 200, headers=SESSION)
    balancer.wait_for(200, lambda: send(ready, TRIBUNE)["status"], "the routes")
    traefik.wait_for(200, lambda: send(ready, TRAEFIK)["status"], "the routes")


@pytest.mark.parametrize("sent", REQUESTS, ids=lambda sent: f"{sent.host}-{sent.status}")
def test_both_proxies_treat_a_request_alike(sent):
    theirs = send(sent, TRAEFIK)
    assert theirs["status"] == sent.status
    assert send(sent, TRIBUNE) == theirs


def register(agent: Agent, name: str, tags: list[str]) -> None:
    tags = ["traefik.enable=true", *tags]
    agent.api.register(name, INSTANCE_PORT, Address="127.0.0.1", Tags=tags)


def send(request: Request, proxy: str) -> dict[str, object]:
    """Returns what the client and the instance have seen."""
    connection = http.client.HTTPConnection(
        proxy, 80, timeout=DEADLINE_SECONDS, source_address=(request.source, 0)
    )
    with closing(connection):
        headers = {"Host": request.host} | request.headers
        connection.request(request.method, request.path, headers=headers)
        response = connection.getresponse()
        body = response.read()
    if response.getheader("content-encoding") == "gzip":
        body = gzip.decompress(body)
    seen: dict[str, object] = {"status": response.status}
    seen |= {name: response.getheader(name) for name in COMPARED_IN_RESPONSES}
    if body.startswith(b"{"):
        seen |= json.loads(body)
    return seen


class Handler(BaseHTTPRequestHandler):
    """Acts as the instances, as the authentication servers, and as the service for error pages."""

    def do_GET(self) -> None:
        has_session = self.headers.get("Cookie") == SESSION["Cookie"]
        if self.path == "/api/authz/forward-auth" and has_session:
            self.respond(200, {"Remote-User": "ann", "Set-Cookie": "session=renewed"})
        elif self.path == "/api/authz/forward-auth":
            parts = (self.headers[f"X-Forwarded-{name}"] for name in ("Proto", "Host", "Uri"))
            self.respond(302, {"Location": "https://login/?rd={}://{}{}".format(*parts)})
        elif self.path == "/oauth2/auth":
            self.respond(202 if has_session else 401, {})
        elif self.path.startswith("/oauth2/sign_in"):
            self.respond(302, {"Location": f"https://provider{self.path}"})
        elif self.path.startswith("/page/"):
            self.respond(200, {}, {"page": f"{self.command} {self.headers['Host']}{self.path}"})
        elif self.path.startswith("/status/"):
            self.respond(int(self.path.removeprefix("/status/")), {}, {"original": "yes"})
        else:
            echo = {f"> {name}": self.headers.get(name) for name in COMPARED_IN_REQUESTS}
            padding = "x" * 2000 if self.path == "/large" else ""
            self.respond(200, {}, echo | {"path": self.path, "padding": padding})

    def do_POST(self) -> None:
        self.do_GET()

    def respond(
        self, status: int, headers: dict[str, str], body: dict[str, str | None] | None = None
    ) -> None:
        text = json.dumps(body).encode() if body else b""
        self.send_response_only(status)
        fixed = {"Content-Type": "application/json", "Content-Length": str(len(text))}
        for name, value in (headers | fixed).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(text)
