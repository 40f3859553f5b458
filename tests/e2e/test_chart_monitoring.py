"""The charts' objects for the Prometheus Operator."""

import re

import pytest
import yaml
from test_charts import DEPLOY, EVERYTHING, helm, render, template_of
from test_deploy import promtool

ALERTS = {"ocache": "prometheus/alerts.yml", "orbitkv": "kv/alerts.yml"}
LABELS = {"enabled": True, "labels": {"release": "prometheus"}}
BOTH = {"podMonitor": LABELS, "prometheusRule": LABELS}


def rules_of(spec):
    return {rule["alert"]: rule for group in spec["groups"] for rule in group["rules"]}


def rendered_rules(chart, **values):
    manifests = render(chart, {"prometheusRule": {"enabled": True, **values}})
    return rules_of(manifests[f"PrometheusRule/{chart}"]["spec"])


@pytest.mark.parametrize("chart", ALERTS)
def test_they_are_off_by_default_and_with_reused_values(chart):
    assert not [name for name in render(chart) if name.startswith(("PodMonitor", "Prometheus"))]
    assert render(chart, dict.fromkeys(BOTH)) == render(chart)


@pytest.mark.parametrize("chart", ALERTS)
def test_the_monitor_selects_the_http_port_of_the_releases_pods(chart):
    token = {"credentials": {"name": "scraper", "key": "token"}}
    own = {"action": "labeldrop", "regex": "container"}
    monitor = {**LABELS, "endpoint": {"authorization": token, "relabelings": [own]}}
    manifests = render(chart, {**EVERYTHING[chart], "podMonitor": monitor}, "cache")
    pod, monitor = template_of(manifests), manifests["PodMonitor/cache"]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    assert monitor["spec"]["selector"]["matchLabels"] == pod["metadata"]["labels"]
    (endpoint,), (container,) = monitor["spec"]["podMetricsEndpoints"], pod["spec"]["containers"]
    probe = container["readinessProbe"]["httpGet"]
    assert (endpoint["port"], endpoint["scheme"]) == (probe["port"], "https")
    assert endpoint["authorization"] == token
    assert [r.get("targetLabel") for r in endpoint["relabelings"]] == ["instance", None]
    if chart == "ocache":
        assert endpoint["tlsConfig"] == {
            "serverName": "cache-0.cache-nodes.default.svc",
            "ca": {"secret": {"name": "b", "key": "ca.crt"}},
        }
    plain = render(chart, BOTH)[f"PodMonitor/{chart}"]
    assert "scheme" not in plain["spec"]["podMetricsEndpoints"][0]


@pytest.mark.parametrize("chart", ALERTS)
def test_the_rules_are_the_alerts_for_the_monitors_job(chart, tmp_path):
    manifest = render(chart, BOTH, "cache")["PrometheusRule/cache"]
    assert manifest["metadata"]["labels"]["release"] == "prometheus"
    (tmp_path / "rules.yml").write_text(yaml.safe_dump(manifest["spec"]))
    done = promtool("check", "rules", tmp_path / "rules.yml")
    assert done.returncode == 0, done.stdout + done.stderr
    rules = rules_of(manifest["spec"])
    wanted = rules_of(yaml.safe_load((DEPLOY / ALERTS[chart]).read_text()))
    for rule in rules.values():
        selector = rf'(?<!:)\b(?:up|(?:{chart}|process)_\w+)\b(?!\{{job="default/cache")'
        assert not re.search(selector, rule["expr"]), rule["expr"]
    for rule in (*rules.values(), *wanted.values()):
        rule["expr"] = re.sub(r'job="[^"]*"(, )?', "", rule["expr"]).replace("{}", "")
    assert rules == wanted


@pytest.mark.parametrize("chart", ALERTS)
def test_the_job_and_the_alerts_can_be_chosen(chart):
    down = f"{chart.capitalize()}Down"
    everything = rendered_rules(chart)
    assert everything[down]["expr"] == f'up{{job="{chart}"}} == 0'
    assert rendered_rules(chart, job=f"{chart}_2")[down]["expr"] == f'up{{job="{chart}_2"}} == 0'
    assert everything.keys() - rendered_rules(chart, without=[down]).keys() == {down}
    for values, says in ({"without": ["Typo"]}, "no alert Typo"), ({"job": 'a"b'}, "job"):
        values = {"prometheusRule": {"enabled": True, **values}}
        done = helm("template", chart, DEPLOY / "helm" / chart, values=values)
        assert done.returncode != 0 and says in done.stderr


@pytest.mark.parametrize("rating", [3, "0.3"])  # Helm's --set makes a string of a fraction.
def test_the_drives_rating_changes_only_its_alert(rating):
    usual, rated = rendered_rules("orbitkv"), rendered_rules("orbitkv", driveWritesPerDay=rating)
    assert usual.pop("OrbitkvSsdWear")["expr"].endswith(" > 0) > 1")
    assert rated.pop("OrbitkvSsdWear")["expr"].endswith(f" > 0) > {rating}")
    assert usual == rated
