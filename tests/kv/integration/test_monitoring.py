"""A real Prometheus evaluates the dashboard and the chart's alerts against running managers."""

import json
import shutil
import subprocess

import kvssd
import pytest
import yaml
from kvharness import DEADLINE_S, ROOT, hashes, wait_for
from kvpeers import KIB
from prometheus import Prometheus
from test_peer_reads import cluster_with_slow_peer

JOB = "serving/cache"
PROMPTS = 600  # The prediction samples them, and needs 100.
PANELS = json.loads((ROOT / "deploy/kv/dashboard.json").read_text())["panels"]


def chart_rules(folder):
    """Any write exceeds this endurance."""
    values = {"podMonitor": {"enabled": True}}
    values["prometheusRule"] = {"enabled": True, "driveWritesPerDay": 1e-12}
    command = [ROOT / ".deps/bin/helm", "template", "cache", ROOT / "deploy/helm/orbitkv"]
    command += ["--namespace=serving", "--show-only=templates/prometheusrule.yaml", "--values=-"]
    text = subprocess.check_output(command, input=json.dumps(values), text=True, timeout=DEADLINE_S)
    (folder / "rules.yml").write_text(yaml.safe_dump(yaml.safe_load(text)["spec"]))
    return folder / "rules.yml"


def job(name, managers):
    targets = [
        {"targets": [f"{manager.host}:{manager.http_port}"], "labels": {"instance": instance}}
        for instance, manager in managers.items()
    ]
    return {"job_name": name, "static_configs": targets}


def shown(prometheus, panel, instance=".*"):
    """The panel's lines by their legends, as Grafana would name them."""
    lines = {}
    for target in panel["targets"]:
        expr = target["expr"].replace("$__rate_interval", "10m").replace("$job", JOB)
        for series in prometheus.query(expr.replace("$instance", instance)):
            legend = target["legendFormat"]
            for label, value in series["metric"].items():
                legend = legend.replace("{{" + label + "}}", value)
            assert "{{" not in legend and legend not in lines, (panel["title"], legend)
            lines[legend] = float(series["value"][1])
    return lines


def serve(manager):
    """Each prompt hits three of its four blocks. Together they overflow the pool."""
    with manager.connect() as cache:
        blocks = cache.namespace("model", 16 * KIB)
        for seed in range(PROMPTS):
            keys = hashes(4, seed)
            assert blocks.save(keys[:3], bytes(48 * KIB)) == 3
            assert blocks.restore(keys, bytearray(64 * KIB)) == 3
            cache.count_prompt(80, 48)
        manager.wait_metric("orbitkv_prompt_wanted_tokens_total", PROMPTS * 80)
    kvssd.wait_idle(manager)


def test_the_dashboard_leads_with_hits_and_misses_and_no_panels_overlap():
    titles = ["Token hit rate", "Sources of hits", "Missed blocks by reason"]
    assert [panel["title"] for panel in PANELS if panel["gridPos"]["y"] == 0] == titles
    places = {(panel["gridPos"]["x"], panel["gridPos"]["y"]) for panel in PANELS}
    assert len(places) == len({panel["id"] for panel in PANELS}) == len(PANELS)


@pytest.mark.needs("network")
def test_prometheus_answers_every_panel_and_alert(kv):
    reader, fast, slow = cluster_with_slow_peer(kv)
    disks = kvssd.ssd(kv.directory / "ssd1", kv.directory / "ssd2")
    serving = kv.manager("--pool-size=4mb", *disks)
    managers = {"reader": reader, "fast": fast, "slow": slow, "serving": serving}
    # The same managers in another job stand for another release, which must raise no alert here.
    jobs = [job(JOB, managers), job("other", {"other-reader": reader, "other-serving": serving})]
    rules = [chart_rules(kv.directory)]
    prometheus = kv.enter_context(Prometheus(kv.directory, kv.reserve_port(), jobs, rules))

    def scraped_twice(selector, count):
        query = f"count_over_time(({selector})[1m:1s]) > 2"
        wait_for(lambda: len(prometheus.query(query)) == count, f"samples of {selector}")

    def panel(title, instance=".*"):
        (found,) = (each for each in PANELS if each["title"] == title)
        return {name: v for name, v in shown(prometheus, found, instance).items() if v != 0}

    scraped_twice("up == 1", 6)
    serve(serving)
    now_s = prometheus.query("vector(time())")[0]["value"][1]
    scraped_twice(f"timestamp(orbitkv_pool_used_bytes) > {now_s}", 6)

    assert [each["title"] for each in PANELS if not shown(prometheus, each)] == []
    assert panel("Token hit rate") == {"tokens": pytest.approx(0.6, rel=0.01)}
    assert sum(panel("Sources of hits").values()) == pytest.approx(0.75, rel=0.01)
    assert list(panel("Missed blocks by reason")) == ["not_cached"]
    assert serving.metric("orbitkv_ssd_misses_total", reason="not_found") > 0
    assert panel("Queries that a tier failed") == {}
    assert panel("Predicted hit rate of each pool alone")["8 x"] == pytest.approx(0.75, abs=0.2)
    demand = panel("Evicted or new")
    assert [demand["hit"], demand["new"]] == pytest.approx([0.75, 0.25], abs=0.05)
    assert panel("Eviction age, median")["ram"] > 0
    assert panel("Slow peers") == {"seen by reader": 1}
    assert panel("Managers of another release") == {}
    assert list(panel("Drive writes per day")) == ["serving"]
    # The two directories share one file system.
    assert serving.metric("orbitkv_ssd_filesystem_bytes") == shutil.disk_usage(kv.directory).total

    rules = wait_for(prometheus.rules, "every rule to be evaluated")
    assert len(rules) > 20 and [rule["name"] for rule in rules if rule["health"] != "ok"] == []
    active = {(r["name"], alert["labels"]["instance"]) for r in rules for alert in r["alerts"]}
    assert active == {("OrbitkvPeerSlow", "reader"), ("OrbitkvSsdWear", "serving")}
