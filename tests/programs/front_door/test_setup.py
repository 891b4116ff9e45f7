"""The steps that `tribune setup -front-door` prints work for every front door."""

import re
import shlex

from balancers import FIRST, HOST, register, run

from harness import Agent, Api, Sandbox, eventually, tribune_binary

# The printed commands must quote this name.
OUT = "my cluster"


def setup(sandbox: Sandbox, *flags: str) -> str:
    return sandbox.run(tribune_binary(), "setup", f"-out={OUT}", *flags).stdout


def start_cluster(sandbox: Sandbox, *flags: str) -> Agent:
    output = setup(sandbox, "-servers=127.0.0.2", *flags)
    (token,) = re.findall(r"CONSUL_HTTP_TOKEN=(\S+)", output)
    config = f"-config-dir={OUT}/server-127-0-0-2"
    return Agent(sandbox, "server", Api("127.0.0.2", token=token), config)


def token_file_of(sandbox: Sandbox, node: str) -> str:
    return (sandbox.directory / OUT / f"front-door-{node}/front-door-token.hcl").read_text()


def secret_of(sandbox: Sandbox, node: str) -> str:
    (secret,) = re.findall(r'agent = "(.+)"', token_file_of(sandbox, node))
    return secret


def test_the_printed_commands_work_for_each_further_front_door(sandbox: Sandbox) -> None:
    server = start_cluster(sandbox, "-front-door=first")
    for nodes in ("second", "first,second,third,third"):
        output = setup(sandbox, f"-front-door={nodes}")
        for command in re.findall(r"^  tribune (.+)$", output, re.MULTILINE):
            server.run(*shlex.split(command))

    # An operator who has lost the output finds the commands in the token's file.
    setup(sandbox, "-front-door=fourth")
    assert "fourth keeps its token" in setup(sandbox, "-front-door=fourth")
    for command in re.findall(
        r"^#   tribune (.+)$", token_file_of(sandbox, "fourth"), re.MULTILINE
    ):
        server.run(*shlex.split(command.replace("=@", f"=@'{OUT}'/")))

    for node in ("first", "second", "third", "fourth"):
        token = Api("127.0.0.2", token=secret_of(sandbox, node)).get("/v1/acl/token/self")
        assert [policy["Name"] for policy in token["Policies"]] == [
            f"tribune-front-door-dc1/{node}"
        ]


def test_a_name_that_the_servers_would_refuse_is_refused_at_once(sandbox: Sandbox) -> None:
    for node in ("edge/1", "edge 1", "e" * 120):
        flags = ("-servers=127.0.0.2", "-out=cluster", f"-front-door={node}")
        result = sandbox.run(tribune_binary(), "setup", *flags, check=False)
        assert result.returncode != 0
        assert "a token cannot be made" in result.stderr


def test_a_separate_balancer_with_the_token_answers_why_url_and_reports_its_deletion(
    sandbox: Sandbox,
) -> None:
    node = "Edge.example.test"
    server = start_cluster(sandbox, f"-front-door={node}")
    api = Api(token=server.api.token)
    client = Agent(sandbox, "edge", api, f"-config-dir={OUT}/clients", f"-node={node}")
    register(server, HOST)
    secret = secret_of(sandbox, node)
    block = {"listen": f"{FIRST}:443", "routes_from_tags": True}
    run(client, FIRST, block, f"-token-file={sandbox.write('lb.token', secret)}")

    def why() -> str:
        return client.run("why", "url", f"http://{HOST}:443/", check=False).stdout

    eventually(lambda: "forward to shop" in why(), "the balancer's answer")
    assert Api("127.0.0.2", token=secret).status("/v1/agent/self") == 403

    accessor = Api(token=secret).get("/v1/acl/token/self")["AccessorID"]
    server.run("acl", "token", "delete", f"-accessor-id={accessor}")

    def lines_with_cause() -> list[str]:
        lines = server.run("status", check=False).stdout.splitlines()
        return [line for line in lines if "does not exist, or has expired" in line]

    for line in eventually(lines_with_cause, "the cause in the status"):
        assert line.count("does not exist") == 1, line
