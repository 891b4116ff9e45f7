"""Agents find Compute Engine instances.

The mock follows the discovery document of Compute Engine v1 (revision 20261130), the page
"Compute Engine rate quotas", and google-auth 2.63.
"""

import base64
import json
import re
import time

import pytest
from agents import BOTH, FIRST, OTHER, SECOND
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from mock_cloud import SECRET, json_response, paginate
from werkzeug import Request, Response

LIST = "GET /compute/v1/projects/shop/aggregated/instances"
FILTER = r"(\(?(status|labels\.[\w-]+) (eq|ne) [\w-]+\)? ?)+"
EMAIL = "join@shop.example"
TOKEN = {"access_token": f"{SECRET}-access", "expires_in": 3599, "token_type": "Bearer"}


def instance(address: str, tag: str, status: str = "RUNNING", **labels: str) -> dict:
    return {
        "status": status,
        "tags": {"items": ["ssh", tag]},
        "labels": labels,
        "networkInterfaces": [{"networkIP": address}, {"networkIP": OTHER}],
    }


ZONES = {
    "zones/asia-east1-a": {"warning": {"code": "NO_RESULTS_ON_PAGE"}},
    "zones/asia-east1-b": {"instances": [{"status": "RUNNING", "tags": {}}]},
    "zones/europe-west1-b": {"instances": [instance(FIRST, "server", env="test")]},
    "zones/europe-west1-c": {"instances": [instance(OTHER, "server", "TERMINATED")]},
    "zones/us-east1-b": {
        "instances": [
            instance(OTHER, "servers", env="test"),
            instance(SECOND, "server", env="live"),
        ]
    },
}


def list_instances(request: Request) -> Response:
    assert request.headers["Authorization"] == f"Bearer {TOKEN['access_token']}"
    assert request.args.keys() <= {"fields", "filter", "pageToken", "returnPartialSuccess"}
    assert "metadata" not in request.args["fields"]
    assert "nextPageToken" in request.args["fields"]
    # The API refuses a filter on a list, such as the tags.
    assert re.fullmatch(FILTER, request.args["filter"])
    zones, token = paginate(list(ZONES.items()), request.args.get("pageToken"), 2)
    return json_response({"items": dict(zones), **({"nextPageToken": token} if token else {})})


def forbidden(reason: str) -> Response:
    error = {"code": 403, "message": "No.", "errors": [{"reason": reason}]}
    return json_response({"error": error}, 403)


@pytest.fixture
def gce(cloud) -> str:
    """Serves the API, and returns the start of an entry for it."""
    cloud.routes[LIST] = list_instances
    return f"provider=gce endpoint={cloud.url}"


@pytest.fixture
def metadata(cloud) -> None:
    def read(request: Request) -> Response:
        assert request.headers["Metadata-Flavor"] == "Google"
        return json_response(TOKEN) if request.path.endswith("token") else Response("shop")

    for path in ("project/project-id", "instance/service-accounts/default/token"):
        cloud.routes[f"GET /computeMetadata/v1/{path}"] = read


@pytest.fixture
def key_file(cloud) -> str:
    """Returns the contents of a service account's key file, and serves its token endpoint."""
    key = rsa.generate_private_key(65537, 2048)
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    token_uri, start = f"{cloud.url}/token", int(time.time())

    def exchange(request: Request) -> Response:
        assert request.form["grant_type"] == "urn:ietf:params:oauth:grant-type:jwt-bearer"
        parts = request.form["assertion"].split(".")
        assert not set("".join(parts)) & set("+/=")
        header, payload, signature = (base64.urlsafe_b64decode(part + "==") for part in parts)
        signed = ".".join(parts[:2]).encode()
        key.public_key().verify(signature, signed, padding.PKCS1v15(), SHA256())
        claims = json.loads(payload)
        assert json.loads(header)["alg"] == "RS256"
        assert (claims["iss"], claims["aud"]) == (EMAIL, token_uri)
        assert claims["scope"] == "https://www.googleapis.com/auth/compute.readonly"
        assert start <= claims["iat"] <= time.time() < claims["exp"] <= claims["iat"] + 3600
        cloud.secrets.add(parts[2])
        return json_response(TOKEN)

    cloud.routes["POST /token"] = exchange
    cloud.secrets.add(pem.splitlines()[10])
    account = {"type": "service_account", "project_id": "shop", "client_email": EMAIL}
    return json.dumps({**account, "private_key": pem, "token_uri": token_uri})


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ("tag_value=server", BOTH),
        ("tag_value=server zone_pattern=europe-west1-.*", {FIRST}),
        ('tag_value=server zone_pattern="(us|asia)-east1-[a-z]"', {SECOND}),
        ("tag_value=server zone_pattern=^us-.*$", {SECOND}),
        ("label_key=env label_value=live", {SECOND}),
        ("tag_value=server label_key=env label_value=test", {FIRST}),
    ],
)
def test_running_instances_are_chosen_from_all_pages(agents, gce, metadata, settings, expected):
    assert agents.discover(f"{gce} {settings}").addresses == expected


def test_the_key_file_in_the_entry_wins_over_the_environment(agents, gce, key_file):
    path = agents.sandbox.write("key.json", key_file)
    entry = f"{gce} tag_value=server project_name=shop credentials_file={path}"
    assert agents.discover(entry, GOOGLE_APPLICATION_CREDENTIALS="absent").addresses == BOTH


def test_a_key_file_from_the_environment_supplies_the_project(agents, cloud, gce, key_file):
    cloud.routes["GET /computeMetadata/v1/project/project-id"] = lambda _: Response(status=404)
    path = agents.sandbox.write("key.json", key_file)
    attempt = agents.discover(f"{gce} tag_value=server", GOOGLE_APPLICATION_CREDENTIALS=path)
    assert attempt.addresses == BOTH


def test_a_damaged_key_file_is_named_but_not_shown(agents, gce):
    agents.sandbox.write("key.json", json.dumps(SECRET))
    attempt = agents.discover(f"{gce} tag_value=server credentials_file=key.json")
    attempt.assert_failed_with("key.json")


def test_a_missing_permission_is_named(agents, cloud, gce, metadata):
    cloud.routes[LIST] = lambda _: forbidden("forbidden")
    agents.discover(f"{gce} tag_value=server").assert_failed_with("compute.instances.list")


def test_a_throttled_request_is_repeated(agents, cloud, gce, metadata):
    cloud.fail(LIST, forbidden("rateLimitExceeded"), times=2)
    assert agents.discover(f"{gce} tag_value=server").addresses == BOTH


def test_the_login_of_gcloud_is_used(agents, cloud, gce):
    user = {"client_id": "gcloud", "client_secret": SECRET, "refresh_token": f"1//{SECRET}"}

    def refresh(request: Request) -> Response:
        assert request.form.to_dict() == {**user, "grant_type": "refresh_token"}
        return json_response(TOKEN)

    cloud.routes["POST /token"] = refresh
    login = {**user, "type": "authorized_user", "token_uri": f"{cloud.url}/token"}
    agents.sandbox.write(".config/gcloud/application_default_credentials.json", json.dumps(login))
    assert agents.discover(f"{gce} tag_value=server project_name=shop").addresses == BOTH
