"""The files under test: the alert rules, the dashboard and their page in the user guide."""

import json
import re
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[3]
PACKAGE = ROOT / "packaging/monitoring"
GUIDE = ROOT / "docs/user/platforms/monitoring.md"

_GROUPS = yaml.safe_load((PACKAGE / "alerts.yml").read_text())["groups"]
RULES = [rule for group in _GROUPS for rule in group["rules"]]
ALERTS = [rule for rule in RULES if "alert" in rule]
DASHBOARD = json.loads((PACKAGE / "dashboard.json").read_text())
PANEL_QUERIES = [target["expr"] for panel in DASHBOARD["panels"] for target in panel["targets"]]


def guide_block(name: str) -> str:
    """Returns the guide's code block for the file with this name."""
    (block,) = re.findall(rf"```\w+ {re.escape(name)}\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    return block


def metric_names(query: str) -> set[str]:
    """Returns the words of a query that are not labels, functions or operators."""
    rest = re.sub(r"\{.*?\}|\[.*?\]|\b(by|on) \(.*?\)", " ", query)
    return set(re.findall(r"\b[a-zA-Z_][\w:]*\b(?!\s*\()", rest)) - {"and", "or", "unless"}
