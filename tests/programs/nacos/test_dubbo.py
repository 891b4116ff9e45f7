"""A Dubbo consumer finds its provider through Nacos' protocol, calls it, and follows a new one."""

import socket

import pytest
from clients import JAVA, SUITE, compiled_class_path, config_key
from servers import Servers, nacos_addresses

from harness import Process, free_port


def start_dubbo(servers: Servers, main_class: str, mode: str, *arguments: str) -> Process:
    """The mode says whether Dubbo registers each interface, or only the application."""
    first, *others = nacos_addresses()
    registry = (
        f"nacos://{first}?backup={','.join(others)}&namespace={mode}&register-mode={mode}"
        f"&username=application&password={servers.password}"
    )
    sandbox = servers.sandbox
    class_path = compiled_class_path(sandbox, "dubbo", *SUITE.glob("dubbo/*.java"))
    home = sandbox.directory / f"home-{len(sandbox.processes)}"
    # Dubbo registers the address of the host's name, which must be one in the private network.
    hosts = sandbox.write("hosts", f"127.0.0.1 localhost {socket.gethostname()}\n")
    properties = (
        f"-Duser.home={home}",
        f"-Djdk.net.hosts.file={hosts}",
        "-Ddubbo.application.qos-enable=false",
    )
    command = (*JAVA, *properties, "-cp", class_path, f"example.{main_class}", registry)
    return sandbox.start(main_class.lower(), *command, *arguments)


@pytest.mark.parametrize("mode", ["instance", "interface"])
def test_a_consumer_calls_its_provider(servers: Servers, mode: str) -> None:
    def wait_for_result(expected: str) -> None:
        consumer.wait_for(expected, lambda: consumer.last_value("result:"), "a call")

    first_port, second_port = free_port(), free_port()
    first = start_dubbo(servers, "Provider", mode, str(first_port))
    first.wait_for_ports(first_port)
    consumer = start_dubbo(servers, "Consumer", mode)
    wait_for_result(f"hello from {first_port}")

    if mode == "instance":
        # The consumer knows only the interface, and has read the application's name from here.
        assert servers.value(config_key("example.Greeter", mode, "mapping")) == "greeter"
        assert servers.dns_addresses(f"{mode}--greeter") == ["127.0.0.1"]

    first.kill()
    second = start_dubbo(servers, "Provider", mode, str(second_port))
    wait_for_result(f"hello from {second_port}")
    second.kill()
    wait_for_result("no provider")
    consumer.kill()
