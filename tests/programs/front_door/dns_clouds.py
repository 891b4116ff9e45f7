"""The DNS services of three clouds. Each copies its TXT records to BIND, where Pebble finds them.

Cloudflare and Google Cloud DNS are mocks that follow the providers' API references. Route 53 is
moto. Clients reach all three through `Gateway`, a proxy that answers for their hosts itself.
"""

import base64
import itertools
import json
import re
import ssl
import threading
from collections.abc import Callable
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Protocol
from urllib.parse import parse_qsl, urlsplit
from xml.etree import ElementTree

import boto3
from authority import self_signed
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from moto.server import ThreadedMotoServer
from name_servers import CHALLENGE, Bind

from harness import Sandbox, fetch, free_port

# Every service starts with this value at the challenge's name, and must still have it at the end.
FOREIGN = "foreign"


@dataclass(frozen=True)
class Request:
    method: str
    target: str
    headers: Message
    body: bytes

    @property
    def route(self) -> str:
        return f"{self.method} {urlsplit(self.target).path}"

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.target).query))


# The status, and a body that is sent as XML if it is bytes, and as JSON otherwise.
Reply = tuple[int, Any]


class Service(Protocol):
    """`settings` configure a `dns` block for the service, and `lego_env` configures lego."""

    hosts: tuple[str, ...]
    secret: str
    settings: dict[str, str]
    lego_env: dict[str, str]
    # True to list another zone of the same name first, on a page of its own if there are pages.
    has_decoy: bool

    def respond(self, request: Request) -> Reply: ...


class Cloudflare:
    hosts: tuple[str, ...] = ("api.cloudflare.com",)
    secret = "hush-cloudflare-token-0123456789abcdefgh"
    _ZONE_ID = "023e105f4ecef8ad9ca31a8372d0c353"

    def __init__(self, sandbox: Sandbox, bind: Bind) -> None:
        self._bind = bind
        self._ids = itertools.count()
        self._records: dict[str, dict[str, Any]] = {}
        self._create({"type": "TXT", "name": CHALLENGE, "content": FOREIGN, "ttl": 1})
        self.settings = {"token_file": str(sandbox.write("token", f"{self.secret}\n"))}
        self.has_decoy = False
        self.lego_env = {"CF_DNS_API_TOKEN": self.secret}

    def respond(self, request: Request) -> Reply:
        if request.headers["Authorization"] != f"Bearer {self.secret}":
            return self._error(403, 10000, f"Invalid {request.headers['Authorization']}")
        records = f"/client/v4/zones/{self._ZONE_ID}/dns_records"
        if request.route == "GET /client/v4/zones":
            zone = {"id": self._ZONE_ID, "name": "example.test", "status": "active"}
            zones = [{**zone, "id": "old", "status": "moved"}, zone] if self.has_decoy else [zone]
            return self._list(zones if request.query["name"] == zone["name"] else [])
        if request.route == f"GET {records}":
            assert request.query["type"] == "TXT"
            return self._list(self._named(request.query["name"]))
        if request.route == f"POST {records}":
            assert request.headers["Content-Type"] == "application/json"
            return self._create(json.loads(request.body))
        assert request.route.startswith(f"DELETE {records}/")
        record = self._records.pop(request.route.rsplit("/", 1)[1], None)
        if record is None:
            return self._error(404, 81044, "Record does not exist.")
        self._publish(record["name"])
        return 200, {"success": True, "errors": [], "result": {"id": record["id"]}}

    def _create(self, fields: dict[str, Any]) -> Reply:
        assert fields["type"] == "TXT" and (fields["ttl"] == 1 or fields["ttl"] >= 60)
        if any(other["content"] == fields["content"] for other in self._named(fields["name"])):
            return self._error(400, 81058, "An identical record already exists.")
        record = {key: fields[key] for key in ("type", "name", "content", "ttl")}
        record["id"] = f"{next(self._ids):032x}"
        self._records[record["id"]] = record
        self._publish(record["name"])
        return 200, {"success": True, "errors": [], "result": record}

    def _named(self, name: str) -> list[dict[str, Any]]:
        return [record for record in self._records.values() if record["name"] == name]

    def _publish(self, name: str) -> None:
        self._bind.replace(name, "TXT", [record["content"] for record in self._named(name)])

    def _list(self, items: list[Any]) -> Reply:
        count = len(items)
        page = {"page": 1, "per_page": 50, "count": count, "total_count": count, "total_pages": 1}
        return 200, {"success": True, "errors": [], "result": items, "result_info": page}

    def _error(self, status: int, code: int, message: str) -> Reply:
        errors = [{"code": code, "message": message}]
        return status, {"success": False, "errors": errors, "result": None}


