"""Agents find network interfaces in Azure.

The mock follows Microsoft's packages azure-mgmt-network 33.2 and azure-identity 1.27, and the
example "NetworkInterfaceListAll" in the REST specification 2024-05-01.
"""

from urllib.parse import urlencode

import pytest
from agents import BOTH, FIRST, OTHER, SECOND
from mock_cloud import SECRET, Handler, json_response, paginate
from werkzeug import Request, Response

LIST_ALL = "GET /subscriptions/sub/providers/Microsoft.Network/networkInterfaces"
LIST_SCALE_SET = (
    "GET /subscriptions/sub/resourceGroups/shop"
    "/providers/Microsoft.Compute/virtualMachineScaleSets/servers/networkInterfaces"
)
LOGIN = "POST /tenant/oauth2/v2.0/token"
TOKEN = {"access_token": f"{SECRET}-access", "token_type": "Bearer"}
CLIENT_SECRET = f"{SECRET}+~&/="
TAGS = "subscription_id=sub tag_name=role tag_value=server"
SCALE_SET = "subscription_id=sub resource_group=shop vm_scale_set=servers"


def interface(address: str, **tags: str) -> dict:
    configurations = [
        {"properties": {"primary": False, "privateIPAddress": OTHER}},
        {"properties": {"primary": True, "privateIPAddress": address}},
    ]
    return {"properties": {"ipConfigurations": configurations}, **({"tags": tags} if tags else {})}


def listing(version: str, *interfaces: dict) -> Handler:
    def respond(request: Request) -> Response:
        assert request.headers["Authorization"] == f"Bearer {TOKEN['access_token']}"
        assert request.args.getlist("api-version") == [version]
        page, token = paginate(list(interfaces), request.args.get("$skiptoken"), 1)
        query = urlencode({**request.args, "$skiptoken": token})
        return json_response({"value": page, "nextLink": token and f"{request.base_url}?{query}"})

    return respond


def expect_login(cloud, **proof: str) -> None:
    def respond(request: Request) -> Response:
        grant = {"grant_type": "client_credentials", "scope": f"{cloud.url}/.default"}
        assert request.form.to_dict() == {**grant, "client_id": "app", **proof}
        return json_response(TOKEN)

    cloud.routes[LOGIN] = respond


def expect_managed_identity(cloud, **identity: str) -> None:
    def respond(request: Request) -> Response:
        assert request.headers["Metadata"] == "true"
        query = request.args.to_dict()
        assert query.pop("resource").rstrip("/") == cloud.url
        assert query == {"api-version": "2018-02-01", **identity}
        return json_response(TOKEN)

    cloud.routes["GET /metadata/identity/oauth2/token"] = respond


@pytest.fixture
def azure(cloud) -> str:
    """Serves the API, and returns the start of an entry for it."""
    cloud.routes[LIST_SCALE_SET] = listing("2018-10-01", interface(FIRST), interface(SECOND))
    cloud.routes[LIST_ALL] = listing(
        "2024-05-01",
        interface(OTHER),
        interface(FIRST, role="server"),
        interface(OTHER, role="Server"),
        # Azure ignores case in the names of tags, but not in their values.
        interface(SECOND, Role="server"),
    )
    return f"provider=azure endpoint={cloud.url}"


@pytest.mark.parametrize("quote", ["", '"', "'"])
def test_a_client_secret_in_the_entry_logs_in(agents, azure, cloud, quote):
    expect_login(cloud, client_secret=CLIENT_SECRET)
    login = f"tenant_id=tenant client_id=app secret_access_key={quote}{CLIENT_SECRET}{quote}"
    assert agents.discover(f"{azure} {TAGS} {login}").addresses == BOTH


