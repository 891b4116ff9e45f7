"""While each agent restarts in turn, Nacos' clients keep their lists and miss no configuration."""

from fleet import Fleet
from servers import CLIENT_AGENT, SERVERS, Servers


def test_restarting_each_agent_loses_nothing(servers: Servers, fleet: Fleet) -> None:
    for host in (*SERVERS, CLIENT_AGENT):
        servers.agents[host].stop()
        fleet.change_configuration(f"without {host}")
        servers.start_stopped_agents()
        fleet.wait_for_configuration(f"without {host}")
        fleet.check_subscriptions()
    fleet.assert_nothing_was_ever_missing()
