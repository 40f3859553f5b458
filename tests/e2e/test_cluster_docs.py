"""docs/guide/object-cache.md and what is deployed for clusters: the guide's commands are run against three nodes, and nodes are started with
the options of the StatefulSet and of the compose file."""

import os
import re
import subprocess

import pytest
import yaml

from cli import clean_env, console_steps, tool
from cluster import Member, all_see, free_ports
from harness import ROOT, Node, binary, http_get, wait_for
from test_replication_admin import members, settled

DEPLOY = os.path.join(ROOT, "deploy")
TOKEN = "3f9c1e7ab2d84c60a5e1f0d97b34c8e2"


def read(*path):
    with open(os.path.join(ROOT, *path), encoding="utf-8") as f:
        return f.read()


def manifests():
    """{kind/name: manifest}"""
    found = {}
    for m in yaml.safe_load_all(read("deploy", "kubernetes", "ocache.yaml")):
        found[f"{m['kind']}/{m['metadata']['name']}"] = m
    return found


def pod():
    return manifests()["StatefulSet/ocache"]["spec"]["template"]["spec"]


def usage():
    done = subprocess.run([binary(), "-h"], capture_output=True, text=True, timeout=30)
    return done.stdout + done.stderr


def test_the_commands_of_the_guide(tmp_path):
    gossip = free_ports(3)
    nodes = [Member(tmp_path / f"n{i}", f"node{i + 1}", gossip[i], [p for p in gossip if p != gossip[i]]) for i in range(3)]
    try:
        for n in nodes:
            n.start(wait_ready=False)
        for n in nodes:
            wait_for(n.ready, 60, n.node_id)
        all_see(nodes, active=3)
        wait_for(lambda: len({n.epoch() for n in nodes}) == 1, 30, "one epoch")
        settled(nodes)
        env = clean_env(PATH=os.path.dirname(tool("ocachecli")) + ":" + os.environ["PATH"],
                        OCACHECLI_ADDR=f"127.0.0.1:{nodes[2].grpc_port}",  # the drain runs on node3's host
                        **{f"NODE{i + 1}": f"127.0.0.1:{n.grpc_port}" for i, n in enumerate(nodes[:2])})
        steps = console_steps("guide/object-cache", "Start the nodes", "Add or remove a node")
        assert len(steps) >= 5
        for command, expected in steps:
            r = subprocess.run(["bash", "-c", command], env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                               text=True, timeout=60, stdin=subprocess.DEVNULL)
            assert r.stdout.splitlines() == expected, command
    finally:
        for n in nodes:
            n.close()


def test_replacing_a_dead_node(tmp_path):
    gossip = free_ports(4)
    options = "-replication-factor", "2", "-lease-duration", "4s"  # so that a busy machine makes no node suspect
    nodes = [Member(tmp_path / f"n{i}", f"node{i + 1}", gossip[i], gossip[:1], *options) for i in range(4)]
    first, second, dead, new = nodes
    confirm, forget, roles = console_steps("guide/object-cache", "Replace a dead node")

    def run(command, expected):
        env = clean_env(PATH=os.path.dirname(tool("ocachecli")) + ":" + os.environ["PATH"], OCACHECLI_ADDR=f"127.0.0.1:{first.grpc_port}")
        r = subprocess.run(["bash", "-c", command.replace("localhost:9001", first.url(""))], env=env, capture_output=True, text=True, timeout=60)
        assert r.stdout.splitlines() == expected, (command, r.stderr)

    try:
        for n in nodes[:3]:
            n.start()
        all_see(nodes[:3], active=3)
        settled(nodes[:3])
        dead.kill()
        wait_for(lambda: " down " in members(first)["node3"], 60, "node3 to be down")
        run(*confirm)
        run(*forget)
        new.start()
        settled([first, second, new])
        run(*roles)
    finally:
        for n in nodes:
            n.close()


# ---- Kubernetes ----