class GoogleCloud:
    """A change reaches BIND only when its status is requested, so a client has to wait for it."""

    hosts: tuple[str, ...] = ("dns.googleapis.com", "oauth2.googleapis.com")
    secret = "hush-google-access-token"
    _TOKEN_URI = "https://oauth2.googleapis.com/token"
    _ZONES = "/dns/v1/projects/shop/managedZones"

    def __init__(self, sandbox: Sandbox, bind: Bind) -> None:
        self._bind = bind
        self._key = rsa.generate_private_key(65537, 2048)
        self._changes: list[dict[str, Any]] = []
        foreign = {"name": f"{CHALLENGE}.", "type": "TXT", "ttl": 300, "rrdatas": [f'"{FOREIGN}"']}
        self._sets: dict[str, dict[str, Any]] = {f"{CHALLENGE}.": foreign}
        self._publish(f"{CHALLENGE}.")
        pem = self._key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        account = {
            "type": "service_account",
            "project_id": "shop",
            "client_email": "acme@shop.example",
            "private_key_id": "1",
            "private_key": pem.decode(),
            "token_uri": self._TOKEN_URI,
        }
        file = str(sandbox.write("account.json", json.dumps(account)))
        self.settings = {"credentials_file": file}
        self.has_decoy = False
        self.lego_env = {"GCE_SERVICE_ACCOUNT_FILE": file, "GCE_POLLING_INTERVAL": "1"}

    def respond(self, request: Request) -> Reply:
        if request.route == "POST /token":
            return self._log_in(dict(parse_qsl(request.body.decode())))
        assert request.headers["Authorization"] == f"Bearer {self.secret}"
        if request.route == f"GET {self._ZONES}":
            zones = [
                {"name": visibility, "dnsName": "example.test.", "visibility": visibility}
                for visibility in ("private", "public")
            ]
            is_found = request.query["dnsName"] == "example.test."
            if self.has_decoy and "pageToken" not in request.query:
                return 200, {"managedZones": zones[:1] if is_found else [], "nextPageToken": "2"}
            return 200, {"managedZones": zones if is_found else []}
        if request.route == f"GET {self._ZONES}/public/rrsets":
            assert request.query["type"] == "TXT"
            found = self._sets.get(request.query["name"])
            return 200, {"rrsets": [found] if found else []}
        if request.route == f"POST {self._ZONES}/public/changes":
            return self._change(json.loads(request.body))
        assert request.route.startswith(f"GET {self._ZONES}/public/changes/")
        change = self._changes[int(request.route.rsplit("/", 1)[1])]
        for added in change.get("additions", []):
            self._publish(added["name"])
        return 200, {**change, "status": "done"}

    def _log_in(self, form: dict[str, str]) -> Reply:
        assert form["grant_type"] == "urn:ietf:params:oauth:grant-type:jwt-bearer"
        signed, signature = form["assertion"].rsplit(".", 1)
        public_key = self._key.public_key()
        public_key.verify(_decode(signature), signed.encode(), padding.PKCS1v15(), SHA256())
        claims = json.loads(_decode(signed.split(".")[1]))
        assert claims["scope"] == "https://www.googleapis.com/auth/ndev.clouddns.readwrite"
        assert claims["aud"] == self._TOKEN_URI
        return 200, {"access_token": self.secret, "expires_in": 3599, "token_type": "Bearer"}

    def _change(self, change: dict[str, Any]) -> Reply:
        sets = dict(self._sets)
        for deleted in change.get("deletions", []):
            if sets.pop(deleted["name"], None) != deleted:
                return 412, {"error": {"code": 412, "message": "Precondition not met"}}
        for added in change.get("additions", []):
            assert added["type"] == "TXT" and added["rrdatas"]
            if added["name"] in sets:
                return 409, {"error": {"code": 409, "message": "The resource already exists"}}
            quoted = ['"{}"'.format(value.strip('"')) for value in added["rrdatas"]]
            sets[added["name"]] = {**added, "rrdatas": quoted}
        old_sets, self._sets = self._sets, sets
        # Nobody has to wait for a change that only removes values.
        for name, old in old_sets.items():
            if set(self._values(name)) < set(old["rrdatas"]):
                self._publish(name)
        self._changes.append({**change, "id": str(len(self._changes)), "status": "pending"})
        return 200, self._changes[-1]

    def _values(self, name: str) -> list[str]:
        return self._sets.get(name, {}).get("rrdatas", [])

    def _publish(self, name: str) -> None:
        self._bind.replace(name, "TXT", self._values(name))


