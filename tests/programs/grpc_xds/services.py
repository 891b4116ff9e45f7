"""Instances that respond with their own ID, and the configuration entries of `web`."""

from typing import Any

from harness import Agent, Process, free_port, is_listening


def start_instance(agent: Agent, instance: str, service: str = "web", **fields: Any) -> Process:
    """Starts and registers a gRPC server."""
    port = free_port()
    process = agent.sandbox.start(instance, "go-client", "serve", instance, str(port))
    process.wait_until(lambda: is_listening(port), f"{instance} to start")
    register(agent, instance, service, port, **fields)
    return process


def start_instances(agent: Agent, *instances: str) -> dict[str, Process]:
    return {instance: start_instance(agent, instance) for instance in instances}


def register(agent: Agent, instance: str, service: str, port: int, **fields: Any) -> None:
    """Registers an instance with a passing check of the same ID."""
    check = {"CheckID": instance, "TTL": "1h", "Status": "passing"}
    agent.api.register(service, port, ID=instance, Check=check, **fields)


def define_subsets(agent: Agent, *instances: str, protocol: str = "grpc") -> None:
    """Gives each instance a subset of the same name. The first one is the default."""
    agent.api.write_entry("proxy-defaults", "global", Config={"protocol": protocol})
    subsets = {instance: {"Filter": f'Service.ID == "{instance}"'} for instance in instances}
    agent.api.write_entry("service-resolver", "web", Subsets=subsets, DefaultSubset=instances[0])


def split(agent: Agent, **percents: int) -> None:
    splits = [{"ServiceSubset": subset, "Weight": weight} for subset, weight in percents.items()]
    agent.api.write_entry("service-splitter", "web", Splits=splits)