@pytest.mark.parametrize("prefix", ["ARM", "AZURE"])
def test_a_client_secret_in_the_environment_logs_in(agents, azure, cloud, prefix):
    expect_login(cloud, client_secret=CLIENT_SECRET)
    env = {
        f"{prefix}_SUBSCRIPTION_ID": "sub",
        f"{prefix}_TENANT_ID": "tenant",
        f"{prefix}_CLIENT_ID": "app",
        f"{prefix}_CLIENT_SECRET": CLIENT_SECRET,
    }
    assert agents.discover(f"{azure} tag_name=role tag_value=server", **env).addresses == BOTH


def test_a_workload_identity_logs_in(agents, azure, cloud):
    kind = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"
    expect_login(cloud, client_assertion=SECRET, client_assertion_type=kind)
    attempt = agents.discover(
        f"{azure} {TAGS}",
        AZURE_AUTHORITY_HOST=f"{cloud.url}/",
        AZURE_TENANT_ID="tenant",
        AZURE_CLIENT_ID="app",
        AZURE_FEDERATED_TOKEN_FILE=agents.sandbox.write("token", SECRET),
    )
    assert attempt.addresses == BOTH


@pytest.mark.parametrize("settings", [TAGS, SCALE_SET])
def test_a_managed_identity_finds_interfaces_on_all_pages(agents, azure, cloud, settings):
    expect_managed_identity(cloud)
    assert agents.discover(f"{azure} {settings}").addresses == BOTH


def test_client_id_chooses_a_managed_identity(agents, azure, cloud):
    expect_managed_identity(cloud, client_id="app")
    assert agents.discover(f"{azure} {TAGS} client_id=app").addresses == BOTH


def test_a_rejected_secret_is_reported_but_not_shown(agents, azure, cloud):
    error = {"error": "invalid_client", "error_description": "AADSTS7000215: wrong secret"}
    cloud.routes[LOGIN] = lambda _: json_response(error, 401)
    entry = f"{azure} {TAGS} tenant_id=tenant client_id=app secret_access_key={SECRET}"
    agents.discover(entry).assert_failed_with("AADSTS7000215")


@pytest.mark.parametrize(
    ("settings", "permission"),
    [
        (TAGS, "Microsoft.Network/networkInterfaces/read"),
        (SCALE_SET, "Microsoft.Compute/virtualMachineScaleSets/networkInterfaces/read"),
    ],
)
def test_a_missing_permission_is_named(agents, azure, cloud, settings, permission):
    expect_managed_identity(cloud)
    denial = json_response({"error": {"code": "AuthorizationFailed", "message": "No."}}, 403)
    cloud.routes[LIST_ALL] = cloud.routes[LIST_SCALE_SET] = lambda _: denial
    agents.discover(f"{azure} {settings}").assert_failed_with(permission)


def test_a_throttled_request_is_repeated(agents, azure, cloud):
    expect_managed_identity(cloud)
    cloud.fail(LIST_ALL, Response(status=429, headers={"Retry-After": "1"}), times=2)
    assert agents.discover(f"{azure} {TAGS}").addresses == BOTH


def test_the_token_does_not_follow_a_link_to_another_host(agents, azure, cloud):
    expect_managed_identity(cloud)
    link = f"http://localhost:{cloud.port}/next"
    cloud.routes[LIST_ALL] = lambda _: json_response({"value": [], "nextLink": link})
    agents.discover(f"{azure} {TAGS}").assert_failed_with("next page")


def test_an_empty_list_points_at_the_permission(agents, azure, cloud):
    expect_managed_identity(cloud)
    cloud.routes[LIST_ALL] = listing("2024-05-01")
    agents.discover(f"{azure} {TAGS}").assert_failed_with("networkInterfaces/read")


def test_instance_metadata_supplies_the_subscription(agents, azure, cloud):
    def read(request: Request) -> Response:
        assert request.headers["Metadata"] == "true"
        assert request.args.to_dict() == {"api-version": "2021-02-01", "format": "text"}
        return Response("sub")

    expect_managed_identity(cloud)
    cloud.routes["GET /metadata/instance/compute/subscriptionId"] = read
    assert agents.discover(f"{azure} tag_name=role tag_value=server").addresses == BOTH
