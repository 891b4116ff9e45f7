"""Checks of the alert rules that need no cluster."""

import re

import pytest
import yaml
from files import ALERTS, GUIDE, PACKAGE, ROOT, metric_names

from harness import Sandbox


def test_the_rules_pass_their_unit_tests(sandbox: Sandbox):
    sandbox.run("promtool", "check", "rules", PACKAGE / "alerts.yml")
    sandbox.run("promtool", "test", "rules", PACKAGE / "alerts.test.yml")


def test_every_alert_has_a_unit_test_in_which_it_fires():
    tests = yaml.safe_load((PACKAGE / "alerts.test.yml").read_text())["tests"]
    cases = [case for test in tests for case in test["alert_rule_test"] if case["exp_alerts"]]
    assert {case["alertname"] for case in cases} == {rule["alert"] for rule in ALERTS}


@pytest.mark.parametrize("rule", ALERTS, ids=lambda rule: rule["alert"])
def test_every_alert_links_to_its_own_section(rule):
    path, anchor = rule["annotations"]["runbook_url"].split("#")
    assert anchor == rule["alert"].lower()
    assert f"\n### {rule['alert']}\n" in (ROOT / path).read_text()


def test_every_link_in_the_guide_resolves():
    for path, anchor in re.findall(r"\]\(([^)#]*)#?([^)]*)\)", GUIDE.read_text()):
        page = (GUIDE.parent / path if path else GUIDE).read_text()
        headings = re.findall(r"^#+ (.*)", page.lower(), re.MULTILINE)
        assert not anchor or anchor in [it.replace(" ", "-") for it in headings], path


def test_the_names_of_metrics_are_found_in_a_query():
    query = 'sum by (job) (rate(a_bC{x="y"}[5m])) > 1 unless on (job, instance) up'
    assert metric_names(query) == {"a_bC", "up"}
