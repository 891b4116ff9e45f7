"""An AWS account in moto, which verifies the signature and the permissions of each request."""

import json
from dataclasses import dataclass

import boto3
from werkzeug import Request, Response

from harness import fetch

REGION = "eu-west-1"


@dataclass(frozen=True)
class Key:
    id: str
    secret: str
    token: str = ""

    @property
    def settings(self) -> str:
        return f"access_key_id={self.id} secret_access_key={self.secret}"

    @property
    def env(self) -> dict[str, str]:
        return {
            "AWS_ACCESS_KEY_ID": self.id,
            "AWS_SECRET_ACCESS_KEY": self.secret,
            "AWS_SESSION_TOKEN": self.token,
        }


class Account:
    """`user` and `role` may only describe instances. `guest` may only assume `role`."""

    def __init__(self, port: int) -> None:
        self._port = port
        unchecked = Key("setup", "setup")
        self._iam = self._client("iam", unchecked)
        self.user = self._create_user("user", "ec2:DescribeInstances")
        self.guest = self._create_user("guest", "sts:AssumeRole")
        self.ec2 = self._client("ec2", self._create_user("admin", "*"))

        guest = {"AWS": self._iam.get_user(UserName="guest")["User"]["Arn"]}
        trust = _document(Action="sts:AssumeRole", Principal=guest)
        role = self._iam.create_role(RoleName="join", AssumeRolePolicyDocument=trust)
        self.role_arn = role["Role"]["Arn"]
        self._iam.put_role_policy(RoleName="join", **_policy("ec2:DescribeInstances"))
        sts = self._client("sts", unchecked)
        key = sts.assume_role(RoleArn=self.role_arn, RoleSessionName="test")["Credentials"]
        self.role = Key(key["AccessKeyId"], key["SecretAccessKey"], key["SessionToken"])

        # From here on, moto lets no request through unchecked.
        assert fetch(port, "/moto-api/reset-auth", method="POST", body=b"0").status == 200
        vpc = self.ec2.create_vpc(CidrBlock="127.0.0.0/16")["Vpc"]["VpcId"]
        self._subnet = self.ec2.create_subnet(VpcId=vpc, CidrBlock="127.0.0.0/16")["Subnet"]

    def launch(self, address: str, tags: dict[str, str]) -> str:
        """Starts an instance, and returns its ID."""
        pairs = [{"Key": key, "Value": value} for key, value in tags.items()]
        reservation = self.ec2.run_instances(
            ImageId="ami-12345678",
            MinCount=1,
            MaxCount=1,
            SubnetId=self._subnet["SubnetId"],
            PrivateIpAddress=address,
            TagSpecifications=[{"ResourceType": "instance", "Tags": pairs}],
        )
        return reservation["Instances"][0]["InstanceId"]

    def forward(self, request: Request) -> Response:
        """Passes a request on to moto, with everything that is signed unchanged."""
        versions = {"DescribeInstances": "2016-11-15", "AssumeRole": "2011-06-15"}
        assert request.form["Version"] == versions[request.form["Action"]]
        headers = [field for field in request.headers if field[0] != "Content-Length"]
        response = fetch(self._port, method="POST", headers=headers, body=request.get_data())
        return Response(response.body, response.status, mimetype="text/xml")

    def _create_user(self, name: str, action: str) -> Key:
        self._iam.create_user(UserName=name)
        self._iam.put_user_policy(UserName=name, **_policy(action))
        key = self._iam.create_access_key(UserName=name)["AccessKey"]
        return Key(key["AccessKeyId"], key["SecretAccessKey"])

    def _client(self, service: str, key: Key):
        session = boto3.Session(key.id, key.secret, region_name=REGION)
        return session.client(service, endpoint_url=f"http://127.0.0.1:{self._port}")


def _policy(action: str) -> dict[str, str]:
    return {"PolicyName": "only", "PolicyDocument": _document(Action=action, Resource="*")}


def _document(**statement: object) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})
