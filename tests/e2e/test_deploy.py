"""What is deployed beside the programs: dashboard, alerts, container image. The real tools judge them: promtool and a
Prometheus that scrapes a node, hadolint."""

import json
import os
import re
import runpy
import shutil
import subprocess
import sys

import grpc
import pytest
import yaml

from cli import tool
from cluster import free_ports
from harness import ROOT, binary, http_get, wait_for
from prometheus import Prometheus
from test_multi import Objects

DEPLOY = os.path.join(ROOT, "deploy")
RULES = os.path.join(DEPLOY, "prometheus", "alerts.yml")
NAME = r"\b(?:ocache|process)_[a-z0-9_]+"
parse_metrics = runpy.run_path(os.path.join(ROOT, "tools", "gendocs"))["parse_metrics"]


def read(*path):
    with open(os.path.join(ROOT, *path), encoding="utf-8") as f:
        return f.read()


def need(name):
    path = shutil.which(name) or shutil.which(name, path=os.path.dirname(sys.executable))
    if path is None:
        pytest.fail(f"{name} is not installed")
    return path


def promtool(*args, cwd=os.path.join(DEPLOY, "prometheus")):
    return subprocess.run([need("promtool"), *args], cwd=cwd, capture_output=True, text=True, timeout=60)


def page(node):
    status, _, body = http_get(node.url("/metrics"))
    assert status == 200
    return body.decode()


def exposed(node):
    """Every name that a query may use."""
    names = set()
    for m in parse_metrics(page(node)):
        names |= {m.name + end for end in ("_bucket", "_sum", "_count")} if m.kind == "histogram" else {m.name}
    return names


def expressions():
    """{panel: [expr]} of the dashboard."""
    board = json.loads(read("deploy", "grafana", "ocache.json"))
    return {p["title"]: [t["expr"] for t in p["targets"]] for p in board["panels"] if p["type"] != "row"}


def alerts():
    """{alert: [expr]}"""
    return {r["alert"]: [r["expr"]] for r in yaml.safe_load(read("deploy", "prometheus", "alerts.yml"))["groups"][0]["rules"]}


def label_values():
    """{label: values} of docs/reference/object/metrics.md."""
    text = read("docs", "reference", "object", "metrics.md").split("END GENERATED")[1]
    known = {label: set(re.findall(r"`([A-Za-z_.]+)`", values))
             for label, values in re.findall(r"^\| `(\w+)` \| (.*) \|$", text, re.M)}
    known["operation"] |= known["method"]
    return known


def plain(expr):
    return expr.replace("$__rate_interval", "1m").replace("$instance", ".*").replace("$job", ".*")


# ---- metrics ----

def test_the_document_has_every_label_value(node):
    known = label_values()
    shown = re.findall(r'(\w+)="([^"]*)"', page(node))
    for label, value in shown:
        if label in known:
            assert value in known[label], (label, value)


def test_the_process_is_described_as_dashboards_expect(node):
    m = node.metrics()
    assert m["process_resident_memory_bytes"] > 1 << 20 and m["process_virtual_memory_bytes"] > 1 << 20
    assert 0 < m["process_open_fds"] < m["process_max_fds"] and m["process_cpu_seconds_total"] > 0
    assert abs(m["process_start_time_seconds"] - os.stat(f"/proc/{node.process.pid}").st_ctime) < 60
    version = subprocess.run([binary(), "-version"], capture_output=True, text=True, timeout=30).stdout
    wanted = re.search(r"version (\S+)\n  commit: (\S+)", version)
    assert m[f'ocache_build_info{{version="{wanted[1]}",commit="{wanted[2]}"}}'] == 1