def test_services_select_the_pods_and_name_their_ports():
    all_of = manifests()
    assert set(all_of) == {"Service/ocache-nodes", "Service/ocache", "PodDisruptionBudget/ocache", "NetworkPolicy/ocache",
                           "StatefulSet/ocache"}
    kustomization = yaml.safe_load(read("deploy", "kubernetes", "kustomization.yaml"))
    assert kustomization["resources"] == ["ocache.yaml"] and kustomization["images"][0]["name"] == "ocache"
    spec = all_of["StatefulSet/ocache"]["spec"]
    labels = spec["template"]["metadata"]["labels"]
    ports = {p["name"]: p["containerPort"] for p in pod()["containers"][0]["ports"]}
    assert ports == {"grpc": 9000, "http": 9001, "gossip": 7000}
    nodes, clients = all_of["Service/ocache-nodes"]["spec"], all_of["Service/ocache"]["spec"]
    assert nodes["clusterIP"] == "None" and nodes["publishNotReadyAddresses"] is True
    assert spec["serviceName"] == "ocache-nodes" and spec["selector"]["matchLabels"] == labels
    for service in (nodes, clients):
        assert service["selector"] == labels
        for p in service["ports"]:
            assert p["port"] == ports[p["targetPort"]]
    assert "gossip" not in {p["name"] for p in clients["ports"]}
    budget, policy = all_of["PodDisruptionBudget/ocache"]["spec"], all_of["NetworkPolicy/ocache"]["spec"]
    assert budget["selector"]["matchLabels"] == labels == policy["podSelector"]["matchLabels"] and budget["maxUnavailable"] == 1
    for rule in policy["ingress"]:
        assert ("from" in rule) == ({p["port"] for p in rule["ports"]} == {"gossip"})
    mount = pod()["containers"][0]["volumeMounts"][0]
    assert mount["name"] == spec["volumeClaimTemplates"][0]["metadata"]["name"]
    assert f"-disk={mount['mountPath']}" in pod()["containers"][0]["args"]


def test_the_pod_has_the_image_s_user_and_time_to_stop():
    """And as little power as it needs."""
    assert pod()["securityContext"]["runAsUser"] == 1000 and "USER 1000" in read("deploy", "Dockerfile")
    assert pod()["terminationGracePeriodSeconds"] >= 85  # preStop 30 s, handover 22 s, requests 10 s, gossip 7 s, checkpoint
    inner = pod()["containers"][0]["securityContext"]
    assert inner["readOnlyRootFilesystem"] and not inner["allowPrivilegeEscalation"] and inner["capabilities"] == {"drop": ["ALL"]}


def arguments(i, gossip, folder):
    """The StatefulSet's, of pod i; names and ports become those of this machine. What is bound and what is told are
    different options, so both are kept."""
    args = []
    for a in pod()["containers"][0]["args"]:
        name, _, value = a.partition("=")
        assert f"\n  {name} " in usage() or f"\n  {name}\n" in usage(), name
        value = value.replace("$(POD_NAME)", f"ocache-{i}").replace("$(POD_NAMESPACE)", "default")
        value = value.replace("$(POD_ZONE)", "zone-a" if i else "")
        assert "$" not in value
        if name in ("-disk", "-listen-addr", "-listen-http", "-advertise-addr"):
            continue  # the harness gives the first three
        if name == "-cluster-addr":
            value = f"127.0.0.1:{gossip[i]}"
        if name == "-seeds":
            value = ",".join(f"127.0.0.1:{p}" for p in gossip)  # as the headless Service's name: one's own among them
        if name == "-auth-token-file":
            value = folder / "tokens"
            value.write_text(TOKEN + "\n")
        if name == "-max-disk-usage":
            value = "256MiB"
        args.append(f"{name}={value}" if "=" in a else name)
    return args


def probe(node, name):
    get = pod()["containers"][0][name]["httpGet"]
    assert get["port"] == "http"
    return http_get(node.url(get["path"]))[0]


def test_nodes_with_the_options_of_the_pod_form_a_ring_and_pass_their_probes(tmp_path):
    gossip = free_ports(3)
    nodes = [Node(tmp_path / str(i), *arguments(i, gossip, tmp_path)) for i in range(3)]
    try:
        for n in nodes:
            n.start(wait_ready=False)
            assert probe(n, "startupProbe") == probe(n, "livenessProbe") == 200
        for n in nodes:
            wait_for(lambda n=n: probe(n, "readinessProbe") == 200, 60, "readiness")
            assert http_get(n.url("/v1/objects/key"))[0] == 401
            wait_for(lambda n=n: n.metrics(TOKEN)['ocache_cluster_nodes{status="active"}'] == 3, 60, "the ring")
            wait_for(lambda n=n: n.metrics(TOKEN)['ocache_replication_members{health="up"}'] == 3, 60, "replication")
        for n in nodes:
            assert n.stop() == 0
    finally:
        for n in nodes:
            n.close()


