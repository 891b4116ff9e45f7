"""Eureka's own server, and applications that use its clients unchanged."""

import json
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from protocol import Registry

from harness import Process, Sandbox, free_port, prepared

# The programs run for minutes at most: without the optimising compiler they start in half the time.
SMALL_JVM = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m")
METADATA = {"build.version": "1.2.3", "notes": "long " * 150 + "value"}

_SUITE = Path(__file__).parent


class EurekaServer:
    """A single server. With `read_cache`, which is Eureka's default, changes take up to 30 s."""

    def __init__(
        self,
        sandbox: Sandbox,
        *flags: str,
        read_cache: bool = False,
        jvm_flags: Sequence[str] = SMALL_JVM,
    ) -> None:
        self.registry = Registry("127.0.0.1", free_port())
        self.process = sandbox.start(
            "eureka",
            *_java_command(sandbox, "Server", jvm_flags),
            f"--server.port={self.registry.port}",
            "--eureka.instance.hostname=127.0.0.1",
            # The server would copy each change to any address here that is not its own.
            f"--eureka.client.service-url.defaultZone={self.registry.url}/",
            "--eureka.client.register-with-eureka=false",
            "--eureka.client.fetch-registry=false",
            "--eureka.server.enable-self-preservation=false",
            f"--eureka.server.use-read-only-response-cache={str(read_cache).lower()}",
            *flags,
        )
        self.process.wait_until(lambda: self.registry.read("apps/"), "Eureka's server to start")


@dataclass(frozen=True)
class Settings:
    """What an application registers, and where. It renews and fetches once a second."""

    service: str
    registries: Sequence[Registry]
    lease_seconds: int = 90
    port: int = field(default_factory=free_port)

    @property
    def id(self) -> str:
        return f"127.0.0.1:{self.service}:{self.port}"

    @property
    def ca_file(self) -> Path | None:
        return self.registries[0].ca_file

    def to_json(self) -> str:
        return json.dumps(
            {
                "service": self.service,
                "id": self.id,
                "port": self.port,
                "lease_seconds": self.lease_seconds,
                "metadata": METADATA,
                "urls": [registry.url for registry in self.registries],
            }
        )


@dataclass(frozen=True)
class Application:
    """A running application, which prints the instances that are up after each fetch."""

    settings: Settings
    process: Process

    def lists(self, service: str) -> list[list[str]]:
        """Returns the ids of a service's instances after each fetch so far."""
        # The last line may be incomplete.
        lines = self.process.log().split("\n")[:-1]
        printed = [line.removeprefix("list: ") for line in lines if line.startswith("list: ")]
        return [sorted(json.loads(line).get(service, [])) for line in printed]

    def wait_for_list(self, service: str, *ids: str) -> None:
        what = f"{self.process.name} to update its list of {service}"
        self.process.wait_for([sorted(ids)], lambda: self.lists(service)[-1:], what)

    def fetch_count(self) -> int:
        return len(self.lists(self.settings.service))

    def wait_for_fetches(self, count: int) -> None:
        goal = self.fetch_count() + count
        self.process.wait_until(lambda: self.fetch_count() >= goal, f"{count} more fetches")


Launcher = Callable[[Sandbox, Settings], Application]


def spring_application(sandbox: Sandbox, settings: Settings) -> Application:
    urls = ",".join(f"{registry.url}/" for registry in settings.registries)
    process = sandbox.start(
        settings.service,
        *_java_command(sandbox, "Application", SMALL_JVM),
        f"--spring.application.name={settings.service}",
        f"--server.port={settings.port}",
        "--spring.cloud.loadbalancer.cache.enabled=false",
        f"--eureka.client.service-url.defaultZone={urls}",
        "--eureka.client.registry-fetch-interval-seconds=1",
        f"--eureka.instance.instance-id={settings.id}",
        "--eureka.instance.hostname=127.0.0.1",
        "--eureka.instance.ip-address=127.0.0.1",
        "--eureka.instance.lease-renewal-interval-in-seconds=1",
        f"--eureka.instance.lease-expiration-duration-in-seconds={settings.lease_seconds}",
        *(f"--eureka.instance.metadata-map.{key}={value}" for key, value in METADATA.items()),
        *(_trust_flags(sandbox, settings.ca_file) if settings.ca_file else ()),
    )
    return Application(settings, process)


def node_application(sandbox: Sandbox, settings: Settings) -> Application:
    env = {"NODE_PATH": str(prepared("node_modules"))}
    if settings.ca_file:
        env["NODE_EXTRA_CA_CERTS"] = str(settings.ca_file)
    command = ("node", _SUITE / "application.js", settings.to_json())
    return Application(settings, sandbox.start(settings.service, *command, env=env))


def python_application(sandbox: Sandbox, settings: Settings) -> Application:
    env = {"SSL_CERT_FILE": str(settings.ca_file)} if settings.ca_file else {}
    command = (sys.executable, _SUITE / "application.py", settings.to_json())
    return Application(settings, sandbox.start(settings.service, *command, env=env))


def _java_command(sandbox: Sandbox, main_class: str, jvm_flags: Sequence[str]) -> list[str]:
    """Compiles a class of this suite if necessary, and returns the command that runs it."""
    jars = f"{prepared(main_class)}/*"
    if not (sandbox.directory / f"classes/{main_class}.class").exists():
        source = _SUITE / f"{main_class}.java"
        compiler_flags = [f"-J{flag}" for flag in SMALL_JVM]
        sandbox.run("javac", *compiler_flags, "-proc:none", "-cp", jars, "-d", "classes", source)
    return ["java", *jvm_flags, "-cp", f"classes:{jars}", main_class]


def _trust_flags(sandbox: Sandbox, ca_file: Path) -> list[str]:
    """Returns the flags that make Spring's client trust a CA."""
    store = sandbox.directory / "trusted.p12"
    password = "not-a-secret"
    if not store.exists():
        keytool = ("keytool", "-importcert", "-noprompt", "-storepass", password)
        sandbox.run(*keytool, "-file", ca_file, "-keystore", store)
    return [
        "--eureka.client.tls.enabled=true",
        f"--eureka.client.tls.trust-store=file:{store}",
        f"--eureka.client.tls.trust-store-password={password}",
    ]