def test_statuses_and_methods_are_counted_by_their_names(new_node):
    """Section 7: method and status of rpc_requests_total."""
    n = new_node()
    with n.client() as c:
        objects = Objects(c)
        c.put("k", b"v")
        c.put_stream("s", [b"v"])
        c.get("k")
        c.find("none")
        c.list_page()
        c.stub.ListLocal(c.pb.ListRequest())
        c.stub.ListWithValues(c.pb.ListRequest())
        c.stub.ListLocalWithValues(c.pb.ListRequest())
        c.stub.GetTopology(c.pb.GetTopologyRequest())
        c.delete("k")
        objects.multi_get(["s"])
        objects.stat("s")
        for bad in (lambda: objects.stat("none"), lambda: c.put("", b""), lambda: objects.delete_prefix("")):
            with pytest.raises(grpc.RpcError):
                bad()
        objects.delete_prefix("s")
        raw = c.channel.unary_stream("/cache.CacheService/Get", lambda b: b, lambda b: b)
        with pytest.raises(grpc.RpcError):
            list(raw(b"\xff"))

    def counted():
        found = {k: v for k, v in n.metrics().items() if k.startswith("ocache_rpc_requests_total") and v}
        return {re.sub(r'.*method="(\w+)",status="(\w+)".*', r"\1 \2", k): v for k, v in found.items()}
    wanted = {f"{m} success": 1 for m in ("Put", "PutObject", "Get", "Delete", "List", "ListLocal", "ListWithValues",
                                          "ListLocalWithValues", "GetTopology", "MultiGet", "Stat", "DeletePrefix")}
    wanted |= {"Get not_found": 1, "Stat not_found": 1, "PutObject invalid": 1, "DeletePrefix invalid": 1,
               "Get error": 1}
    wait_for(lambda: counted() == wanted, 60, f"{wanted} instead of {counted()}")


# ---- alerts ----

def test_promtool_takes_rules_and_configuration():
    for args in (("check", "rules", "alerts.yml"), ("check", "config", "prometheus.yml"),
                 ("check", "config", "prometheus-cluster.yml")):
        r = promtool(*args)
        assert r.returncode == 0, r.stdout + r.stderr


def alerts_tested(folder):
    """What promtool says of alerts_test.yml and the rules in this folder, as (exit code, text). Each group of tests gets the
    rules that it asks about, and no others: promtool evaluates all of them for every minute."""
    whole = yaml.safe_load(read("deploy", "prometheus", "alerts_test.yml"))
    rules = yaml.safe_load((folder / "alerts.yml").read_text())["groups"][0]["rules"]
    files = []
    for i, group in enumerate(whole["tests"]):
        asked = json.dumps(group)
        wanted = [rule for rule in rules if f'alertname": "{rule["alert"]}"' in asked or f'alertname=\\"{rule["alert"]}\\"' in asked]
        assert wanted, group["name"]
        (folder / f"rules{i}.yml").write_text(yaml.safe_dump({"groups": [{"name": "ocache", "rules": wanted}]}))
        (folder / f"test{i}.yml").write_text(yaml.safe_dump({**whole, "rule_files": [f"rules{i}.yml"], "tests": [group]}))
        files.append(f"test{i}.yml")
    r = promtool("test", "rules", *files, cwd=folder)
    return r.returncode, r.stdout + r.stderr


def test_every_alert_rings_where_it_must_and_only_there(tmp_path):
    """7.2.11 has one for clocks."""
    shutil.copy(RULES, tmp_path)
    code, said = alerts_tested(tmp_path)
    assert code == 0, said
    assert said.count("SUCCESS") == len(yaml.safe_load(read("deploy", "prometheus", "alerts_test.yml"))["tests"]), said
    tested = read("deploy", "prometheus", "alerts_test.yml")
    rules = yaml.safe_load(read("deploy", "prometheus", "alerts.yml"))["groups"][0]["rules"]
    assert len({rule["alert"] for rule in rules}) == len(rules)
    for rule in rules:
        assert rule["alert"] in tested, rule["alert"]
        assert {"summary", "description"} <= rule["annotations"].keys()
        assert rule["labels"]["severity"] in ("page", "ticket")


@pytest.mark.long
@pytest.mark.parametrize("wrong", ["({}) and vector(0) > 1", "sum by (instance) ({{__name__=~'.+'}}) > -1"])
def test_the_alerts_test_notices_each_rule(tmp_path, wrong):
    """Alerts that never ring, and ones that always do, are found, each of them."""
    groups = yaml.safe_load(read("deploy", "prometheus", "alerts.yml"))
    for rule in groups["groups"][0]["rules"]:
        rule["expr"] = wrong.format(rule["expr"])
    (tmp_path / "alerts.yml").write_text(yaml.safe_dump(groups))
    code, said = alerts_tested(tmp_path)
    assert code != 0 and "SUCCESS" not in said, said
    for rule in groups["groups"][0]["rules"]:
        assert rule["alert"] in said


@pytest.mark.parametrize("path", ["grafana/ocache.json", "prometheus/alerts.yml", "prometheus/alerts_test.yml"])
def test_every_metric_that_is_asked_for_is_exposed(node, path):
    names = set(re.findall(NAME, read("deploy", *path.split("/"))))
    assert len(names) > 10 and not names - exposed(node)