class Route53:
    """Passes requests on to moto, once botocore has computed the same signature.

    Route 53 tests a deletion or a creation against the current records, but moto tests it against
    all earlier changes. So this class makes that test, and moto gets each creation as an upsert.
    """

    hosts: tuple[str, ...] = ("route53.amazonaws.com",)
    secret = "hush/aws+secret/0123456789abcdefghijklmn"
    _KEY_ID = "AKIAMADEUPFORTESTS00"

    def __init__(self, sandbox: Sandbox, bind: Bind) -> None:
        self._bind = bind
        self._port = free_port()
        server = ThreadedMotoServer("127.0.0.1", self._port, verbose=False)
        server.start()
        sandbox.callback(server.stop)
        assert fetch(self._port, "/moto-api/reset", method="POST", body=b"").status == 200
        session = boto3.Session(self._KEY_ID, self.secret, region_name="us-east-1")
        self._client = session.client("route53", endpoint_url=f"http://127.0.0.1:{self._port}")
        self._client.create_hosted_zone(
            Name="example.test.",
            CallerReference="private",
            HostedZoneConfig={"PrivateZone": True},
            VPC={"VPCRegion": "us-east-1", "VPCId": "vpc-1"},
        )
        zone = self._client.create_hosted_zone(Name="example.test.", CallerReference="public")
        self._zone_id = zone["HostedZone"]["Id"]
        records = [{"Value": f'"{FOREIGN}"'}]
        foreign = {"Name": f"{CHALLENGE}.", "Type": "TXT", "TTL": 300, "ResourceRecords": records}
        batch = {"Changes": [{"Action": "CREATE", "ResourceRecordSet": foreign}]}
        self._client.change_resource_record_sets(HostedZoneId=self._zone_id, ChangeBatch=batch)
        self._published: set[str] = set()
        self._publish()

        text = f"[default]\naws_access_key_id={self._KEY_ID}\naws_secret_access_key={self.secret}"
        file = str(sandbox.write("credentials", text))
        self.settings = {"credentials_file": file}
        self.has_decoy = False
        self.lego_env = {"AWS_SHARED_CREDENTIALS_FILE": file, "AWS_REGION": "us-east-1"}

    def respond(self, request: Request) -> Reply:
        self._verify_signature(request)
        names = ("Authorization", "Content-Type", "X-Amz-Date")
        headers = {name: request.headers[name] for name in names if name in request.headers}
        if request.method == "POST" and not self._fits_current_records(request.body):
            return (
                400,
                b"<ErrorResponse><Error><Code>InvalidChangeBatch</Code></Error></ErrorResponse>",
            )
        body = request.body.replace(b">CREATE<", b">UPSERT<")
        response = fetch(
            self._port, request.target, method=request.method, headers=headers, body=body
        )
        if request.method == "POST":
            self._publish()
        return response.status, response.body

    def _verify_signature(self, request: Request) -> None:
        pattern = r"AWS4-HMAC-SHA256 Credential=(\w+)/.*SignedHeaders=(.+), ?Signature=(\w+)"
        match = re.fullmatch(pattern, request.headers["Authorization"])
        assert match and match[1] == self._KEY_ID
        headers = {name: request.headers[name] for name in match[2].split(";")}
        url = f"https://{self.hosts[0]}{request.target}"
        copy = AWSRequest(request.method, url, headers, request.body)
        copy.context["timestamp"] = request.headers["X-Amz-Date"]
        signer = SigV4Auth(Credentials(self._KEY_ID, self.secret), "route53", "us-east-1")
        text = signer.string_to_sign(copy, signer.canonical_request(copy))
        assert signer.signature(text, copy) == match[3]

    def _fits_current_records(self, batch: bytes) -> bool:
        current = self._values()
        for change in ElementTree.fromstring(batch).findall(".//{*}Change"):
            action, name = change.findtext("{*}Action"), change.findtext(".//{*}Name", "")
            values = [value.text for value in change.findall(".//{*}Value")]
            if action == "DELETE" and current.pop(name, None) != values:
                return False
            if action == "CREATE" and name in current:
                return False
        return True

    def _values(self) -> dict[str, list[str]]:
        sets = self._client.list_resource_record_sets(HostedZoneId=self._zone_id)
        return {
            found["Name"]: [record["Value"] for record in found["ResourceRecords"]]
            for found in sets["ResourceRecordSets"]
            if found["Type"] == "TXT"
        }

    def _publish(self) -> None:
        values = self._values()
        self._published |= set(values)
        for name in self._published:
            self._bind.replace(name, "TXT", values.get(name, []))


