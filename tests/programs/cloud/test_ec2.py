"""Agents find EC2 instances in moto."""

import pytest
from agents import BOTH, FIRST, OTHER, SECOND, wait_for_members
from aws_account import REGION, Key
from mock_cloud import SECRET
from werkzeug import Response

from harness import Api, eventually

BY_ROLE = f"provider=aws region={REGION} tag_key=role tag_value="
SERVERS = BY_ROLE + "server"


def ec2_error(status: int, code: str) -> Response:
    error = f"<Error><Code>{code}</Code><Message>No.</Message></Error>"
    return Response(f"<Response><Errors>{error}</Errors></Response>", status)


def test_three_servers_and_a_client_find_each_other_across_pages(agents, aws, cloud):
    # No agent runs on the first page's instances. The servers are on the second and third.
    hosts = [f"127.0.2.{number}" for number in range(1, 12)]
    for host in hosts:
        aws.launch(host, {"role": "paged"})
    servers, client = hosts[-3:], "127.0.2.100"
    flags = (f"-retry-join={BY_ROLE}paged page_size=5", "-retry-interval=1s")
    for host in servers:
        agents.start(host, "-server", "-bootstrap-expect=3", *flags, **aws.user.env)
    agents.start(client, *flags, **aws.user.env)

    for host in (*servers, client):
        wait_for_members(host, {*servers, client})
    eventually(lambda: len(Api(client).get("/v1/status/peers")) == 3, "three voters")
    eventually(lambda: Api(client).put("/v1/kv/joined", True), "a write through the client")
    assert len({request.form.get("NextToken") for request in cloud.requests}) == 3


def test_datacenters_find_each_other_with_retry_join_wan(agents, aws):
    hosts = {"east": "127.0.3.1", "west": "127.0.3.2"}
    flags = (f"-retry-join-wan={BY_ROLE}wan {aws.user.settings}", "-retry-interval-wan=1s")
    for datacenter, host in hosts.items():
        aws.launch(host, {"role": "wan"})
        agents.start(host, "-server", "-bootstrap", f"-datacenter={datacenter}", *flags)
    wait_for_members(hosts["east"], set(hosts.values()), "?wan=1")
    eventually(lambda: Api(hosts["east"]).get("/v1/catalog/nodes?dc=west"), "a remote read")


@pytest.mark.parametrize("finds_itself", [False, True])
def test_an_instance_that_appears_later_is_joined(agents, aws, cloud, finds_itself):
    early, late = (f"127.0.{4 + finds_itself}.{number}" for number in (1, 2))
    if finds_itself:
        aws.launch(early, {"role": early})
    agents.start(early, f"-retry-join={BY_ROLE}{early}", "-retry-interval=300ms", **aws.user.env)
    agents.start(late, "-server", "-bootstrap")
    eventually(lambda: len(cloud.requests) >= 2, "a second search")
    aws.launch(late, {"role": early})
    wait_for_members(early, {early, late})


def test_quoted_tags_are_sent_and_signed_unchanged(agents, aws):
    entry = rf'provider=aws region={REGION} tag_key="the team" tag_value="a=b & \"ü\"+"'
    assert agents.discover(entry, **aws.user.env).addresses == {FIRST}


def test_a_tag_without_a_value_is_found(agents, aws):
    aws.launch("127.0.7.1", {"marked": ""})
    aws.launch("127.0.7.2", {"marked": "no"})
    entry = f'provider=aws region={REGION} tag_key=marked tag_value=""'
    assert agents.discover(entry, **aws.user.env).addresses == {"127.0.7.1"}


def test_a_stopped_instance_is_left_out(agents, aws):
    aws.ec2.stop_instances(InstanceIds=[aws.launch("127.0.6.1", {"role": "mixed"})])
    aws.launch("127.0.6.2", {"role": "mixed"})
    assert agents.discover(BY_ROLE + "mixed", **aws.user.env).addresses == {"127.0.6.2"}


@pytest.mark.parametrize(
    ("addr_type", "address"), [("private_v4", FIRST), ("public_v4", SECOND), ("public_v6", "::1")]
)
def test_addr_type_chooses_the_address(agents, aws, cloud, addr_type, address):
    # Moto would invent public addresses outside the loopback network.
    cloud.routes["POST /"] = lambda _: Response(f"""<?xml version="1.0" encoding="UTF-8"?>
        <DescribeInstancesResponse xmlns="http://ec2.amazonaws.com/doc/2016-11-15/">
          <reservationSet><item><groupSet/><instancesSet><item>
            <networkInterfaceSet><item>
              <privateIpAddress>{OTHER}</privateIpAddress>
              <ipv6AddressesSet><item><ipv6Address>::1</ipv6Address></item></ipv6AddressesSet>
            </item></networkInterfaceSet>
            <privateIpAddress>{FIRST}</privateIpAddress>
            <ipAddress>{SECOND}</ipAddress>
          </item></instancesSet></item></reservationSet>
        </DescribeInstancesResponse>""")
    attempt = agents.discover(f"{SERVERS} addr_type={addr_type}", **aws.user.env)
    assert attempt.addresses == {address}


def test_the_endpoint_key_wins_over_the_environment(agents, aws, cloud):
    entry = f"{SERVERS} {aws.user.settings} endpoint={cloud.url}"
    assert agents.discover(entry, AWS_ENDPOINT_URL_EC2=f"{cloud.url}/unused").addresses == BOTH


def test_a_wrong_secret_fails(agents, aws):
    agents.discover(SERVERS, **Key(aws.user.id, SECRET).env).assert_failed_with("AuthFailure")


def test_a_missing_permission_is_named(agents, aws, cloud):
    agents.discover(SERVERS, **aws.guest.env).assert_failed_with("ec2:DescribeInstances")
    # Moto's own message names it, so check with one that does not.
    cloud.routes["POST /"] = lambda _: ec2_error(403, "UnauthorizedOperation")
    agents.discover(SERVERS, **aws.guest.env).assert_failed_with("ec2:DescribeInstances")


def test_a_throttled_request_is_repeated(agents, aws, cloud):
    cloud.fail("POST /", ec2_error(503, "RequestLimitExceeded"), times=2)
    assert agents.discover(SERVERS, **aws.user.env).addresses == BOTH


def test_a_failing_entry_does_not_block_the_others(agents, aws):
    entries = (f"{BY_ROLE}web {aws.guest.settings}", f"{SERVERS} {aws.user.settings}")
    agents.start(FIRST)
    agents.start("127.0.0.1", *(f"-retry-join={entry}" for entry in entries))
    wait_for_members(FIRST, {FIRST, "127.0.0.1"})


def test_an_agent_that_gives_up_hides_its_key(agents, aws):
    entry = f"{SERVERS} {aws.guest.settings}"
    agent = agents.start("127.0.0.1", f"-retry-join={entry}", "-retry-max=1", "-retry-interval=1s")
    eventually(lambda: not agent.is_running(), "the agent to give up")
    assert agent.stop() == 1


def test_a_secret_that_an_error_quotes_is_hidden(agents, aws, cloud):
    cloud.routes["POST /"] = lambda _: ec2_error(400, f"InvalidToken {aws.role.token}")
    agents.discover(SERVERS, **aws.role.env).assert_failed_with("InvalidToken hidden")