def test_the_stop_hook_waits_until_the_node_may_be_restarted(tmp_path):
    *shell, script = pod()["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]
    gossip = free_ports(2)
    first, second = nodes = [Node(tmp_path / str(i), *arguments(i, gossip, tmp_path)) for i in range(2)]
    try:
        for n in nodes:
            n.start(wait_ready=False)
        wait_for(lambda: first.metrics(TOKEN).get('ocache_replication_members{health="up"}') == 2, 60, "replication")
        assert second.stop() == 0
        wait_for(lambda: http_get(first.url("/ready/restart"))[0] == 503, 60, "a member to be missed")
        for old, new in (("sleep 5;", "exec"), ("25", "180"), ("-q", "-S"), ("http://127.0.0.1:9001", first.url(""))):
            script = script.replace(old, new)
        with subprocess.Popen([*shell, script], stderr=subprocess.PIPE, text=True) as hook:
            try:
                assert any("HTTP/1.1 503" in line for line in hook.stderr)
                second.start()
                assert "HTTP/1.1 200" in hook.stderr.read()
            finally:
                hook.terminate()
    finally:
        for n in nodes:
            n.close()


def test_a_name_may_be_advertised(tmp_path):
    """As the pod's is: in the ring it is what others are told."""
    gossip = free_ports(1)
    told = next(a for a in pod()["containers"][0]["args"] if a.startswith("-advertise-addr="))
    told = told.replace("$(POD_NAME)", "ocache-0").replace("$(POD_NAMESPACE)", "default")
    n = Member(tmp_path / "n", "ocache-0", gossip[0], gossip, told)
    try:
        n.start()
        all_see([n], active=1)
        assert [m.address for m in n.topology().nodes] == ["ocache-0.ocache-nodes.default.svc:9000"]
    finally:
        n.close()


# ---- compose ----

def test_the_compose_file_has_three_nodes_that_find_each_other(tmp_path):
    compose = yaml.safe_load(read("deploy", "compose.cluster.yaml"))
    services = {k: v for k, v in compose["services"].items() if k != "prometheus"}
    assert set(services) == {"node1", "node2", "node3"}
    gossip, known, nodes = free_ports(3), usage(), []
    try:
        for i, (name, s) in enumerate(services.items()):
            assert os.path.exists(os.path.join(DEPLOY, s["build"]["context"], s["build"]["dockerfile"]))
            assert s["volumes"] == [f"data{i + 1}:/data"] and f"data{i + 1}" in compose["volumes"]
            env = dict(s["environment"])
            assert env["OCACHE_SEEDS"] == ",".join(f"{n}:7000" for n in services) and env["OCACHE_NODE_ID"] == name
            env["OCACHE_SEEDS"] = ",".join(f"127.0.0.1:{p}" for p in gossip)
            for variable, value in env.items():
                assert variable + ")" in known, variable
                env[variable] = re.sub(r"^\$\{%s:-(.*)\}$" % variable, r"\1", value)
                assert "$" not in env[variable]
            n = Node(tmp_path / name, env=clean_env(OCACHE_CLUSTER_ADDR=f"127.0.0.1:{gossip[i]}", **env))
            nodes.append(n)
            n.start(wait_ready=False)
        for n in nodes:
            wait_for(lambda n=n: n.metrics()['ocache_cluster_nodes{status="active"}'] == 3, 60, "the ring")
    finally:
        for n in nodes:
            n.close()
    published = [p.rsplit(":", 2) for s in services.values() for p in s["ports"]]
    assert len({p[1] for p in published}) == 6 and {p[2] for p in published} == {"9000", "9001"}
    assert {p[0] for p in published} == {"${OCACHE_PUBLISH:-127.0.0.1}"}


@pytest.mark.parametrize("who", ["kubernetes", "compose"])
def test_prometheus_finds_the_nodes_by_a_name_that_they_have(who):
    config = yaml.safe_load(read("deploy", "prometheus", "prometheus-cluster.yml"))
    found = config["scrape_configs"][0]["dns_sd_configs"][0]
    assert found["port"] == 9001 and config["scrape_configs"][0]["job_name"] == "ocache"
    if who == "kubernetes":
        assert [f"Service/{n}" in manifests() for n in found["names"]] == [True]
    else:
        services = yaml.safe_load(read("deploy", "compose.cluster.yaml"))["services"]
        assert all(s["networks"]["default"]["aliases"] == found["names"] for n, s in services.items() if n != "prometheus")
        assert services["prometheus"]["command"] == ["--config.file=/etc/prometheus/prometheus-cluster.yml"]
