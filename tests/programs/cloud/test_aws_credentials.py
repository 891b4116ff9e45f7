"""Each source of AWS credentials yields a key that moto accepts.

The mocks follow botocore 1.45: its credential providers, and its model of STS 2011-06-15.
"""

import json

import pytest
from agents import BOTH
from aws_account import REGION, Key
from mock_cloud import SECRET, json_response
from werkzeug import Request, Response
from werkzeug.serving import make_ssl_devcert

ANYWHERE = "provider=aws tag_key=role tag_value=server"
SERVERS = f"{ANYWHERE} region={REGION}"
ROLES = "GET /latest/meta-data/iam/security-credentials/"


def key_response(key: Key) -> Response:
    fields = {"AccessKeyId": key.id, "SecretAccessKey": key.secret, "Token": key.token}
    return json_response({**fields, "Code": "Success", "Expiration": "2099-01-01T00:00:00Z"})


def profile(name: str, key: Key) -> str:
    return f"[{name}]\n# note\naws_access_key_id = {key.id}\naws_secret_access_key={key.secret}\n"


@pytest.fixture
def imds(aws, cloud) -> None:
    """Serves the metadata of an instance that requires IMDSv2."""

    def open_session(request: Request) -> Response:
        assert 1 <= int(request.headers["X-aws-ec2-metadata-token-ttl-seconds"]) <= 21600
        return Response(f"{SECRET}-session")

    def read(request: Request) -> Response:
        assert request.headers["X-aws-ec2-metadata-token"] == f"{SECRET}-session"
        return documents[f"GET {request.path}"]

    documents = {
        "GET /latest/dynamic/instance-identity/document": json_response({"region": REGION}),
        ROLES: Response("join"),
        ROLES + "join": key_response(aws.role),
    }
    cloud.routes |= {"PUT /latest/api/token": open_session, **dict.fromkeys(documents, read)}


def test_a_key_in_the_entry_wins_over_the_environment(agents, aws):
    assert agents.discover(f"{SERVERS} {aws.user.settings}", **aws.guest.env).addresses == BOTH


def test_the_environment_wins_over_the_credentials_file(agents, aws):
    agents.sandbox.write(".aws/credentials", profile("default", aws.guest))
    assert agents.discover(ANYWHERE, AWS_REGION=REGION, **aws.role.env).addresses == BOTH


def test_the_default_profile_is_read_from_the_home_directory(agents, aws):
    agents.sandbox.write(".aws/credentials", profile("default", aws.user) + profile("x", aws.guest))
    assert agents.discover(SERVERS).addresses == BOTH


def test_variables_choose_the_file_and_the_profile(agents, aws):
    file = agents.sandbox.write("keys", profile("default", aws.guest) + profile("join", aws.user))
    attempt = agents.discover(SERVERS, AWS_SHARED_CREDENTIALS_FILE=file, AWS_PROFILE="join")
    assert attempt.addresses == BOTH


def test_instance_metadata_supplies_the_key_and_the_region(agents, imds):
    assert agents.discover(ANYWHERE).addresses == BOTH


def test_an_instance_without_a_role_is_reported(agents, cloud, imds):
    cloud.routes[ROLES] = lambda _: Response(status=404)
    agents.discover(ANYWHERE).assert_failed_with("credentials", "IAM role")


def test_instance_metadata_can_be_turned_off(agents, cloud):
    agents.discover(SERVERS, AWS_EC2_METADATA_DISABLED="true").assert_failed_with("credentials")
    assert cloud.requests == []


@pytest.mark.parametrize("suffix", ["TOKEN", "TOKEN_FILE"])
def test_a_container_gets_its_key_with_its_token(agents, aws, cloud, suffix):
    def issue(request: Request) -> Response:
        assert request.headers["Authorization"] == SECRET
        return key_response(aws.role)

    # On ECS, the path alone grants access.
    cloud.routes[f"GET /credentials/{SECRET}"] = issue
    token = SECRET if suffix == "TOKEN" else agents.sandbox.write("token", SECRET)
    env = {
        "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{cloud.url}/credentials/{SECRET}",
        f"AWS_CONTAINER_AUTHORIZATION_{suffix}": token,
    }
    assert agents.discover(SERVERS, **env).addresses == BOTH
    cloud.routes[f"GET /credentials/{SECRET}"] = lambda _: Response(status=400)
    agents.discover(SERVERS, **env).assert_failed_with("400")


def test_a_web_identity_is_exchanged_for_a_key(agents, aws, cloud):
    def assume_role(request: Request) -> Response:
        assert request.form.to_dict() == {
            "Action": "AssumeRoleWithWebIdentity",
            "Version": "2011-06-15",
            "RoleArn": aws.role_arn,
            "RoleSessionName": "pod",
            "WebIdentityToken": SECRET,
        }
        return Response(f"""<AssumeRoleWithWebIdentityResponse>
              <AssumeRoleWithWebIdentityResult><Credentials>
                <SessionToken>{aws.role.token}</SessionToken>
                <SecretAccessKey>{aws.role.secret}</SecretAccessKey>
                <AccessKeyId>{aws.role.id}</AccessKeyId>
              </Credentials></AssumeRoleWithWebIdentityResult>
            </AssumeRoleWithWebIdentityResponse>""")

    cloud.routes["POST /sts/"] = assume_role
    attempt = agents.discover(
        SERVERS,
        AWS_ENDPOINT_URL_STS=f"{cloud.url}/sts/",
        AWS_ROLE_ARN=aws.role_arn,
        AWS_ROLE_SESSION_NAME="pod",
        AWS_WEB_IDENTITY_TOKEN_FILE=agents.sandbox.write("token", SECRET + "\n"),
    )
    assert attempt.addresses == BOTH


def test_a_profile_assumes_a_role_with_the_key_of_another(agents, aws):
    agents.sandbox.write(".aws/credentials", profile("guest", aws.guest))
    settings = f"region = {REGION}\nrole_arn = {aws.role_arn}\nsource_profile = guest\n"
    agents.sandbox.write(".aws/config", f"[profile join]\n{settings}")
    assert agents.discover(ANYWHERE, AWS_PROFILE="join").addresses == BOTH


def test_a_credential_process_supplies_the_key(agents, aws):
    output = {"Version": 1, "AccessKeyId": aws.user.id, "SecretAccessKey": aws.user.secret}
    path = agents.sandbox.write("the key.json", json.dumps(output))
    agents.sandbox.write(".aws/config", f'[default]\ncredential_process = /bin/cat "{path}"\n')
    assert agents.discover(SERVERS).addresses == BOTH


def test_an_ignored_setting_is_named_once(agents, aws, cloud):
    flags = (f"-retry-join={SERVERS}", "-retry-interval=1s")
    agent = agents.start("127.0.0.1", *flags, AWS_PROFILE="absent", **aws.user.env)
    agent.wait_until(lambda: len(cloud.requests) >= 2, "a second search")
    assert agent.log().count("ignores AWS_PROFILE") == 1
    assert f"in the region {REGION}: none of the addresses answers" in agent.log()


def test_a_ca_bundle_is_trusted(agents, aws, cloud):
    stem = str(agents.sandbox.directory / "proxy")
    certificate, key = make_ssl_devcert(stem, host="localhost")
    with cloud.serving_tls(certificate, key) as port:
        entry = f"{SERVERS} {aws.user.settings} endpoint=https://localhost:{port}"
        agents.discover(entry).assert_failed_with("tls")
        assert agents.discover(entry, AWS_CA_BUNDLE=certificate).addresses == BOTH
