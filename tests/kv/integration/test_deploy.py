"""The files in deploy/kv, judged by promtool, systemd, hadolint and the manager itself."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import yaml
from kvharness import DEADLINE_S, ROOT, Process, manager_binary, request

DEPLOY = ROOT / "deploy/kv"


def run(program, *words):
    path = shutil.which(program) or Path(sys.executable).parent / program
    done = subprocess.run([path, *words], capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_each_alert_fires_only_where_it_should():
    run("promtool", "test", "rules", DEPLOY / "alerts_test.yml")
    alerts = re.findall(r"alert: (\w+)", (DEPLOY / "alerts.yml").read_text())
    assert alerts == re.findall(r'alertname="(\w+)"', (DEPLOY / "alerts_test.yml").read_text())


def test_alerts_and_dashboard_are_valid_and_use_metrics_that_exist(kv, tmp_path):
    manager = kv.member(kv.etcd(), "a", ["a"], f"--ssd-cache-path={tmp_path}/ssd")
    exposed = {series.split("{")[0] for series in manager.metrics()}
    for name in ("alerts.yml", "dashboard.json"):
        # The tests of real engines check the metrics that those export.
        used = set(re.findall(r"(?<!:)orbitkv_\w+", (DEPLOY / name).read_text()))
        assert len(used) > 9 and used - exposed == set()
    panels = json.loads((DEPLOY / "dashboard.json").read_text())["panels"]
    rules = [
        {"record": "panel", "expr": target["expr"].replace("$__rate_interval", "1m")}
        for panel in panels
        for target in panel["targets"]
    ]
    (tmp_path / "rules").write_text(yaml.safe_dump({"groups": [{"name": "all", "rules": rules}]}))
    run("promtool", "check", "rules", "--lint=none", tmp_path / "rules")


def test_systemd_accepts_the_unit(tmp_path):
    text = (DEPLOY / "orbitkv-cache-manager@.service.in").read_text()
    unit = tmp_path / "orbitkv-cache-manager@root.service"
    unit.write_text(text.replace("@bindir@", str(Path(manager_binary()).parent)))
    assert "orbitkv" not in run("systemd-analyze", "verify", "--man=no", unit)


def test_the_image_passes_hadolint():
    files = [DEPLOY / "Dockerfile", DEPLOY / "engine.Dockerfile"]
    assert run("hadolint", "--failure-threshold=style", *files) == ""


def test_a_manager_starts_with_the_environment_of_the_daemon_set(kv, tmp_path):
    config, daemon_set = yaml.safe_load_all((DEPLOY / "daemonset.yaml").read_text())
    [container] = daemon_set["spec"]["template"]["spec"]["containers"]
    fields = {"spec.nodeName": "node-a", "status.hostIP": "127.0.0.1"}
    env = dict(config["data"])
    for entry in container["env"]:
        value = entry.get("value") or fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
        env[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], value)
    assert env["ORBITKV_ADDR"] == "127.0.0.1:50055"
    port = kv.reserve_port()
    local = {
        "ORBITKV_ETCD_ENDPOINTS": kv.etcd().endpoint,
        "ORBITKV_ADDR": f"127.0.0.1:{kv.reserve_port()}",
        "ORBITKV_TRANSFER_PORT": "0",
        "ORBITKV_POOL_SIZE": "16mb",
        "ORBITKV_SSD_CACHE_PATH": str(tmp_path / "ssd"),
    }
    assert local.keys() <= env.keys()
    flags = [f"--http-addr=127.0.0.1:{port}", f"--bootstrap-socket={kv.sockets}/socket"]
    manager = kv.own(Process(tmp_path / "log", [manager_binary(), *flags], env | local))
    manager.spawn()
    for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
        path = container[probe]["httpGet"]["path"]
        manager.wait_until(lambda p=path: request("127.0.0.1", port, "GET", p)[0] == 200, probe)
    assert manager.stop() == 0
    assert "ORBITKV_" not in manager.log()  # no variable was reported as unknown