@pytest.mark.parametrize("guide", ["reference/object/guarantees", "reference/object/cluster", "guide/object-cache",
                                   "reference/object/messages", "reference/object/limits", "reference/object/migrate"])
def test_every_metric_in_the_guide_is_exposed(node, guide):
    prose = read("docs", f"{guide}.md")
    assert set(re.findall(NAME, prose)) - exposed(node) <= {"ocache_rpc_duration_ms"}


@pytest.mark.parametrize("source", [alerts, expressions])
def test_every_label_that_is_asked_for_exists(node, source):
    """Of each metric with its labels, and of what is grouped or matched by."""
    has = {m.name: set(m.labels) for m in parse_metrics(page(node))} | {"up": set()}
    target, values = {"job", "instance"}, label_values()
    assert len(source()) >= 7
    for expr in [e for exprs in source().values() for e in exprs]:
        asked = set()
        for name, inside in re.findall(r"\b(up|(?:ocache|process)_\w+)(?:\{(.*?)\})?", expr):
            name = re.sub(r"_bucket$", "", name)
            asked |= has[name]
            for label, value in re.findall(r'(\w+)=~?"(.*?)"', inside):
                assert label in has[name] | target, (expr, label)
                assert label in target or label == "type" or set(value.split("|")) <= values[label], (expr, value)
        for by in re.findall(r"\b(?:by|on|ignoring) ?\((.*?)\)", expr):
            assert set(by.split(", ")) <= asked | target | {"le"}, (expr, by)


# ---- the dashboard ----

def test_the_dashboard_is_in_order():
    board = json.loads(read("deploy", "grafana", "ocache.json"))
    ids = [p["id"] for p in board["panels"]]
    assert len(set(ids)) == len(ids) and board["uid"] and board["title"]
    taken = set()
    for p in board["panels"]:
        g = p["gridPos"]
        assert g["x"] + g["w"] <= 24
        cells = {(x, y) for x in range(g["x"], g["x"] + g["w"]) for y in range(g["y"], g["y"] + g["h"])}
        assert not cells & taken, p["title"]
        taken |= cells
        for t in p.get("targets", []):
            assert "$job" in t["expr"] and "$instance" in t["expr"], t["expr"]
    text = " ".join(expressions())
    for topic in ("Calls by method", "Calls by status", "latency", "Hit ratio", "Bytes on disk", "Evictions", "Memory",
                  "Open connections", "Calls in progress", "Failures", "Last recovery", "Garbage", "Members by state",
                  "Distinct ring epochs", "Circuit breakers"):
        assert topic in text, topic


@pytest.mark.timeout(180)
def test_a_prometheus_that_scrapes_a_node_answers_every_panel(new_node, tmp_path):
    n = new_node()
    [port] = free_ports(1)
    jobs = yaml.safe_load(read("deploy", "prometheus", "prometheus.yml"))["scrape_configs"]
    jobs[0]["static_configs"][0]["targets"] = [f"127.0.0.1:{n.http_port}"]
    with Prometheus(tmp_path, port, jobs, [RULES]) as prometheus:
        query = prometheus.query
        with n.client() as c:
            def seen():
                c.put("k", b"v" * 1000)
                c.get("k")
                c.list_page()
                c.find("none")
                return query('sum(rate(ocache_rpc_requests_total{method="List"}[1m])) > 0')
            wait_for(seen, 60, "a rate")
        assert query('up{job="ocache"}')[0]["value"][1] == "1"
        # Nothing has failed and nobody else is there, so these have nothing to show; everything else has.
        quiet = {"Failures by method", "Certificate expires in", "Calls to members", "Circuit breakers",
                 "Failed and retried calls to members", "Calls by where they were served", "Bytes between nodes",
                 "Possibly stale reads"}
        silent = {title for title, exprs in expressions().items() if not all([query(plain(e)) for e in exprs])}
        assert silent <= quiet, silent - quiet
        rules = wait_for(prometheus.rules, 60, "every rule to be evaluated")
        assert len(rules) > 10 and all(r["health"] == "ok" for r in rules)
        assert [r["name"] for r in rules if r["state"] != "inactive"] == []


# ---- the image ----

