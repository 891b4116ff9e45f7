"""A real Prometheus, set up as the user guide says."""

from typing import Any
from urllib.parse import urlencode

import yaml
from files import RULES, guide_block

from harness import Api, Sandbox, free_port


class Prometheus:
    """Scrapes every second, and fires alerts at once. promtool tests their delays."""

    def __init__(self, sandbox: Sandbox, token: str) -> None:
        config = yaml.safe_load(guide_block("prometheus.yml"))
        config["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
        rules = [{**rule, "for": "0s"} if "alert" in rule else rule for rule in RULES]
        sandbox.write("prometheus.yml", yaml.dump(config))
        sandbox.write("alerts.yml", yaml.dump({"groups": [{"name": "tribune", "rules": rules}]}))
        sandbox.write("tribune.token", token)
        self._api = Api(port=free_port())
        process = sandbox.start(
            "prometheus",
            "prometheus",
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=prometheus-data",
            f"--web.listen-address=127.0.0.1:{self._api.port}",
        )
        process.wait_until(lambda: self.query("min(up) == 1 and count(up) == 4"), "all scrapes")

    def query(self, query: str) -> list[Any]:
        return self._api.get("/api/v1/query?" + urlencode({"query": query}))["data"]["result"]

    def firing(self, alert: str) -> set[str]:
        """Returns the host of each such alert, or its job if it is about the whole cluster."""
        found = self.query(f'ALERTS{{alertname="{alert}", alertstate="firing"}}')
        labels = [series["metric"] for series in found]
        return {it.get("instance", it["job"]).removesuffix(":8500") for it in labels}