class Gateway(ThreadingHTTPServer):
    """An HTTPS proxy that connects to nothing, and lets `service` answer instead.

    `env` points a program at it. `errors` lists the requests that the service did not expect, and
    `before_change` is called before each request that may change something.
    """

    def __init__(self, sandbox: Sandbox, service: Service) -> None:
        super().__init__(("127.0.0.1", free_port()), _Handler)
        self.service = service
        self.errors: list[str] = []
        self.before_change: Callable[[Request], None] = lambda request: None
        self.lock = threading.Lock()
        self_signed(sandbox, "cloud", ",".join(f"DNS:{host}" for host in service.hosts), days=1)
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(sandbox.directory / "cloud.pem", sandbox.directory / "cloud.key")
        self.env = {
            "HTTPS_PROXY": f"http://127.0.0.1:{self.server_port}",
            "NO_PROXY": "127.0.0.1",
            "SSL_CERT_FILE": str(sandbox.directory / "cloud.pem"),
            # No library may look for the metadata service of a real cloud.
            "AWS_EC2_METADATA_DISABLED": "true",
            "GCE_METADATA_HOST": f"127.0.0.1:{self.server_port}",
        }
        threading.Thread(target=self.serve_forever, daemon=True).start()
        sandbox.callback(self.server_close)
        sandbox.callback(self.shutdown)


class _Handler(BaseHTTPRequestHandler):
    server: Gateway
    protocol_version = "HTTP/1.1"

    def do_CONNECT(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.request = self.server.tls.wrap_socket(self.request, server_side=True)
        self.setup()
        self.close_connection = False

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = Request(self.command, self.path, self.headers, body)
        try:
            assert self.headers["Host"] in self.server.service.hosts
            if self.command != "GET":
                self.server.before_change(request)
            with self.server.lock:
                status, content = self.server.service.respond(request)
        except Exception as error:
            self.server.errors.append(f"{self.command} {self.path}: {error!r}")
            status, content = 400, {}
        is_xml = isinstance(content, bytes)
        encoded = content if is_xml else json.dumps(content).encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "text/xml" if is_xml else "application/json")
        self.send_header("Content-Length", str(len(encoded)))
        self.end_headers()
        self.wfile.write(encoded)

    def do_GET(self) -> None:
        self.do_POST()

    def do_DELETE(self) -> None:
        self.do_POST()


def _decode(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")