def instructions():
    """[(name, text)] of the Dockerfile, continuation lines joined."""
    text = re.sub(r"^#.*\n", "", read("deploy", "Dockerfile"), flags=re.M).replace("\\\n", " ")
    return [tuple(line.split(" ", 1)) for line in text.splitlines() if line.strip()]


def test_hadolint_has_nothing_to_say():
    r = subprocess.run([need("hadolint"), "--failure-threshold", "style", os.path.join(DEPLOY, "Dockerfile")],
                       capture_output=True, text=True, timeout=60)
    assert (r.returncode, r.stdout) == (0, ""), r.stdout + r.stderr


def test_the_image_is_what_scripts_expect():
    """Sections 2.5 and 4.1: ports, user, volume, entry point, command, health."""
    last = len(instructions()) - [i for i, _ in instructions()][::-1].index("FROM")
    final = dict(instructions()[last:])
    assert json.loads(final["ENTRYPOINT"]) == ["ocache"] and json.loads(final["CMD"]) == ["-disk", "/data"]
    assert final["EXPOSE"].split() == ["9000", "9001", "7000"]
    assert (final["USER"], final["VOLUME"], final["STOPSIGNAL"]) == ("1000", "/data", "SIGTERM")
    assert "--interval=30s" in final["HEALTHCHECK"]
    assert json.loads(final["HEALTHCHECK"].split("CMD", 1)[1]) == ["wget", "-q", "--spider",
                                                                 "http://127.0.0.1:9001/health"]


def test_the_image_has_the_libraries_that_the_programs_need():
    if not os.path.exists("/etc/debian_version") or not read("/etc/debian_version").startswith("12"):
        pytest.skip("not Debian 12: packages have other names")
    if "libasan" in subprocess.run(["ldd", binary()], capture_output=True, text=True).stdout:
        pytest.skip("sanitizers bring libraries of their own")
    needed = set()
    for program in (binary(), tool("ocachecli")):
        out = subprocess.run(["ldd", program], capture_output=True, text=True, check=True).stdout
        assert "not found" not in out
        for path in re.findall(r"=> (/\S+)", out):
            # The same file has a name with and without /usr.
            for name in {path, os.path.realpath(path), "/usr" + path, path.removeprefix("/usr")}:
                owner = subprocess.run(["dpkg", "-S", name], capture_output=True, text=True)
                if owner.returncode == 0:
                    needed.add(owner.stdout.split(":")[0])
                    break
            else:
                raise AssertionError(f"no package has {path}")
    base = {"libc6", "libgcc-s1", "libstdc++6", "zlib1g"}  # in the image, or come with the others
    installed = set(re.search(r"--no-install-recommends (.*?)&&", dict(instructions())["RUN"])[1].split())
    assert needed - base <= installed
    assert needed >= {"libjansson4", "libnghttp2-14"}


def test_compose_passes_options_that_exist():
    compose = yaml.safe_load(read("deploy", "compose.yaml"))
    service = compose["services"]["ocache"]
    assert os.path.exists(os.path.join(DEPLOY, service["build"]["context"], service["build"]["dockerfile"]))
    usage = subprocess.run([binary(), "-h"], capture_output=True, text=True, timeout=30)
    usage = usage.stdout + usage.stderr
    for variable, value in service["environment"].items():
        assert variable in usage, variable
        assert value == re.match(r"\$\{%s:-.*\}$" % variable, value).group()
    assert service["volumes"] == ["data:/data"] and "data" in compose["volumes"]
    assert service["ports"] == ["${OCACHE_PUBLISH:-127.0.0.1}:%d:%d" % (port, port) for port in (9000, 9001)]
    prometheus = yaml.safe_load(read("deploy", "prometheus", "prometheus.yml"))
    assert prometheus["scrape_configs"][0]["static_configs"][0]["targets"] == ["localhost:9001"]


@pytest.mark.parametrize("name", ["compose.yaml", "compose.cluster.yaml"])
def test_the_prometheus_of_a_compose_file_finds_the_nodes_and_can_be_reached(name):
    services = yaml.safe_load(read("deploy", name))["services"]
    prometheus = services.pop("prometheus")
    assert prometheus["ports"] == ["127.0.0.1:9090:9090"]
    config = yaml.safe_load(read("deploy", "prometheus", os.path.basename(prometheus["command"][0])))
    for node in services.values():
        assert node["networks"]["default"]["aliases"] == config["scrape_configs"][0]["dns_sd_configs"][0]["names"]
