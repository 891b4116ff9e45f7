"""The instancer of go-kit's `sd/consul` sees instances appear, fail and disappear."""

from harness import Instance, Sandbox, dev_agent


def test_the_instancer_follows_the_instances(sandbox: Sandbox):
    agent = dev_agent(sandbox)
    a, b = Instance(agent, "a"), Instance(agent, "b")
    a.register("web")
    process = sandbox.start("go-kit", "go-client")

    def known() -> str | None:
        return process.last_value("instances:")

    process.wait_for(a.address, known, "the first instance")
    b.register("web")
    process.wait_for(f"{a.address} {b.address}", known, "a new instance")
    a.is_healthy = False
    process.wait_for(b.address, known, "a failed instance to leave")
    b.deregister()
    process.wait_for("", known, "a deregistered instance to leave")
