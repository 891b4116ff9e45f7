"""Runs Tribune and other programs for the suites. It needs only the standard library.

A `Sandbox` owns processes and their files. `dev_agent`, `acl_agent` and `secure_cluster` start
agents in one.
"""

from .agent import Agent, Cluster, acl_agent, dev_agent, secure_cluster
from .api import Api, ApiError
from .envoy import Envoy, connect_envoy, plain_envoy
from .instance import Instance
from .load import Load
from .network import Response, fetch, free_port, is_listening, require_private_network
from .process import Process, Sandbox, prepared, tribune_binary
from .waiting import DEADLINE_SECONDS, eventually

__all__ = [
    "DEADLINE_SECONDS",
    "Agent",
    "Api",
    "ApiError",
    "Cluster",
    "Envoy",
    "Instance",
    "Load",
    "Process",
    "Response",
    "Sandbox",
    "acl_agent",
    "connect_envoy",
    "dev_agent",
    "eventually",
    "fetch",
    "free_port",
    "is_listening",
    "plain_envoy",
    "prepared",
    "require_private_network",
    "secure_cluster",
    "tribune_binary",
]
